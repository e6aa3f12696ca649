// SPDX-License-Identifier: Apache-2.0
//! The reader against ambiguous, endless and split requests.

use super::*;
use crate::message::{Request, Response};
use bytes::BytesMut;
use proptest::prelude::*;

const BODY_BYTES_MAX: usize = 100_000;
const POST: &str = "POST / HTTP/1.1\r\nHost: h\r\n";

/// Feeds the bytes in chunks. Returns the requests, or the status of the first fault.
fn read(bytes: &[u8], chunk_bytes: usize) -> Result<Vec<(Request, ResponseMode)>, u16> {
    let mut reader = Reader::new(BODY_BYTES_MAX);
    let mut input = BytesMut::new();
    let mut requests = Vec::new();
    for chunk in bytes.chunks(chunk_bytes) {
        input.extend_from_slice(chunk);
        loop {
            match reader.read(&mut input).map_err(|fault| fault.refusal.kind.status_and_code().0)? {
                Step::Incomplete => break,
                Step::Continue => {}
                Step::Whole(request, mode) => requests.push((request, mode)),
            }
        }
    }
    Ok(requests)
}

#[test]
fn a_request_that_two_parsers_could_frame_differently_is_refused() {
    let chunked = |body: &str| format!("{POST}Transfer-Encoding: chunked\r\n\r\n{body}");
    for (request, status) in [
        (format!("{POST}Content-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n"), 400),
        (format!("{POST}Content-Length: 1\r\nContent-Length: 2\r\n\r\n"), 400),
        (format!("{POST}Content-Length: 1, 1\r\n\r\n"), 400),
        (format!("{POST}Content-Length: +1\r\n\r\n"), 400),
        (format!("{POST}Content-Length:\r\n\r\n"), 400),
        (format!("{POST}Content-Length : 1\r\n\r\n"), 400),
        (format!("{POST}Content-Length: 1\n\r\n"), 400),
        (format!("{POST}X: a\r\n Content-Length: 1\r\n\r\n"), 400),
        (format!("{POST}X: a\rContent-Length: 1\r\n\r\n"), 400),
        (format!("{POST}Host: other\r\n\r\n"), 400),
        (format!("{POST}Transfer-Encoding: gzip, chunked\r\n\r\n"), 501),
        (format!("{POST}Transfer-Encoding: chunked\r\nTransfer-Encoding: identity\r\n\r\n"), 400),
        ("POST / HTTP/1.0\r\nTransfer-Encoding: chunked\r\n\r\n".to_owned(), 400),
        ("GET / HTTP/1.1\r\n\r\n".to_owned(), 400),
        ("GET http://other/ HTTP/1.1\r\nHost: h\r\n\r\n".to_owned(), 400),
        ("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_owned(), 400),
        (chunked("1\nx\r\n"), 400),
        (chunked("1;a\rb\r\nx\r\n"), 400),
        (chunked("0x1\r\nx\r\n"), 400),
        (chunked(" 1\r\nx\r\n"), 400),
        (chunked("\r\n"), 400),
        (chunked("1\r\nxy\r\n"), 400),
        (chunked("0\r\nGET /a:b HTTP/1.1\r\n\r\n"), 400),
        (format!("{POST}Content-Length: 100001\r\n\r\n"), 413),
        (format!("{POST}Content-Length: 99999999999999999999999\r\n\r\n"), 413),
        (chunked("10000000000000001\r\n"), 413),
        (chunked(&format!("400\r\n{}\r\n", "x".repeat(1024)).repeat(100)), 413),
        (chunked(&format!("1;{}\r\nx\r\n", "e".repeat(1000)).repeat(100)), 413),
        (chunked(&format!("0\r\n{}", "a: b\r\n".repeat(20_000))), 413),
        (chunked(&"0".repeat(2000)), 400),
        (format!("POST / HTTP/1.1\r\nHost: {}\r\n\r\n", "h".repeat(262)), 400),
        (format!("{POST}X: {}", "x".repeat(HEAD_BYTES_MAX)), 431),
        (format!("{POST}{}", "X: x\r\n".repeat(200)), 431),
        ("\r\n".repeat(HEAD_BYTES_MAX), 431),
    ] {
        for chunk_bytes in [997, usize::MAX] {
            assert_eq!(read(request.as_bytes(), chunk_bytes), Err(status), "{request:.200?}");
        }
    }
}

#[test]
fn the_version_and_the_header_connection_decide_whether_the_connection_stays() {
    for (head, keeps_alive) in [
        ("GET http://h/a?b HTTP/1.1\r\nHost: h", true),
        ("GET /a?b HTTP/1.1\r\nHost: h\r\nConnection: TE, Close", false),
        ("GET /a?b HTTP/1.0", false),
        ("\r\nGET /a?b HTTP/1.0\r\nConnection: Keep-Alive", true),
    ] {
        let (request, mode) = read(format!("{head}\r\n\r\n").as_bytes(), 1).unwrap().remove(0);
        assert_eq!((&*request.path, &*request.query, mode.keeps_alive), ("/a", "b", keeps_alive), "{head}");
    }
}

#[test]
fn a_client_that_expects_continue_gets_it_once() {
    let mut input = BytesMut::from(format!("{POST}Expect: 100-continue\r\nContent-Length: 1\r\n\r\n").as_str());
    let mut reader = Reader::new(1);
    assert_eq!([(); 2].map(|()| reader.read(&mut input)), [Ok(Step::Continue), Ok(Step::Incomplete)]);
}

#[test]
fn a_response_to_head_has_a_length_but_no_body_and_no_value_ends_its_line() {
    let response = Response::new(200, "a\r\nb: c", "body");
    let mode = ResponseMode { omits_body: true, keeps_alive: true, is_http_1_0: false };
    let mut written = Vec::new();
    write_response(response, mode, 784_111_777_000, |chunk| written.extend(chunk));
    let expected = "HTTP/1.1 200 OK\r\ndate: Sun, 06 Nov 1994 08:49:37 GMT\r\ncontent-type: a  b: c\r\n\
                    x-content-type-options: nosniff\r\ncontent-length: 4\r\n\r\n";
    assert_eq!(String::from_utf8(written).unwrap(), expected);
}

#[test]
fn a_stream_has_chunks_unless_its_client_speaks_http_1_0() {
    for (is_http_1_0, end) in [
        (false, "close\r\ntransfer-encoding: chunked\r\n\r\na\r\ndata: 12\n\n\r\n0\r\n\r\n"),
        (true, "close\r\n\r\ndata: 12\n\n"),
    ] {
        let coding = Coding::of(ResponseMode { is_http_1_0, ..ResponseMode::default() });
        let head = write_stream_head(&Response::empty(200), coding, 0);
        let written = [head, coding.frame("data: 12\n\n".into()), coding.frame("".into())].concat();
        assert!(written.ends_with(end.as_bytes()), "{written:?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn pipelined_bodies_arrive_unchanged_however_the_bytes_are_split(
        bodies in prop::collection::vec((prop::collection::vec(any::<u8>(), 0..200), 0..40usize), 1..5),
        part_bytes in 1..300usize,
    ) {
        let mut bytes = Vec::new();
        for (body, chunk_bytes) in &bodies {
            if *chunk_bytes == 0 {
                bytes.extend([format!("{POST}Content-Length: {}\r\n\r\n", body.len()).as_bytes(), body].concat());
                continue;
            }
            bytes.extend(format!("{POST}Transfer-Encoding: Chunked\r\n\r\n").bytes());
            for chunk in body.chunks(*chunk_bytes) {
                bytes.extend([format!("{:X};a=b\r\n", chunk.len()).as_bytes(), chunk, b"\r\n"].concat());
            }
            bytes.extend(b"0\r\nAuthorization: dropped\r\n\r\n");
        }
        let requests = read(&bytes, part_bytes).unwrap();
        prop_assert!(requests.iter().map(|(request, _)| &request.body[..]).eq(bodies.iter().map(|(body, _)| body)));
        prop_assert!(requests.iter().all(|(request, _)| request.header("authorization").is_none()));
    }
}
