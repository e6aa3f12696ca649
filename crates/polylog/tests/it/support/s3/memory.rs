// SPDX-License-Identifier: Apache-2.0
//! A bucket in the test's memory, for tests of stored objects that must run without an S3 server.
//!
//! The bucket checks no signature, returns every list in one page, and has no multipart uploads.

use super::wire::{self, Message};
use super::{PREFIX, env};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

pub const URL: &str = "s3://memory/polylog";

/// The contents by key, without the prefix.
pub type Objects = BTreeMap<String, Vec<u8>>;

pub struct MemoryBucket {
    objects: Arc<Mutex<Objects>>,
    address: SocketAddr,
}

impl MemoryBucket {
    pub fn with(objects: Objects) -> MemoryBucket {
        let objects = Arc::new(Mutex::new(objects));
        let shared = objects.clone();
        let address = wire::serve(move |request| Some(respond(&mut shared.lock().unwrap(), request)));
        MemoryBucket { objects, address }
    }

    pub fn env(&self) -> Vec<(&'static str, String)> {
        env(URL.to_owned(), format!("http://{}", self.address))
    }

    /// Changes the objects behind the back of the nodes.
    pub fn change<T>(&self, change: impl FnOnce(&mut Objects) -> T) -> T {
        change(&mut self.objects.lock().unwrap())
    }

    pub fn objects(&self) -> Objects {
        self.objects.lock().unwrap().clone()
    }
}

fn respond(objects: &mut Objects, Message { head, body }: Message) -> Message {
    let header = |name: &str| head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
    let mut words = head.split(' ');
    let method = words.next().unwrap();
    let target = words.next().unwrap().replace("%2F", "/");
    let (path, query) = target.split_once('?').unwrap_or((&target, ""));
    match (method, relative(path), query) {
        ("PUT", key, "") if header("if-none-match").is_some() && objects.contains_key(key) => {
            Message::error(412, "PreconditionFailed")
        }
        ("PUT", key, "") => {
            objects.insert(key.to_owned(), body);
            Message::response(200, "")
        }
        ("GET" | "HEAD", key, "") => match objects.get(key) {
            Some(object) => read(object, header("range"), method == "GET"),
            None => Message::error(404, "NoSuchKey"),
        },
        ("GET", "", _) if query.contains("list-type=2") => list(objects, query),
        ("POST", "", "delete") => {
            let mut deleted = String::new();
            for rest in String::from_utf8(body).unwrap().split("<Key>").skip(1) {
                let key = rest.split_once('<').unwrap().0;
                objects.remove(relative(key));
                deleted += &format!("<Deleted><Key>{key}</Key></Deleted>");
            }
            Message::response(200, &format!("<DeleteResult>{deleted}</DeleteResult>"))
        }
        _ => Message::error(501, "NotImplemented"),
    }
}

/// The part of a path or key that follows the prefix.
fn relative(path: &str) -> &str {
    path.split_once(&format!("{PREFIX}/")).map_or("", |(_, key)| key)
}

fn read(object: &[u8], range: Option<&str>, has_body: bool) -> Message {
    let len = object.len();
    let (status, start, end) = match range.map(|range| range.trim_start_matches("bytes=").split_once('-').unwrap()) {
        None => (200, 0, len),
        Some(("", count)) => (206, len.saturating_sub(count.parse().unwrap()), len),
        Some((first, last)) => (206, first.parse().unwrap(), len.min(last.parse::<usize>().unwrap() + 1)),
    };
    if range.is_some() && start >= end {
        return Message::error(416, "InvalidRange");
    }
    let last = end.saturating_sub(1);
    let count = end - start;
    let head = format!(
        "HTTP/1.1 {status} -\r\nConnection: close\r\nContent-Length: {count}\r\n\
         Content-Range: bytes {start}-{last}/{len}\r\n\r\n"
    );
    Message { head, body: if has_body { object[start..end].to_vec() } else { Vec::new() } }
}

fn list(objects: &Objects, query: &str) -> Message {
    let value = |name: &str| query.split('&').find_map(|pair| pair.strip_prefix(name)).map_or("", relative);
    let prefix = value("prefix=");
    let after = value("start-after=");
    let mut page = String::new();
    for (key, object) in objects.iter().filter(|(key, _)| key.starts_with(prefix) && key.as_str() > after) {
        let size = object.len();
        let time = "<LastModified>2027-01-01T00:00:00Z</LastModified>";
        page += &format!("<Contents><Key>{PREFIX}/{key}</Key><Size>{size}</Size>{time}</Contents>");
    }
    Message::response(200, &format!("<ListBucketResult>{page}</ListBucketResult>"))
}
