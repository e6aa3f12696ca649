// SPDX-License-Identifier: Apache-2.0
//! Fuzzes the parser of SigV4 and both protocols of SQS.
//!
//! The input's lines are the path, the query, and headers as `name:value`. The body follows an empty line.
#![no_main]

use contract::login::Proof;
use head_http::message::Request;
use head_http::sigv4;
use head_http::sqs::wire::{self, SqsError};
use libfuzzer_sys::fuzz_target;
use model::Now;

/// The time of the seeds' signature.
const NOW: Now = Now { mono_us: 0, wall_ms: 1_769_860_800_000 };

fuzz_target!(|data: &[u8]| {
    let text = String::from_utf8_lossy(data);
    let [path, query, rest] = text.splitn(3, '\n').collect::<Vec<_>>()[..] else { return };
    let (head, body) = rest.split_once("\n\n").unwrap_or((rest, ""));
    let headers = head.lines().filter_map(|line| line.split_once(':'));
    let request = Request {
        method: "POST".into(),
        path: path.into(),
        query: query.into(),
        headers: headers.map(|(name, value)| (name.into(), value.into())).collect(),
        body: body.to_owned().into(),
    };
    sigv4::region(&request);
    match sigv4::proof(&request, NOW) {
        Ok(proof) => {
            assert!(matches!(proof, Proof::SigV4(_)));
            let altered = Request { body: format!("{body} ").into(), ..request.clone() };
            assert_ne!(sigv4::proof(&altered, NOW), Ok(proof));
        }
        Err(error) => drop(wire::encode_error(&request, &SqsError::from(&error), 0)),
    }
    if let Err(error) = wire::decode(&request) {
        assert!(wire::encode_error(&request, &error, 0).body.len() < 8192);
    }
});
