// SPDX-License-Identifier: Apache-2.0
//! Lost, damaged and rolled-back disks, changes of voters, and a bucket that is away.

use super::*;
use crate::ChangeError;
use parking_lot::Mutex;
use std::fs;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use storage::bucket::memory::MemoryStore;
use storage::bucket::store::{StoreError, UploadStep};

fn copy_directory(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let copy = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_directory(&entry.path(), &copy)
        } else {
            _ = fs::copy(entry.path(), copy).unwrap()
        }
    }
}

#[test]
fn a_late_member_gets_a_snapshot_and_the_files_and_then_alone_has_everything() {
    let mut cluster = Cluster::found(None);
    cluster.kill(2);
    let keys = (0..30).map(|seq| format!("0000/wal/00000001/{seq:016x}")).chain([SEGMENT.to_owned()]);
    let objects: Vec<_> = keys.zip((150_000..).map(data)).collect();
    objects.iter().for_each(|(key, bytes)| cluster.put(0, key, bytes));
    until(|| [0, 1].iter().all(|node| cluster.member(*node).directory.log.purged().is_some()));
    // The snapshots on these two disks refer to their logs.
    [0, 1].into_iter().for_each(|node| cluster.kill(node));
    (0..3).for_each(|node| cluster.start(node));
    cluster.wait_for_voters(&[0, 1, 2]);
    until(|| cluster.chunks(2).len() == 1);

    [0, 1].into_iter().for_each(|node| cluster.wipe(node));
    [0, 1].into_iter().for_each(|node| cluster.start(node));
    let refusal = ask_once(&cluster.running[&0], get(SEGMENT)).unwrap_err().to_string();
    assert!(refusal.contains("no majority: this node reaches 1 of 3 voters") && refusal.contains("wiped"), "{refusal}");

    [0, 1].into_iter().for_each(|node| cluster.wipe(node));
    cluster.kill(2);
    drop(ReplicatedStore::open_as_sole_voter(&cluster.path(2), None).unwrap());
    cluster.start(2);
    until(|| cluster.running[&2].reason_to_wait().unwrap().unwrap().contains("only one directory has the data"));
    [0, 1].into_iter().for_each(|node| cluster.start(node));
    cluster.wait_for_voters(&[0, 1, 2]);
    cluster.kill(2);
    objects.iter().for_each(|(key, bytes)| cluster.assert_holds(0, key, bytes));
}

#[test]
fn a_disk_that_has_lost_anything_returns_as_a_new_member() {
    let mut cluster = Cluster::found(None);
    cluster.put(0, SEGMENT, &data(100_000));
    let faults: [fn(&Path); 3] = [
        |path| flip_bit(&path.join("raft/wal/00/0001"), 4_096 + 20),
        |path| flip_bit(&path.join("raft/member"), 3),
        |path| fs::remove_dir_all(path).unwrap(),
    ];
    for (node, fault) in faults.into_iter().enumerate() {
        let former = cluster.member(node).id;
        cluster.kill(node);
        fault(&cluster.path(node));
        cluster.start(node);
        assert_ne!(cluster.member(node).id, former, "fault {node}");
        cluster.wait_for_voters(&[0, 1, 2]);
        assert_eq!(cluster.chunks(node).len(), 1);
    }
    cluster.assert_holds(2, SEGMENT, &data(100_000));
}

#[test]
fn a_rolled_back_disk_is_refused_even_after_all_members_have_restarted() {
    let mut cluster = Cluster::found(None);
    let former = cluster.member(1).id;
    let backup = cluster.dir.path().join("backup");
    cluster.kill(1);
    copy_directory(&cluster.path(1), &backup);
    cluster.start(1);
    assert_eq!(cluster.member(1).id, former, "an ordinary restart keeps the id");
    cluster.kill(2);
    cluster.put(0, "acknowledged", &data(10));
    cluster.wipe(1);
    cluster.running[&0].stop();
    cluster.kill(0);
    fs::rename(backup, cluster.path(1)).unwrap();
    cluster.start(0);
    cluster.start(1);
    // On a very busy machine, the greeting comes only after the start.
    if cluster.member(1).id == former {
        until(|| cluster.running[&1].reason_to_wait().is_err_and(|why| why.contains("rolled back")));
        cluster.kill(1);
        cluster.start(1);
    }
    assert_ne!(cluster.member(1).id, former);
    cluster.start(2);
    cluster.wait_for_voters(&[0, 1, 2]);
    cluster.assert_holds(1, "acknowledged", &data(10));
}

#[test]
fn the_scrub_mends_a_damaged_or_deleted_file_before_anybody_reads_it() {
    let cluster = Cluster::found(None);
    cluster.put(0, SEGMENT, &data(200_000));
    until(|| (0..3).all(|node| cluster.chunks(node).len() == 1));
    let files = [0, 1, 2].map(|node| cluster.chunks(node).remove(0));
    let intact = fs::read(&files[2]).unwrap();
    flip_bit(&files[0], 150_000);
    fs::remove_file(&files[1]).unwrap();
    until(|| files.iter().all(|file| fs::read(file).is_ok_and(|bytes| bytes == intact)));
    flip_bit(&files[2], 7);
    cluster.assert_holds(2, SEGMENT, &data(200_000));
}

#[test]
fn the_voters_grow_to_five_and_shrink_to_other_machines_with_all_files() {
    let mut cluster = Cluster::found(None);
    cluster.put(0, SEGMENT, &data(100_000));
    let all = cluster.addresses.clone();
    let change = |cluster: &Cluster, to: &[String]| {
        let store = &cluster.running[&2];
        store.threads().block_on(store.change_voters(None, to))
    };
    assert!(matches!(change(&cluster, &all[..4]), Err(ChangeError::Invalid(why)) if why.contains("not 4")));
    until(|| matches!(change(&cluster, &all), Err(ChangeError::Refused(why)) if why.contains("start that node")));
    [3, 4].into_iter().for_each(|node| cluster.start(node));
    cluster.assert_holds(3, SEGMENT, &data(100_000));
    assert_eq!(cluster.chunks(3).len(), 0, "a node that only serves stores nothing");
    until(|| change(&cluster, &all).is_ok());
    cluster.wait_for_voters(&[0, 1, 2, 3, 4]);
    cluster.kill(0);
    until(|| change(&cluster, &all[2..]).is_ok());
    cluster.wait_for_voters(&[2, 3, 4]);
    [1, 2].into_iter().for_each(|node| cluster.kill(node));
    cluster.assert_holds(4, SEGMENT, &data(100_000));
}

#[test]
fn a_wrong_token_and_a_leader_without_a_majority_get_no_answer() {
    let mut cluster = Cluster::found(None);
    cluster.put(0, "key", &data(1));
    let token = JoinToken::new(b"another token for the tests").unwrap();
    let unknown = ReplicatedStore::connect(Options { token, ..cluster.options() }).unwrap();
    until(|| unknown.status().outage.unwrap().matches("the join tokens differ").count() == 3);
    let leader = cluster.wait_for_voters(&[0, 1, 2]);
    cluster.running.retain(|node, _| *node == leader);
    for request in [get("key"), Request::Delete { keys: vec!["key".to_owned()] }] {
        let refusal = ask_once(&cluster.running[&leader], request).unwrap_err().to_string();
        assert!(refusal.starts_with("no majority"), "{refusal}");
    }
    assert_eq!(cluster.running[&leader].status().failure_tolerance, None);
}

#[test]
fn segments_wait_on_the_disks_while_the_bucket_is_away() {
    let objects = Arc::new(Mutex::new(None::<MemoryStore>));
    let reached = objects.clone();
    let cluster = Cluster::found(Some(Bucket {
        url: "s3://history".to_owned(),
        execute: Arc::new(move |request| {
            let answer = reached.lock().as_mut().map(|store| store.apply(request));
            Box::pin(async { answer.ok_or_else(|| StoreError::Unavailable("away".to_owned())) })
        }),
    }));
    cluster.put(0, SEGMENT, &data(100_000));
    until(|| cluster.running[&1].status().bucket_problem.is_some());
    cluster.assert_holds(1, SEGMENT, &data(100_000));
    *objects.lock() = Some(MemoryStore::new());
    until(|| (0..3).all(|node| cluster.chunks(node).is_empty()));
    cluster.assert_holds(2, SEGMENT, &data(100_000));
    let forgetful = ReplicatedStore::connect(Options { bucket: None, ..cluster.options() }).unwrap();
    until(|| forgetful.reason_to_wait().is_err_and(|why| why.contains("--bucket s3://history")));
    ask(&cluster.running[&0], Request::Delete { keys: vec![SEGMENT.to_owned()] });
    until(|| objects.lock().as_ref().unwrap().objects.keys().all(|key| key.contains("/members/")));
}

#[test]
fn no_segment_moves_to_a_store_that_the_other_members_do_not_reach() {
    let [right, wrong] = [(); 2].map(|()| {
        let store = Mutex::new(MemoryStore::new());
        let execute = move |request| Box::pin(std::future::ready(Ok(store.lock().apply(request)))) as _;
        Bucket { url: "s3://history".to_owned(), execute: Arc::new(execute) }
    });
    let mut cluster = Cluster::found(None);
    let restart = |cluster: &mut Cluster, node, bucket: &Bucket| {
        cluster.bucket = Some(bucket.clone());
        cluster.kill(node);
        cluster.start(node);
    };
    let complains = |cluster: &Cluster, node| cluster.member(node).bucket_problem.lock().is_some();
    cluster.put(0, SEGMENT, &data(100));
    [0, 1].into_iter().for_each(|node| restart(&mut cluster, node, &right));
    until(|| complains(&cluster, 0) && complains(&cluster, 1));
    cluster.assert_holds(2, SEGMENT, &data(100));
    restart(&mut cluster, 2, &right);
    until(|| (0..3).all(|node| cluster.chunks(node).is_empty()));

    restart(&mut cluster, 2, &wrong);
    until(|| complains(&cluster, 2) && cluster.running[&0].status().failure_tolerance == Some(0));
    until(|| ask_once(&cluster.running[&2], get(SEGMENT)).is_err_and(|why| why.to_string().contains("endpoint")));
}

#[test]
fn a_node_that_trusts_the_bucket_before_it_is_a_member_still_leaves_its_marker() {
    let store = Arc::new(Mutex::new(MemoryStore::new()));
    let reached = store.clone();
    let execute = move |request| Box::pin(std::future::ready(Ok(reached.lock().apply(request)))) as _;
    let mut cluster = Cluster::found(Some(Bucket { url: "s3://history".to_owned(), execute: Arc::new(execute) }));
    for node in [3, 4] {
        cluster.start(node);
        until(|| cluster.running[&node].client.is_bucket_confirmed.load(Relaxed));
    }
    let first = &cluster.running[&0];
    until(|| first.threads().block_on(first.change_voters(None, &cluster.addresses)).is_ok());
    until(|| store.lock().objects.keys().filter(|key| key.contains("/members/")).count() == 5);
}

#[test]
fn a_copied_directory_is_refused_and_a_moved_one_knows_its_new_address() {
    let mut cluster = Cluster::found(None);
    cluster.kill(1);
    cluster.wipe(2);
    for node in [2, 3] {
        let mut copy = std::process::Command::new("cp");
        assert!(copy.arg("-r").args([cluster.path(1), cluster.path(node)]).status().unwrap().success());
    }
    until(|| cluster.try_start(2).is_err_and(|why| why.contains("or a copy")));
    cluster.start(1);
    until(|| cluster.try_start(3).is_err_and(|why| why.contains("or a copy")));
    cluster.kill(1);
    cluster.addresses.swap(1, 4);
    cluster.start(1);
    until(|| cluster.running[&1].own_address().as_ref() == Some(&cluster.addresses[1]));
}

#[test]
fn a_follower_aborts_an_abandoned_upload_and_every_disk_frees_its_chunks() {
    let cluster = Cluster::found(None);
    let follower = &cluster.running[&((cluster.wait_for_voters(&[0, 1, 2]) + 1) % 3)];
    let send = |step| ask(follower, Request::Upload { key: SEGMENT.to_owned(), step });
    let Answer::Receipt(upload) = send(UploadStep::Begin) else { panic!("the upload has not begun") };
    let part = UploadStep::Part { upload, index: 0, parts: vec![data(1_000)] };
    send(part.clone());
    let has_chunks = || (0..3).any(|node| !cluster.chunks(node).is_empty());
    assert!(has_chunks());
    let member = follower.client.member.get().unwrap().clone();
    follower.threads().spawn(crate::member::uploads::run(member, follower.client.clone(), Duration::ZERO));
    until(|| !has_chunks());
    assert_eq!(send(part), Answer::Missing);
}

#[test]
fn a_new_claim_aborts_the_uploads_of_the_former_owner_and_no_others() {
    let cluster = Cluster::found(None);
    let leader = cluster.wait_for_voters(&[0, 1, 2]);
    let send = |key: &str, step| ask(&cluster.running[&leader], Request::Upload { key: key.to_owned(), step });
    let begin = |key| {
        let Answer::Receipt(upload) = send(key, UploadStep::Begin) else { panic!("the upload has not begun") };
        (key, UploadStep::Part { upload, index: 0, parts: vec![data(1_000)] })
    };
    let is_open = |(key, part): &(&str, UploadStep)| send(key, part.clone()) != Answer::Missing;
    cluster.put(leader, "0002/claim/00000002", &data(10));
    // The present owner, another shard, and a repair of a past epoch. They are older, so their turn would come first.
    let kept = ["0000/seg/00000002-00000001", "0001/seg/00000001-00000001", "0002/seg/00000001-00000001"].map(begin);
    let fenced = [SEGMENT, "0000/ckpt/00000001-00000001", "0000/wal/00000001/0000000000000001"].map(begin);
    assert!(fenced.iter().all(is_open));
    cluster.put(leader, "0000/claim/00000002", &data(10));
    until(|| !fenced.iter().any(is_open) && (0..3).all(|node| cluster.chunks(node).is_empty()));
    assert!(kept.iter().all(is_open));
}
