// SPDX-License-Identifier: Apache-2.0
//! Fuzzes the framing of HTTP/1.1. The first byte is the size of the chunks in which the other bytes arrive.
//!
//! The requests must not depend on that size, because a proxy and the broker see the same bytes in other chunks.
#![no_main]

use bytes::BytesMut;
use head_http::Request;
use head_http::http1::{HEAD_BYTES_MAX, Reader, ResponseMode, Step};
use libfuzzer_sys::fuzz_target;

const BODY_BYTES_MAX: usize = 1024;

/// Returns the whole requests, and whether a fault follows them.
fn read(bytes: &[u8], chunk_bytes: usize) -> (Vec<(Request, ResponseMode)>, bool) {
    let mut reader = Reader::new(BODY_BYTES_MAX);
    let mut input = BytesMut::new();
    let mut requests = Vec::new();
    for chunk in bytes.chunks(chunk_bytes) {
        input.extend_from_slice(chunk);
        loop {
            match reader.read(&mut input) {
                Ok(Step::Incomplete) => break,
                Ok(Step::Continue) => {}
                Ok(Step::Whole(request, mode)) => requests.push((request, mode)),
                Err(_) => return (requests, true),
            }
        }
        assert!(input.len() < HEAD_BYTES_MAX && reader.taken_bytes() < 4 * HEAD_BYTES_MAX);
    }
    (requests, false)
}

fuzz_target!(|data: &[u8]| {
    let Some((chunk_bytes, bytes)) = data.split_first() else { return };
    let whole = read(bytes, usize::MAX);
    assert_eq!(read(bytes, usize::from(*chunk_bytes) + 1), whole);
    for (request, _) in whole.0 {
        assert!(request.body.len() <= BODY_BYTES_MAX && request.path.starts_with('/'));
        assert!(request.headers.iter().all(|(_, value)| !value.contains(['\r', '\n', '\0'])));
        request.parameter("key");
    }
});
