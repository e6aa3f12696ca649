// SPDX-License-Identifier: Apache-2.0
//! The egress guard: spellings of addresses, the setting, redirects and bounds.

use crate::support::process::LONG;
use crate::support::s3::wire::{self, Message};
use node::egress::{EgressError, Guard};
use std::sync::Arc;
use std::time::Duration;

/// A guard in a cluster with one other node.
fn guard(allowed: &[&str]) -> Guard {
    let allowed = allowed.iter().map(|network| network.parse().unwrap()).collect();
    Guard::new(allowed, Arc::new(|| vec![("10.0.0.7".to_owned(), 7070), ("10.0.0.8".to_owned(), 7071)]))
}

fn refusal(guard: &Guard, host: &str) -> EgressError {
    guard.post(&format!("http://{host}/token"), &[], "{}", LONG).unwrap_err()
}

#[test]
fn no_spelling_reaches_a_private_address() {
    let hosts = "localhost 127.0.0.1 127.1 2130706433 0x7f.1 0177.0.0.1 ann@127.0.0.1 [::1] [::ffff:127.0.0.1] \
                 [::7f00:1] [64:ff9b::a00:1] [2002:c0a8:1::] [fd00::1] [2001::1] 100.64.0.1 172.31.0.1 192.168.0.1";
    for host in hosts.split(' ') {
        assert!(matches!(refusal(&guard(&[]), host), EgressError::Private(_)), "{host}");
    }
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
    assert_eq!(open.post("ftp://1.1.1.1/", &[], "", LONG), Err(EgressError::BadUrl));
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
    let post = |url: String, timeout| guard(&["127.0.0.1"]).post(&url, &[], "{}", timeout);
    assert_eq!(post(format!("http://{receiver}/moved"), LONG), Ok((307, Vec::new())));
    assert_eq!(post(format!("http://{receiver}/long"), LONG).unwrap().1.len(), 1 << 20);
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/", silent.local_addr().unwrap());
    assert_eq!(post(url, Duration::from_millis(100)), Err(EgressError::Timeout));
}
