// SPDX-License-Identifier: Apache-2.0
//! The owner of shard 0 loses its peers, or its peers and the store, while a consumer of each protocol waits there.
//!
//! Owns: the relays that hold the packets. Must not know: how the nodes decide.
//!
//! The owner has the highest id, so the peers dial its data links. One relay thus stops all traffic but the owner's
//! outgoing beats. No consumer gives up by itself before the promised time has long passed.

use super::sessions::Mqtt;
use rig::amqp::connection::Connection;
use rig::amqp::frames::{self, Arguments, Frame};
use rig::bucket::nodes::Nodes;
use rig::bucket::publisher::{Publisher, QUEUE};
use rig::bucket::trial::{POLL, Trial, eventually};
use rig::bucket::{Outcome, TIMEOUT, partition};
use rig::kafka::{Api, FetchBounds};
use rig::rocketmq::remoting::Remoting;
use rig::{http, kafka};
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Instant;

const VICTIM: u64 = 2;
const TOPIC: &str = "cut";
const MESSAGE_SECONDS_MAX: f64 = 30.0;
const LOGIN_SECONDS_MAX: f64 = 60.0;

/// Blocks until the consumer has a message, or until the broker reports an error.
type Wait = Box<dyn FnOnce() -> Outcome + Send>;
/// Logs in, and starts a consumer.
type Subscribe = fn(SocketAddr) -> Outcome<Wait>;

const CONSUMERS: [(&str, Subscribe); 4] = [("kafka", kafka), ("amqp", amqp), ("mqtt", mqtt), ("rocketmq", rocketmq)];

pub fn cut(trial: &mut Trial) -> Outcome {
    [true, false].into_iter().try_for_each(|loses_store| cut_owner(trial, loses_store))
}

fn cut_owner(trial: &mut Trial, loses_store: bool) -> Outcome {
    let lost = if loses_store { "its peers and the store" } else { "its peers" };
    trial.table(format!("cluster: the owner of shard 0 loses {lost}, and keeps its clients"));
    let nodes = &Nodes::begin(trial, if loses_store { "cut-all" } else { "cut-links" }, 0, &[("SHARDS", "1")])?;
    let inner = TcpListener::bind((trial.store.address().ip(), 0))?.local_addr()?;
    let links = Relay::to(inner)?;
    let store = Relay::to(trial.store.address())?;
    nodes.set(&[("CLUSTER_BIND", &inner.to_string()), ("CLUSTER_ADVERTISE", &links.address.to_string())]);
    nodes.set(&[("BUCKET_ENDPOINT", &format!("http://{}", store.address))]);
    nodes.start(VICTIM)?;
    nodes.set(&[("CLUSTER_BIND", "127.0.0.1:0"), ("CLUSTER_ADVERTISE", ""), ("BUCKET_ENDPOINT", "")]);
    (0..VICTIM).try_for_each(|id| nodes.start(id))?;
    if nodes.wait_balanced()? != [VICTIM] {
        return Err("the first node has lost its shard before the cut".into());
    }
    let mut partitions = partition::create(nodes, TOPIC, 1)?;
    Publisher::open(nodes.address("amqp")?, true)?;
    let mut waits = Vec::new();
    for (protocol, subscribe) in CONSUMERS {
        waits.push((protocol, subscribe, subscribe(nodes.address_of(VICTIM, protocol)?)?));
    }

    links.is_held.store(true, Ordering::Relaxed);
    store.is_held.store(loses_store, Ordering::Relaxed);
    let began = Instant::now();
    let seconds = thread::scope(|scope| -> Outcome<Vec<f64>> {
        let consume = |(protocol, subscribe, wait): (&'static str, Subscribe, Wait)| {
            scope.spawn(move || {
                wait().or_else(|_| eventually(|| subscribe(ready_address(nodes, protocol)?)?()))?;
                Outcome::Ok(began.elapsed().as_secs_f64())
            })
        };
        let consumers: Vec<_> = waits.into_iter().map(consume).collect();
        eventually(|| Ok(Publisher::open(nodes.address_of(0, "amqp")?, true)?.publish(0..1)?))?;
        partitions[0].append(1, 1)?;
        eventually(|| Mqtt::publish_at(nodes.address_of(0, "mqtt")?))?;
        consumers.into_iter().map(|consumer| consumer.join().map_err(|_| "a consumer panicked")?).collect()
    })?;
    for ((protocol, _), seconds) in CONSUMERS.into_iter().zip(seconds) {
        bound(trial, &format!("until the {protocol} consumer has its next message"), seconds, MESSAGE_SECONDS_MAX)?;
    }
    if is_ready(nodes, VICTIM) || !is_ready(nodes, 0) {
        return Err("/readyz does not tell the cut node from the other nodes".into());
    }

    let http = Some(nodes.address_of(VICTIM, "http")?);
    eventually(|| http::fetch(http, "GET /v1/node", "").map_or(Ok(()), |_| Err("HTTP admits a login".into())))?;
    bound(trial, "until the cut node admits no login", began.elapsed().as_secs_f64(), LOGIN_SECONDS_MAX)?;
    for (protocol, subscribe) in CONSUMERS {
        if subscribe(nodes.address_of(VICTIM, protocol)?).is_ok() {
            return Err(format!("the cut node still admits a login over {protocol}").into());
        }
    }

    [links, store].iter().for_each(|relay| relay.is_held.store(false, Ordering::Relaxed));
    eventually(|| if is_ready(nodes, VICTIM) { Ok(()) } else { Err("the node stays unready after the cut".into()) })?;
    eventually(|| amqp(nodes.address_of(VICTIM, "amqp")?)?())
}

fn bound(trial: &mut Trial, what: &str, seconds: f64, max: f64) -> Outcome {
    trial.row(what, seconds, "s", Some(max));
    if seconds > max { Err(format!("{seconds:.0} s {what}").into()) } else { Ok(()) }
}

fn is_ready(nodes: &Nodes, id: u64) -> bool {
    nodes.address_of(id, "http").is_ok_and(|address| http::page(address, "/readyz").is_ok())
}

/// A load balancer that prefers the cut node for as long as that node is ready.
fn ready_address(nodes: &Nodes, protocol: &str) -> Outcome<SocketAddr> {
    nodes.address_of((0..=VICTIM).rev().find(|id| is_ready(nodes, *id)).ok_or("no node is ready")?, protocol)
}

fn kafka(address: SocketAddr) -> Outcome<Wait> {
    let mut connection = kafka::Connection::open(address, TIMEOUT)?;
    connection.metadata(&[TOPIC], false)?;
    Ok(Box::new(move || {
        let began = Instant::now();
        while began.elapsed() < TIMEOUT {
            connection.send_fetch(TOPIC, &[(0, 0)], FetchBounds { wait_ms_max: 500, ..FetchBounds::default() })?;
            let fetched = *connection.receive_fetch()?.first().ok_or("the partition is missing")?;
            fetched.error.check(Api::Fetch)?;
            if !fetched.records.is_empty() {
                return Ok(());
            }
        }
        Err("every fetch was empty".into())
    }))
}

fn amqp(address: SocketAddr) -> Outcome<Wait> {
    let mut connection = Connection::open(address)?;
    let consume = Arguments::default().u16(0).short(QUEUE).short("").u8(0).table(&[]);
    connection.call(frames::BASIC_CONSUME, &consume, frames::BASIC_CONSUME_OK)?;
    Ok(Box::new(move || Ok(connection.until(|frame| Ok(matches!(frame, Frame::Body(_)).then_some(())))?)))
}

fn mqtt(address: SocketAddr) -> Outcome<Wait> {
    let mut stream = Mqtt::subscribe_at(address)?;
    Ok(Box::new(move || Mqtt::await_publish(&mut stream)))
}

fn rocketmq(address: SocketAddr) -> Outcome<Wait> {
    let mut remoting = Remoting::open(address)?;
    let mut pull = move |wait_ms| -> Outcome<bool> {
        remoting.put_pull(TOPIC, 0, 0, wait_ms);
        Ok(!remoting.frame()?.pulled()?.1.is_empty())
    };
    pull(0)?;
    Ok(Box::new(move || if pull(60_000)? { Ok(()) } else { Err("the pull was empty".into()) }))
}

/// Passes connections on, and holds their bytes on demand. The threads end with the process.
struct Relay {
    address: SocketAddr,
    is_held: Arc<AtomicBool>,
}

impl Relay {
    fn to(target: SocketAddr) -> io::Result<Relay> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let relay = Relay { address: listener.local_addr()?, is_held: Arc::default() };
        let is_held = relay.is_held.clone();
        thread::spawn(move || {
            for near in listener.incoming().flatten() {
                let Ok(far) = TcpStream::connect(target) else { continue };
                let near = Arc::new(near);
                let far = Arc::new(far);
                for (from, to) in [(near.clone(), far.clone()), (far, near)] {
                    let is_held = is_held.clone();
                    thread::spawn(move || pass_on(&from, &to, &is_held).and_then(|()| to.shutdown(Shutdown::Both)));
                }
            }
        });
        Ok(relay)
    }
}

fn pass_on(mut from: &TcpStream, mut to: &TcpStream, is_held: &AtomicBool) -> io::Result<()> {
    to.set_nodelay(true)?;
    let mut buffer = [0; 16 * 1024];
    loop {
        let count = from.read(&mut buffer).unwrap_or(0);
        while is_held.load(Ordering::Relaxed) {
            thread::sleep(POLL);
        }
        if count == 0 {
            return Ok(());
        }
        to.write_all(&buffer[..count])?;
    }
}
