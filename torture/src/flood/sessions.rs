// SPDX-License-Identifier: Apache-2.0
//! Attacks on the state that the broker keeps for a connection: waiting logins, HTTP requests and fetch sessions.
//!
//! Owns: their counts and sizes, and the probes that must pass meanwhile.
//! Must not know: the broker's limits.

use super::raw::{self, WaveContext};
use super::{TIMEOUT, words};
use rig::amqp::connection::Connection;
use rig::amqp::frames::{self, Arguments};
use rig::http;
use rig::kafka::codec::Encoder;
use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

const PROBE_PAUSE: Duration = Duration::from_millis(500);
/// A slower probe counts as locked out. Clients and health checks give up after about this time.
const PROBE_TIME_MAX: Duration = Duration::from_secs(10);

const OPEN_LOGINS: usize = 3_000;
const PASSWORD_BYTES: usize = 8_000;
const HONEST_USERS: usize = 4;

const HTTP_CONNECTIONS: usize = 600;
const HEADER_BYTES: usize = 300_000;
/// Just below 16 MiB of JSON, which takes 1.5 GB once parsed.
const BODY_OBJECTS: usize = 2_300_000;

const FETCH_CONNECTIONS: usize = 200;
/// Smaller sessions fill the memory that the large sessions leave.
const SESSION_PARTITIONS: [i32; 3] = [100_000, 20_000, 2_000];

/// Sends long wrong passwords, while users from another address log in for the first time.
pub fn wrong_logins(field: &WaveContext) -> Result<String, String> {
    let user = |number: usize| format!("honest-{}", number % HONEST_USERS);
    (0..HONEST_USERS).try_for_each(|number| http::add_user(field.endpoints.http, &user(number))).map_err(words)?;
    let log_in = |number| {
        let stream = TcpStream::connect(field.endpoints.amqp.ok_or("the broker has no AMQP listener")?);
        Connection::log_in(stream.map_err(words)?, &user(number), &user(number)).map(drop).map_err(words)
    };
    probed(&field.anew(), "first logins", log_in, |field| {
        let mut open = VecDeque::new();
        let mut sent = 0u64;
        while !field.over() {
            let mut bytes = b"AMQP\0\0\x09\x01".to_vec();
            let response = format!("\0guest\0{sent:0PASSWORD_BYTES$}");
            let start = Arguments::default().table(&[]).short("PLAIN").long(response.as_bytes()).short("en_US");
            frames::put_method(&mut bytes, frames::CONNECTION_START_OK, &start);
            if let Ok(mut stream) = field.connect_amqp(13 + (sent % 2) as u8)
                && stream.write_all(&bytes).is_ok()
            {
                sent += 1;
                open.push_front(stream);
                open.truncate(OPEN_LOGINS);
            }
            field.pause(Duration::from_micros(300));
        }
        format!("{sent} wrong logins")
    })
}

/// Sends unfinished heads, unfinished bodies and whole JSON bombs, while a health check polls.
pub fn http_half_sent(field: &WaveContext) -> Result<String, String> {
    let body = format!(r#"{{"padding":[{}0]}}"#, r#"{"":0},"#.repeat(BODY_OBJECTS));
    let login = http::GUEST;
    let body_bytes = body.len();
    let bomb = format!(
        "POST /api/definitions HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nAuthorization: {login}\r\n\
         Content-Type: application/json\r\nContent-Length: {body_bytes}\r\n\r\n{body}"
    );
    let long_head = format!("GET /v1/node HTTP/1.1\r\nX-Padding: {}", "x".repeat(HEADER_BYTES));
    let request = |number: usize| match number % 20 {
        0 => bomb.as_bytes(),
        1 => &bomb.as_bytes()[..bomb.len() - 1],
        2..10 => long_head.as_bytes(),
        _ => &long_head.as_bytes()[..20],
    };
    let check_health = |_| http::call(field.endpoints.http, "GET /readyz", "").map_err(words);
    probed(field, "health checks", check_health, |field| {
        let mut streams: Vec<(TcpStream, &[u8])> = Vec::new();
        let mut opened = 0;
        while !field.over() {
            while streams.len() < HTTP_CONNECTIONS
                && let Ok(stream) = field.connect_http(15)
                && stream.set_nonblocking(true).is_ok()
            {
                streams.push((stream, request(opened)));
                opened += 1;
            }
            streams.retain_mut(|(stream, rest)| match rest {
                [] => stream.read(&mut [0]).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock),
                _ => raw::write_some(stream, rest),
            });
            field.pause(Duration::from_millis(20));
        }
        format!("{opened} requests")
    })
}

/// Opens fetch sessions that together exceed the memory cap, and keeps them.
pub fn fetch_sessions(field: &WaveContext) -> Result<String, String> {
    let requests = SESSION_PARTITIONS.map(|count| {
        let mut body = Encoder::default();
        body.i32(-1).i32(0).i32(1).i32(1 << 20).i8(0).i32(0).i32(0).count(1).string("flood-fetched").i32(count);
        for partition in 0..count {
            body.i32(partition).i32(-1).i64(0).i64(-1).i32(1 << 20);
        }
        raw::request(1, 11, &body.count(0).string("").bytes)
    });
    let mut sessions = Vec::new();
    let mut refused = 0;
    for request in requests.iter().cycle().take(FETCH_CONNECTIONS).take_while(|_| !field.over()) {
        match open_session(field, request).map_err(words)? {
            Some(stream) => sessions.push(stream),
            None => refused += 1,
        }
    }
    field.pause(Duration::MAX);
    Ok(format!("{} sessions held, {refused} refused", sessions.len()))
}

/// Returns the connection if the broker has created a session.
fn open_session(field: &WaveContext, request: &[u8]) -> io::Result<Option<TcpStream>> {
    let mut stream = field.connect(16)?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(request)?;
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let mut answer = Vec::new();
    Read::by_ref(&mut stream).take(u32::from_be_bytes(length).into()).read_to_end(&mut answer)?;
    // The session id follows the correlation id, the throttle time and the error code.
    Ok(answer.get(10..14).is_some_and(|id| id != [0; 4]).then_some(stream))
}

/// Runs `attack` on another thread and repeats `probe` until the wave ends. A failed or slow probe fails the wave.
fn probed(
    field: &WaveContext,
    probes: &str,
    probe: impl Fn(usize) -> Result<(), String>,
    attack: impl FnOnce(&WaveContext) -> String + Send,
) -> Result<String, String> {
    let part = field.part();
    std::thread::scope(|scope| {
        let attacking = scope.spawn(move || attack(&part));
        let mut slowest = Duration::ZERO;
        for number in (0..).take_while(|_| !field.over()) {
            field.pause(PROBE_PAUSE);
            let began = Instant::now();
            probe(number).map_err(|why| format!("{probes} failed: {why}"))?;
            slowest = slowest.max(began.elapsed());
        }
        let did = attacking.join().map_err(|_| "the attacker panicked")?;
        let summary = format!("{did}; {probes} took up to {} ms", slowest.as_millis());
        if slowest > PROBE_TIME_MAX { Err(summary) } else { Ok(summary) }
    })
}
