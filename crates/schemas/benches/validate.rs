// SPDX-License-Identifier: Apache-2.0
//! Measures full validation of an order of about 1 KB in each format: `cargo bench -p schemas`.

use schemas::{Format, Payload, Schema};
use serde_json::json;
use std::hint::black_box;
use std::time::Instant;

const AVRO: &str = r#"{"type":"record","name":"Order","fields":[{"name":"id","type":"long"},
    {"name":"lines","type":{"type":"array","items":{"type":"record","name":"Line","fields":[
    {"name":"article","type":"string"},{"name":"count","type":["null","int"]},{"name":"price","type":"double"}]}}}]}"#;
const PROTOBUF: &str = r#"syntax = "proto3"; message Order { int64 id = 1; repeated Line lines = 2; }
    message Line { string article = 1; int32 count = 2; double price = 3; }"#;
const JSON: &str = r#"{"type":"object","required":["id"],"properties":{"id":{"type":"integer"},
    "lines":{"type":"array","items":{"type":"object","required":["article","price"],"additionalProperties":false,
    "properties":{"article":{"type":"string","maxLength":64},"count":{"type":["null","integer"],"minimum":1},
    "price":{"type":"number"}}}}}}"#;
const ARTICLE: &str = "green tea, 250 grams";
const ROUNDS: usize = 50_000;

fn main() {
    let price = 12.5_f64.to_le_bytes();
    let avro = [vec![14, 64], [&[40], ARTICLE.as_bytes(), &[2, 6], &price].concat().repeat(32), vec![0]].concat();
    let protobuf =
        [vec![8, 7], [&[18, 33, 10, 20], ARTICLE.as_bytes(), &[16, 3, 25], &price].concat().repeat(29)].concat();
    let json = json!({"id": 7, "lines": vec![json!({"article": ARTICLE, "count": 3, "price": 12.5}); 17]});
    let cases = [
        (Format::Avro, AVRO, avro),
        (Format::Protobuf, PROTOBUF, protobuf),
        (Format::Json, JSON, json.to_string().into()),
    ];
    for (format, text, body) in cases {
        let schema = Schema::parse(format, text, &[]).unwrap();
        // The fastest of several runs is the one that other processes disturbed least.
        let run = |_| {
            let start = Instant::now();
            (0..ROUNDS / 100).for_each(|_| schema.validate(Payload::Bare(black_box(&body))).unwrap());
            start.elapsed()
        };
        let seconds = (0..100).map(run).min().unwrap().as_secs_f64();
        let megabytes = (ROUNDS / 100 * body.len()) as f64 / 1e6;
        println!("{:8} {} bytes: {:.0} MB/s", format.name(), body.len(), megabytes / seconds);
    }
}
