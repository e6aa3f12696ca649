// SPDX-License-Identifier: Apache-2.0
//! The sandbox of a child. No statement can open a file or a port, so a thread stands in for a subverted child.

#[path = "../../src/sandbox.rs"]
mod child;

use std::fs;
use std::io::Write;
use std::net::{TcpListener, TcpStream};
use std::path::Path;

#[test]
fn a_child_reaches_its_own_folders_and_ports_and_nothing_of_the_broker() {
    if !child::is_available() {
        // The harness would hide the output of `eprintln!`.
        return writeln!(std::io::stderr(), "skipped: the sandbox, because this kernel has no Landlock").unwrap();
    }
    let data = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("sandbox-{}", std::process::id()));
    let files = ["operator.token", "tables/other/t", "scratch/2/spill", "tables/own/t", "scratch/1/spill"];
    let files = files.map(|name| data.join(name));
    for file in &files {
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, "x").unwrap();
    }
    let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let addresses = listeners.each_ref().map(|listener| listener.local_addr().unwrap());
    let ports = Some(vec![addresses[1].port()]);
    let sandbox =
        child::Sandbox { readable: vec![data.join("tables/own")], writable: vec![data.join("scratch/1")], ports };
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap();
    let version = Vec::from_iter(release.split('.').take(2).map(|number| number.parse::<u32>().unwrap()));
    let confined = std::thread::spawn(move || {
        sandbox.enter().unwrap();
        assert_eq!(files.each_ref().map(|file| fs::read(file).is_ok()), [false, false, false, true, true]);
        assert_eq!(files.map(|file| fs::write(file, "y").is_ok()), [false, false, false, false, true]);
        assert_eq!(addresses.map(|address| TcpStream::connect(address).is_ok()), [version < vec![6, 7], true]);
        assert!(std::process::Command::new("/bin/true").status().is_err());
    });
    let outcome = confined.join();
    fs::remove_dir_all(data).unwrap();
    outcome.unwrap();
}

#[test]
fn a_child_gets_credentials_only_for_tables_in_a_bucket_and_prefers_their_own() {
    let inherited = |names: &[&str], uses_bucket| {
        let all = names.iter().map(|name| (name.into(), name.into()));
        Vec::from_iter(child::environment(all, uses_bucket).into_values())
    };
    let names = ["POLYLOG_LOGIN", "AWS_REGION", "AWS_SESSION_TOKEN", "TABLES_AWS_ACCESS_KEY_ID"];
    assert!(inherited(&names, false).is_empty());
    assert_eq!(inherited(&names[..3], true), ["AWS_REGION", "AWS_SESSION_TOKEN"]);
    assert_eq!(inherited(&names, true), ["TABLES_AWS_ACCESS_KEY_ID", "AWS_REGION"]);
}
