// SPDX-License-Identifier: Apache-2.0
//! Silent, slow and stalled peers get disconnected, other clients keep working, and memory stays bounded.

use crate::support::kafka_client::{Client, fetch_request, fetch_request_from, frame};
use crate::support::process::{LONG, Node, TestDir, until};
use kafka_protocol::messages::ApiVersionsRequest;
use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

const CLOSED_FOR_FAULT: &str = "polylog_connections_closed_total{reason=\"fault\"}";
const RECEIVED: &str = "polylog_received_bytes_total{protocol=\"kafka\"}";
const MIB: u64 = 1024 * 1024;

/// Opens `count` connections that send `bytes` and then stall.
fn that_send(node: &Node, bytes: &[u8], count: usize) -> Vec<TcpStream> {
    let peers = (0..count).map(|_| {
        let mut peer = TcpStream::connect(node.kafka).unwrap();
        peer.write_all(bytes).unwrap();
        peer
    });
    peers.collect()
}

#[test]
fn a_connection_that_says_nothing_and_a_request_that_does_not_arrive_are_ended() {
    let dir = TestDir::new();
    let settings = [
        ("POLYLOG_KAFKA_IDLE_MS_MAX", "300ms"),
        ("POLYLOG_KAFKA_REQUEST_GRACE_MS", "200ms"),
        ("POLYLOG_KAFKA_REQUEST_BYTES_PER_S_MIN", "10KiB"),
    ];
    let node = Node::start_with(&dir.data(), &settings);
    let mut silent = Client::connect(node.kafka);
    let mut half_open = Client::connect(node.kafka);
    half_open.stream.write_all(&[0, 0]).unwrap();
    let mut half_said = Client::connect(node.kafka);
    half_said.stream.write_all(&[0, 0, 1, 0, 0, 18, 0, 0]).unwrap();
    // Send one byte at a time, and check for a disconnect after each byte.
    let mut slow = Client::connect(node.kafka);
    slow.stream.set_read_timeout(Some(Duration::from_millis(20))).unwrap();
    let mut announced = vec![0, 16, 0, 0];
    announced.resize(4096, 0);
    let mut sent = 0;
    for byte in announced {
        let mut answer = [0; 1];
        match slow.stream.write_all(&[byte]).and_then(|()| slow.stream.read(&mut answer)) {
            Ok(0) => break,
            Ok(_) => panic!("half a request was answered"),
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {}
            Err(_) => break,
        }
        sent += 1;
    }
    assert!(sent < 4096, "a byte every 20 ms is too slow");
    assert!(silent.closed_silently());
    assert!(half_open.closed_silently());
    assert!(half_said.closed_silently());
    assert!(Client::connect(node.kafka).api_versions() > 0);
}

/// librdkafka sends in this way over TLS.
#[test]
fn a_request_in_two_writes_does_not_wait_for_a_delayed_acknowledgement() {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    let mut client = Client::connect(node.kafka);
    client.stream.set_nodelay(false).unwrap();
    let request = frame(0, 1, &ApiVersionsRequest::default());
    let mut call = || {
        let began = Instant::now();
        client.stream.write_all(&request[..4]).unwrap();
        client.stream.write_all(&request[4..]).unwrap();
        client.receive::<ApiVersionsRequest>(0).unwrap();
        began.elapsed()
    };
    // Linux acknowledges the first segments of a connection at once. Later delays last at least 40 ms.
    let quick_count = (0..100).map(|_| call()).skip(30).filter(|took| *took < Duration::from_millis(30)).count();
    assert!(quick_count >= 10, "{quick_count} of 70 calls were quick");
}

#[test]
fn a_length_over_the_bound_and_a_negative_one_end_the_connection_at_once() {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    for length in [i32::MAX, 200 * 1024 * 1024, -1, i32::MIN] {
        let mut client = Client::connect(node.kafka);
        client.stream.write_all(&length.to_be_bytes()).unwrap();
        assert!(client.closed_silently(), "{length}");
    }
    // The counter rises just after the socket closes.
    while node.stat(CLOSED_FOR_FAULT) < 4 {}
}

#[test]
fn announced_lengths_are_not_allocated() {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    Client::connect(node.kafka).api_versions();
    let before = node.resident_bytes();
    let announced = (100 * MIB as i32).to_be_bytes();
    let peers: Vec<TcpStream> = (0..500)
        .map(|_| {
            let mut peer = TcpStream::connect(node.kafka).unwrap();
            peer.write_all(&announced).unwrap();
            // A valid prefix of a Produce request.
            peer.write_all(&[0, 0, 0, 9, 0, 0, 0, 1, 0, 1, b't', 0]).unwrap();
            peer
        })
        .collect();
    // Wait until the node has read every byte.
    while node.stat(RECEIVED) < 500 * 16 {
        assert!(Client::connect(node.kafka).api_versions() > 0);
    }
    let growth = node.resident_bytes().saturating_sub(before);
    assert!(growth < 64 * MIB, "{} MiB for 500 connections that announced 100 MiB each", growth / MIB);
    drop(peers);
}

#[test]
fn ten_thousand_half_open_connections_harm_nobody() {
    let open_files_max = raise_open_files();
    // Each connection needs one descriptor here and one in the node.
    let count = 10_000.min(open_files_max.saturating_sub(600)) as usize;
    let dir = TestDir::new();
    let connections_max = (count + 100).to_string();
    let settings = [
        ("POLYLOG_CONNECTIONS_MAX", connections_max.as_str()),
        ("POLYLOG_CONNECTIONS_PER_ADDRESS_MAX", connections_max.as_str()),
    ];
    let node = Node::start_with(&dir.data(), &settings);
    let mut client = Client::connect(node.kafka);
    client.make_topic("t");
    let before = node.resident_bytes();
    let mut peers = Vec::with_capacity(count);
    for number in 0..count {
        let mut peer = TcpStream::connect(node.kafka).unwrap();
        peer.write_all(&[0, 0]).unwrap();
        peers.push(peer);
        if number % 1000 == 0 {
            client.produce("t", &[b"meanwhile"]);
        }
    }
    while node.stat("polylog_connections_accepted_total") < count as u64 + 1 {}
    client.produce("t", &[b"still there"]);
    assert!(Client::connect(node.kafka).api_versions() > 0);
    assert_eq!(node.stat("polylog_connections_evicted_total"), 0);
    let growth = node.resident_bytes().saturating_sub(before);
    let each = growth / count as u64;
    assert!(each < 32 * 1024, "{each} bytes for a half-open connection");
}

#[test]
fn silent_connections_are_evicted_at_the_connection_limit() {
    let dir = TestDir::new();
    let node = Node::start_with(&dir.data(), &[("POLYLOG_CONNECTIONS_MAX", "20")]);
    let mut talking = Client::connect(node.kafka);
    talking.make_topic("t");
    let mut silent: Vec<Client> = (0..30).map(|_| Client::connect(node.kafka)).collect();
    assert!(silent[0].closed_silently(), "the oldest goes first");
    let mut newcomer = Client::connect(node.kafka);
    assert!(newcomer.api_versions() > 0);
    talking.produce("t", &[b"unharmed"]);
    assert!(node.stat("polylog_connections_evicted_total") >= 11);
    assert!(node.stat("polylog_connections") <= 20);
}

#[test]
fn a_client_that_does_not_take_its_answers_is_ended_and_memory_stays_bounded() {
    let dir = TestDir::new();
    let settings = [("POLYLOG_CONNECTIONS_WRITE_STALL_MS", "500ms"), ("POLYLOG_KAFKA_OUTPUT_BYTES_MAX", "1MiB")];
    let node = Node::start_with(&dir.data(), &settings);
    let mut client = Client::connect(node.kafka);
    client.make_topic("t");
    let value = vec![7; 500_000];
    for _ in 0..4 {
        client.produce("t", &[&value]);
    }
    let before = node.resident_bytes();
    let mut deaf = TcpStream::connect(node.kafka).unwrap();
    deaf.set_write_timeout(Some(LONG)).unwrap();
    // Keep requesting 2 MB until the node disconnects.
    let request = frame(12, 1, &fetch_request("t", 0));
    let mut sent = 0;
    while deaf.write_all(&request).is_ok() {
        sent += 1;
        if sent % 100 == 0 && node.stat(CLOSED_FOR_FAULT) > 0 {
            break;
        }
    }
    while node.stat(CLOSED_FOR_FAULT) == 0 {}
    let growth = node.resident_bytes().saturating_sub(before);
    assert!(growth < 64 * MIB, "{} MiB", growth / MIB);
    assert_eq!(client.fetch_all("t", 0).len(), 4);
}

#[test]
fn stalled_consumers_stay_within_the_fetch_budget_and_block_nobody() {
    const PARTITIONS: i32 = 16;
    const DEAF: usize = 24;
    let dir = TestDir::new();
    let settings = [
        ("POLYLOG_KAFKA_DEFAULT_PARTITIONS", "16"),
        ("POLYLOG_MEMORY_TAIL_BYTES_MAX", "4MiB"),
        ("POLYLOG_MEMORY_FETCH_BYTES_MAX", "20MiB"),
        ("POLYLOG_CONNECTIONS_WRITE_STALL_MS", "300ms"),
    ];
    let node = Node::start_with(&dir.data(), &settings);
    let mut client = Client::connect(node.kafka);
    client.make_topic("t");
    // Exceed the tail, so responses need freshly read buffers.
    for partition in 0..PARTITIONS {
        client.produce_to("t", partition, &[&vec![partition as u8; 900_000]]);
        client.produce_to("t", partition, &[&vec![partition as u8; 900_000]]);
    }
    while node.stat("polylog_tail_bytes") > 3 * MIB {
        client.produce_to("t", 0, &[&[0; 100_000]]);
    }
    let before = node.resident_bytes();
    let request = frame(12, 1, &fetch_request_from("t", PARTITIONS, 0));
    let deaf = that_send(&node, &request, DEAF);
    // 24 responses of at least 14 MB exceed 20 MiB, so some fetches must wait.
    let mut most = 0;
    while node.stat("polylog_memory_waits_total{owner=\"fetch\"}") == 0 {
        most = most.max(node.resident_bytes());
    }
    let held = node.stat("polylog_memory_bytes{owner=\"fetch\"}");
    assert!(held <= (20 + 16 + 2) * MIB, "{} MiB", held / MIB);
    // A client that reads its response is still served.
    let answer = client.call(12, &fetch_request_from("t", PARTITIONS, 0));
    let count = answer.responses[0].partitions.iter().filter(|partition| partition.records.is_some()).count();
    assert!(count >= 8, "{count}");
    most = most.max(node.resident_bytes());
    let growth = most.saturating_sub(before);
    assert!(growth < 120 * MIB, "{} MiB for {DEAF} consumers that want {} MiB", growth / MIB, DEAF * 14);
    drop(deaf);
    while node.stat("polylog_memory_bytes{owner=\"fetch\"}") > 0 {}
}

#[test]
fn expired_fetches_do_not_spin_while_waiting_for_memory() {
    const DEAF: usize = 8;
    let dir = TestDir::new();
    let settings = [
        ("POLYLOG_KAFKA_DEFAULT_PARTITIONS", "16"),
        ("POLYLOG_MEMORY_TAIL_BYTES_MAX", "64MiB"),
        ("POLYLOG_MEMORY_FETCH_BYTES_MAX", "1MiB"),
        ("POLYLOG_KAFKA_IDLE_MS_MAX", "2s"),
    ];
    let node = Node::start_with(&dir.data(), &settings);
    let mut client = Client::connect(node.kafka);
    client.make_topic("t");
    for partition in 0..16 {
        client.produce_to("t", partition, &[&vec![partition as u8; 900_000]]);
    }
    // Each peer requests 14 MB with a 100 ms wait and never reads.
    let request = frame(12, 1, &fetch_request_from("t", 16, 0).with_max_wait_ms(100));
    let deaf = that_send(&node, &request, DEAF);
    let waits = || node.stat("polylog_memory_waits_total{owner=\"fetch\"}");
    while waits() < DEAF as u64 - 2 {}
    // The idle timeout takes two seconds, during which the waiters must not spin.
    assert!(Client::connect(node.kafka).closed_silently());
    assert!(waits() < 100 * DEAF as u64, "{} waits of {DEAF} connections", waits());
    drop(deaf);
}

#[test]
fn large_requests_that_stop_half_way_lock_nobody_out_and_are_ended() {
    let dir = TestDir::new();
    let node = Node::start_with(&dir.data(), &[("POLYLOG_MEMORY_REQUEST_BYTES_MAX", "1MiB")]);
    let mut client = Client::connect(node.kafka);
    client.make_topic("t");
    let mut half = (8 * MIB as u32).to_be_bytes().to_vec();
    // A valid prefix of a Produce request.
    half.extend_from_slice(&[0, 0, 0, 9, 0, 0, 0, 1, 0, 1, b't', 0]);
    half.resize(1_100_000, 0);
    let log_in = |mut peer: Client| {
        peer.make_topic("t");
        peer.stream
    };
    let mut peers = [Client::connect(node.kafka), Client::connect(node.kafka)].map(log_in);
    // Only one connection may read beyond the budget, so peers that send at the same time would wait for each other.
    for (peer, bytes) in [(0, &half[..300_000]), (1, &half[..])] {
        let received = node.stat(RECEIVED) + bytes.len() as u64;
        peers[peer].write_all(bytes).unwrap();
        while node.stat(RECEIVED) < received {}
    }
    assert_eq!(node.stat(CLOSED_FOR_FAULT), 0);
    client.produce("t", &[b"small"]);
    // A large request waits until the stalled peers are closed, well before the 30 s grace period ends.
    client.produce("t", &[&vec![7; 900_000]]);
    // The counter rises just after the memory is released.
    while node.stat(CLOSED_FOR_FAULT) == 0 {}
    drop(peers);
}

/// Raises this process's limit on open files and returns the new limit.
fn raise_open_files() -> u64 {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum });
    let system = fs::read_to_string("/proc/sys/fs/file-max").ok().and_then(|text| text.trim().parse().ok());
    limit.maximum.unwrap_or(u64::MAX).min(system.unwrap_or(u64::MAX))
}

#[test]
fn the_log_names_the_address_request_and_version_of_a_client_that_is_too_old() {
    use std::io::{BufRead, BufReader};
    use std::process::Stdio;

    let dir = TestDir::new();
    let mut child =
        crate::support::process::serve(&dir.data()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let ready = BufReader::new(child.stdout.take().unwrap()).lines().next().unwrap().unwrap();
    let ready: serde_json::Value = serde_json::from_str(&ready).unwrap();
    let mut peer = TcpStream::connect(ready["kafka"][0]["address"].as_str().unwrap()).unwrap();
    // Fetch v0 with a null client id.
    peer.write_all(&[0, 0, 0, 10, 0, 1, 0, 0, 0, 0, 0, 1, 0xff, 0xff]).unwrap();
    let mut log = BufReader::new(child.stderr.take().unwrap()).lines().map_while(Result::ok);
    let (sender, receiver) = std::sync::mpsc::channel();
    std::thread::spawn(move || sender.send(log.find(|line| line.contains("Fetch version 0"))));
    let line = receiver.recv_timeout(LONG);
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(line.unwrap().unwrap().contains("127.0.0.1"));
}

#[test]
fn a_client_that_closes_behind_a_full_pipeline_of_long_polls_loses_its_socket() {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    rig::http::call(Some(node.http), "PUT /v1/topics/quiet", "{}").unwrap();
    let polls = frame(11, 1, &fetch_request("quiet", 0).with_min_bytes(1).with_max_wait_ms(i32::MAX)).repeat(100);
    let mut peer = that_send(&node, &polls, 1).remove(0);
    until(|| node.stat(RECEIVED) >= polls.len() as u64);
    // The close arrives behind bytes that the node does not read.
    peer.write_all(&polls).unwrap();
    peer.shutdown(std::net::Shutdown::Write).unwrap();
    peer.set_read_timeout(Some(LONG)).unwrap();
    assert_eq!(peer.read(&mut [0]).unwrap(), 0);
}
