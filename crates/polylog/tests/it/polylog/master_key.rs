// SPDX-License-Identifier: Apache-2.0
//! A master key that does not fit the data stops the start.

use crate::support::process::{Node, TestDir, refused, run, serve};
use crate::support::s3::Bucket;
use crate::support::stand_in::call;

#[test]
fn a_changed_master_key_stops_the_start_and_fsck_says_so() {
    for (storage, is_outside) in [("local", false), ("local", true), ("tiered", false)] {
        let bucket = (storage == "tiered").then(Bucket::new);
        if matches!(bucket, Some(None)) {
            continue;
        }
        let dir = TestDir::new();
        let file = if is_outside { dir.path().join("key") } else { dir.data().join("master.key") };
        let command = || {
            let mut command = serve(&dir.data());
            command.args(["--storage", storage]).envs(bucket.iter().flatten().flat_map(Bucket::env));
            command.envs(is_outside.then_some(("POLYLOG_AUTH_KEY_FILE", &file)));
            command
        };
        let mut node = Node::from(command());
        assert_eq!(call(node.http, "guest:guest", "PUT /v1/users/guest/keys/k {}").0, 200);
        node.kill();
        let key = std::fs::read_to_string(&file).unwrap();
        std::fs::write(&file, format!("{}{}", if key.starts_with('A') { 'B' } else { 'A' }, &key[1..])).unwrap();

        let fsck = run(&["fsck", dir.data().to_str().unwrap()]);
        let found = String::from_utf8_lossy(&fsck.stdout);
        assert!(!fsck.status.success() && found.contains("does not fit the data"), "{storage}: {fsck:?}");
        let (code, said) = refused(&command().output().unwrap());
        assert!(code != 0 && said.contains("does not fit the data"), "{storage}: {said}");
        std::fs::remove_file(&file).unwrap();
        if storage == "local" {
            assert!(refused(&command().output().unwrap()).1.contains("is missing"));
        }
        std::fs::write(&file, key).unwrap();
        Node::from(command());
    }
}

#[test]
fn a_directory_without_a_fingerprint_does_not_adopt_a_wrong_key() {
    let dir = TestDir::new();
    let mut node = Node::start(&dir.data());
    assert_eq!(call(node.http, "guest:guest", "PUT /v1/users/guest/keys/k {}").0, 200);
    node.kill();
    let [file, fingerprint] = ["master.key", "master.fingerprint"].map(|name| dir.data().join(name));
    std::fs::remove_file(&fingerprint).unwrap();
    let right = std::fs::read_to_string(&file).unwrap();
    let wrong = format!("{}{}", if right.starts_with('A') { 'B' } else { 'A' }, &right[1..]);
    for key in [&wrong, &right] {
        std::fs::write(&file, key).unwrap();
        Node::start(&dir.data()).kill();
        assert_eq!(fingerprint.exists(), *key == right);
    }
}
