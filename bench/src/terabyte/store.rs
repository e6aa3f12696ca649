// SPDX-License-Identifier: Apache-2.0
//! A stand-in for S3 that keeps its objects in memory, and invents the data areas of old segments.
//!
//! Owns: puts, ranged gets, listings in pages of 1,000 keys, and deletes. Must not know: what the broker stores.
//! The store checks no signature. Its threads end with their connections, and its listener ends with the process.

use super::invented::History;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::ops::{Bound, Range};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

pub const BUCKET: &str = "bench";
const PAGE_KEYS: usize = 1_000;

pub struct Object {
    /// The history that makes the bytes before `bytes`, and the segment's place in that history.
    pub invented: Option<(Arc<History>, u64)>,
    pub bytes: Vec<u8>,
}

#[derive(Clone)]
pub struct Store {
    pub address: SocketAddr,
    objects: Arc<Mutex<BTreeMap<String, Arc<Object>>>>,
}

#[derive(Default)]
struct Request {
    method: String,
    key: String,
    /// The parameters of the query, and the headers.
    fields: BTreeMap<String, String>,
    body: Vec<u8>,
}

/// The status line's end with further headers, and the body.
type Response = (String, Vec<u8>);

impl Object {
    fn invented_bytes(&self) -> u64 {
        self.invented.as_ref().map_or(0, |(history, _)| history.data_end())
    }

    pub fn length(&self) -> u64 {
        self.invented_bytes() + self.bytes.len() as u64
    }

    fn read(&self, range: Range<u64>) -> Vec<u8> {
        let mut out = Vec::with_capacity((range.end - range.start) as usize);
        if let Some((history, segment)) = &self.invented {
            history.read(*segment, range.clone(), &mut out);
        }
        let within = |position: u64| position.saturating_sub(self.invented_bytes()) as usize;
        out.extend_from_slice(&self.bytes[within(range.start)..within(range.end)]);
        out
    }
}

impl Store {
    pub fn start() -> io::Result<Store> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        // A start opens hundreds of connections at once.
        rustix::net::listen(&listener, 4_096)?;
        let store = Store { address: listener.local_addr()?, objects: Arc::default() };
        let shared = store.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let store = shared.clone();
                std::thread::spawn(move || store.serve(stream));
            }
        });
        Ok(store)
    }

    pub fn objects(&self) -> MutexGuard<'_, BTreeMap<String, Arc<Object>>> {
        self.objects.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn serve(&self, stream: TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let mut stream = BufReader::new(stream);
        loop {
            let request = read_request(&mut stream)?;
            let (status, body) = self.answer(&request);
            let constant = "etag: \"0\"\r\nlast-modified: Thu, 01 Jan 2026 00:00:00 GMT";
            let head = format!("HTTP/1.1 {status}\r\n{constant}\r\ncontent-length: {}\r\n\r\n", body.len());
            let body = if request.method == "HEAD" { &[] } else { &body[..] };
            stream.get_mut().write_all(&[head.as_bytes(), body].concat())?;
        }
    }

    fn answer(&self, request: &Request) -> Response {
        let has = |name: &str| request.fields.contains_key(name);
        match request.method.as_str() {
            "GET" if has("list-type") => self.list(request),
            "GET" | "HEAD" => {
                let found = self.objects().get(&request.key).cloned();
                found.map_or_else(|| refusal(404, "NoSuchKey"), |object| get(&object, request.fields.get("range")))
            }
            "PUT" => {
                let mut objects = self.objects();
                if has("if-none-match") && objects.contains_key(&request.key) {
                    return refusal(412, "PreconditionFailed");
                }
                objects.insert(request.key.clone(), Arc::new(Object { invented: None, bytes: request.body.clone() }));
                success(String::new())
            }
            "POST" if has("delete") => {
                let text = String::from_utf8_lossy(&request.body);
                let mut deleted = String::new();
                for (key, _) in text.split("<Key>").filter_map(|rest| rest.split_once("</Key>")) {
                    self.objects().remove(key);
                    deleted += &format!("<Deleted><Key>{key}</Key></Deleted>");
                }
                success(format!("<DeleteResult>{deleted}</DeleteResult>"))
            }
            _ => refusal(501, "NotImplemented"),
        }
    }

    fn list(&self, request: &Request) -> Response {
        let field = |name: &str| request.fields.get(name).map_or("", String::as_str);
        let prefix = field("prefix");
        let objects = self.objects();
        let after = prefix.max(field("start-after")).max(field("continuation-token"));
        let later = objects.range::<str, _>((Bound::Excluded(after), Bound::Unbounded));
        let mut page = "<ListBucketResult>".to_owned();
        for (index, (key, object)) in later.take_while(|(key, _)| key.starts_with(prefix)).take(PAGE_KEYS).enumerate() {
            let size = object.length();
            let time = "<LastModified>2026-01-01T00:00:00Z</LastModified>";
            write!(page, "<Contents><Key>{key}</Key><Size>{size}</Size>{time}</Contents>").expect("a string grows");
            if index + 1 == PAGE_KEYS {
                page += &format!("<NextContinuationToken>{key}</NextContinuationToken>");
            }
        }
        success(page + "</ListBucketResult>")
    }
}

fn get(object: &Object, range: Option<&String>) -> Response {
    let length = object.length();
    let Some((first, last)) = range.and_then(|range| range.strip_prefix("bytes=")?.split_once('-')) else {
        return ("200 OK".to_owned(), object.read(0..length));
    };
    let last: u64 = last.parse().unwrap_or(length);
    let range = first.parse().map_or(length.saturating_sub(last)..length, |first| first..length.min(last + 1));
    if range.is_empty() {
        return refusal(416, "InvalidRange");
    }
    (
        format!("206 Partial Content\r\ncontent-range: bytes {}-{}/{length}", range.start, range.end - 1),
        object.read(range),
    )
}

fn success(body: String) -> Response {
    ("200 OK".to_owned(), body.into())
}

fn refusal(status: u16, code: &str) -> Response {
    (format!("{status} {code}"), format!("<Error><Code>{code}</Code></Error>").into())
}

fn read_request(stream: &mut BufReader<TcpStream>) -> io::Result<Request> {
    let mut lines = stream.by_ref().lines();
    // The broker's keys need no other escape.
    let line = lines.next().ok_or(io::ErrorKind::UnexpectedEof)??.replace("%2F", "/");
    let mut words = line.split(' ');
    let (method, target) = words.next().zip(words.next()).ok_or(io::ErrorKind::InvalidData)?;
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let key = path.splitn(3, '/').nth(2).unwrap_or_default();
    let mut request = Request { method: method.to_owned(), key: key.to_owned(), ..Request::default() };
    let parameters = query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    request.fields.extend(parameters.map(|(name, value)| (name.to_owned(), value.to_owned())));
    for line in lines {
        let line = line?;
        let Some((name, value)) = line.split_once(": ") else { break };
        request.fields.insert(name.to_ascii_lowercase(), value.to_owned());
    }
    let bytes = request.fields.get("content-length").and_then(|bytes| bytes.parse().ok()).unwrap_or(0);
    stream.take(bytes).read_to_end(&mut request.body)?;
    Ok(request)
}
