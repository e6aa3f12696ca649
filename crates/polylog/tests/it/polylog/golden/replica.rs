// SPDX-License-Identifier: Apache-2.0
//! The stored formats of replicated storage, which came with release 0.3.0.
//!
//! `testdata/replica-1/` holds one killed replica in the store's format 1, with its bucket. The objects inside come
//! from the `local` fixture of 0.2.0. Nobody edits the fixture. A new format gets a folder of its own:
//! ```text
//! POLYLOG_GOLDEN_REPLICA=FOLDER cargo test -p polylog --test it golden::replica::the_replica
//! ```

use super::fixture::{FOLDER, Site, releases, succeed, time_ms};
use super::script::Player;
use super::{HOUR, RUNS, script_for};
use crate::support::process::{Node, polylog, refused, until};
use std::fs;
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::process::Stdio;

const MODE: &str = "replicated";
const SOON: i64 = HOUR + 10;

#[test]
fn the_newest_data_directory_becomes_three_machines_with_everything() {
    let release = releases().pop().unwrap();
    let site = Site { mode: MODE, ..Site::unpack(&release, "local") };
    check(&release, &site);
    succeed(polylog().arg("fsck").arg(site.dir.data().join("before-peers")));
}

#[test]
fn the_replica_of_format_1_holds_everything() {
    let release = Path::new(FOLDER).join("0.2.0");
    if let Ok(folder) = std::env::var("POLYLOG_GOLDEN_REPLICA") {
        write(&release).pack(folder.as_ref());
    }
    let site = Site::unpack(&Path::new(FOLDER).join("../replica-1"), MODE);
    let before = site.contents();
    succeed(&mut site.fsck());
    let (_, why) = refused(&polylog().args(["salvage", "--accept-loss"]).arg(site.dir.data()).output().unwrap());
    assert!(why.contains("Add --bucket"), "{why}");
    assert!(site.contents() == before, "neither fsck nor a refused salvage changes a file");
    salvage(&site);
    check(&release, &site);
}

fn check(release: &Path, site: &Site) {
    let script = script_for("bucket", &release.join("expected.txt"));
    with_peers(site, |node| {
        let mut player = Player::new(node, time_ms(SOON));
        RUNS.into_iter().for_each(|run| player.play(&script, "soon", run));
        wait_for_a_segment(site);
    });
}

fn wait_for_a_segment(site: &Site) {
    until(|| site.bucket.objects().keys().any(|key| !key.contains("/members/")));
}

/// Starts two empty peers, and then the site. All nodes are killed afterwards.
///
/// `work` gets the owner of shard 0, which is whichever node was ready first. Only that node answers RocketMQ's search
/// by key. A real client asks every node, but the script's clients know one address.
fn with_peers(site: &Site, work: impl FnOnce(&Node)) {
    let [a, b] = secrets::random::bytes();
    let ports = [(); 3].map(|()| TcpListener::bind((Ipv4Addr::new(127, a | 1, b, 1), 0)).unwrap());
    let addresses = ports.map(|port| port.local_addr().unwrap().to_string());
    let token = site.dir.path().join("token");
    fs::write(&token, "the token of this test").unwrap();
    let empty = [MODE; 2].map(Site::empty);
    let spawn = |at: usize| {
        let mut command = empty.get(at).unwrap_or(site).serve(SOON);
        command.args(["--peers", &addresses.join(","), "--cluster", &addresses[at], "--join-token-file"]).arg(&token);
        command.envs(site.bucket.env()).env("POLYLOG_NODE_ID", (2 - at).to_string());
        command.env("POLYLOG_RETENTION_TRUST_CLOCK", "true");
        // The script's clients repeat no request, so no shard may move.
        command.envs([("POLYLOG_CLUSTER_BALANCE_DELAY_MS", "10m"), ("POLYLOG_CLUSTER_DEAD_AFTER_MS", "30s")]);
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    };
    let nodes = [0, 1, 2].map(spawn).map(Node::attach);
    for node in &nodes {
        until(|| node.get("/v1/shards").1.matches("\"serving\"").count() == 2 && node.get("/readyz").1 == "ready\n");
    }
    let page: serde_json::Value = nodes[0].get("/v1/shards").1.parse().unwrap();
    work(&nodes[2 - page["shards"][0]["node"].as_u64().unwrap() as usize]);
}

fn salvage(site: &Site) {
    let mut command = polylog();
    let output = command.args(["salvage", "--accept-loss"]).arg(site.dir.data()).envs(site.bucket.env()).output();
    assert!(String::from_utf8_lossy(&output.as_ref().unwrap().stdout).contains("Start this node"), "{output:?}");
}

/// The salvage puts all objects into a snapshot, and the second run leaves a log behind that snapshot.
fn write(release: &Path) -> Site {
    let site = Site { mode: MODE, ..Site::unpack(release, "local") };
    with_peers(&site, |_| wait_for_a_segment(&site));
    salvage(&site);
    with_peers(&site, |_| ());
    for unneeded in ["bucket", "data/before-peers", "data/replica/former"] {
        fs::remove_dir_all(site.dir.path().join(unneeded)).unwrap();
    }
    fs::remove_file(site.dir.data().join("replica/reserve")).unwrap();
    site
}
