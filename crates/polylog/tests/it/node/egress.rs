// SPDX-License-Identifier: Apache-2.0
//! The egress guard: spellings of addresses, the setting, redirects and bounds.

use crate::support::process::LONG;
use crate::support::s3::wire::{self, Message};
use contract::service::{HttpRequest, HttpResponse};
use node::egress::{Client, EgressError, Guard};
use std::io::{Read, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

/// A guard in a cluster with one other node.
fn guard(allowed: &[&str]) -> Guard {
    let allowed = allowed.iter().map(|network| network.parse().unwrap()).collect();
    Guard::new(allowed, Arc::new(|| vec![("10.0.0.7".to_owned(), 7070), ("10.0.0.8".to_owned(), 7071)]))
}

fn request(url: &str, timeout: Duration) -> HttpRequest {
    let timeout_ms = timeout.as_millis() as u64;
    HttpRequest { url: url.into(), headers: Vec::new(), body: "{}".into(), timeout_ms, answer_bytes_max: usize::MAX }
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

fn post(guard: &Guard, url: &str, timeout: Duration) -> Result<HttpResponse, EgressError> {
    runtime().block_on(Client::new(guard.clone(), "").post(request(url, timeout)))
}

fn refusal(guard: &Guard, host: &str) -> EgressError {
    post(guard, &format!("http://{host}/token"), LONG).unwrap_err()
}

#[test]
fn no_spelling_reaches_a_private_address() {
    let hosts = "localhost 127.0.0.1 127.1 2130706433 0x7f.1 0177.0.0.1 ann@127.0.0.1 [::1] [::ffff:127.0.0.1] \
                 [::7f00:1] [64:ff9b::a00:1] [2002:c0a8:1::] [fd00::1] [2001::1] 100.64.0.1 172.31.0.1 192.168.0.1";
    for host in hosts.split(' ') {
        assert!(matches!(refusal(&guard(&[]), host), EgressError::Private(_)), "{host}");
    }
    let mixed = ["1.1.1.1:80", "10.0.0.1:80"].map(|address| address.parse().unwrap());
    assert!(matches!(guard(&[]).check_all(mixed.into()), Err(EgressError::Private(_))));
    for public in ["1.1.1.1:443", "100.128.0.1:80", "[2606:4700::1]:443", "[64:ff9b::101:101]:443"] {
        assert_eq!(guard(&[]).check(public.parse().unwrap()), Ok(()), "{public}");
    }
}

#[test]
fn no_setting_admits_a_metadata_service_or_a_listener_of_the_cluster() {
    let open = guard(&["0.0.0.0/0", "::/0"]);
    for host in "169.254.169.254 2852039166 [::ffff:a9fe:a9fe] 100.100.100.200 168.63.129.16 [fd00:ec2::254]".split(' ')
    {
        assert!(matches!(refusal(&open, host), EgressError::Metadata(_)), "{host}");
    }
    for host in ["0", "0.0.0.0", "[::]", "224.0.0.1"] {
        assert!(matches!(refusal(&open, host), EgressError::NoHost(_)), "{host}");
    }
    for host in ["10.0.0.7:7070", "[::ffff:10.0.0.7]:7071", "127.0.0.9:7070"] {
        assert!(matches!(refusal(&open, host), EgressError::OwnListener(_)), "{host}");
    }
    assert_eq!(["10.0.0.7:80", "10.0.0.9:7070"].map(|other| open.check(other.parse().unwrap())), [Ok(()), Ok(())]);
    for url in ["ftp://1.1.1.1/", "http://1.1.1.1:65616/", "http://1.1.1.1\\@10.0.0.1/", "http:///x", "/x"] {
        assert_eq!(post(&open, url, LONG), Err(EgressError::BadUrl), "{url}");
    }
}

#[test]
fn a_redirect_is_an_answer_a_long_answer_is_cut_and_silence_ends() {
    let receiver = wire::serve(|request| match request.head.split(' ').nth(1) {
        Some("/moved") => {
            let head = "HTTP/1.1 307 -\r\nLocation: /long\r\nContent-Length: 0\r\n\r\n".to_owned();
            Some(Message { head, body: Vec::new() })
        }
        _ => Some(Message::response(200, &"x".repeat(3 << 20))),
    });
    let post = |url: String, timeout| post(&guard(&["127.0.0.1"]), &url, timeout);
    assert_eq!(post(format!("http://{receiver}/moved"), LONG).unwrap().status, 307);
    let long = post(format!("http://{receiver}/long"), LONG).unwrap();
    assert_eq!((long.body.len(), long.is_cut), (1 << 20, true));
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/", silent.local_addr().unwrap());
    assert_eq!(post(url, Duration::from_millis(100)), Err(EgressError::Timeout));
}

#[test]
fn requests_share_a_connection_and_a_connection_that_broke_is_replaced() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://ann:p%40ss@{}/hook?key=1", listener.local_addr().unwrap());
    // The first connection answers two requests, and closes on the third.
    let server = std::thread::spawn(move || {
        let mut heads = Vec::new();
        for answers in [&[true, true, false][..], &[true]] {
            let mut stream = listener.accept().unwrap().0;
            for is_answered in answers {
                let mut text = String::new();
                let mut byte = [0];
                while !text.ends_with("\r\n\r\n{}") {
                    stream.read_exact(&mut byte).unwrap();
                    text.push(byte[0].into());
                }
                heads.push(text);
                if *is_answered {
                    stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok").unwrap();
                }
            }
        }
        heads
    });
    let runtime = runtime();
    let client = Client::new(guard(&["127.0.0.1"]), "");
    let with = |name: &str, value: &str| {
        let headers = vec![(name.to_owned(), value.to_owned())];
        runtime.block_on(client.clone().post(HttpRequest { headers, ..request(&url, LONG) }))
    };
    assert_eq!(with("x", "1\r\nhost: evil"), Err(EgressError::BadHeader));
    for name in ["Host", "transfer-encoding", "content-length"] {
        assert_eq!(with(name, "evil").unwrap().body, "ok");
    }
    for head in server.join().unwrap() {
        assert!(head.starts_with("POST /hook?key=1 HTTP/1.1\r\n") && !head.contains("evil"), "{head}");
        assert!(head.contains("authorization: Basic YW5uOnBAc3M=") && head.contains("host: 127.0.0.1:"), "{head}");
    }
}
