// SPDX-License-Identifier: Apache-2.0
//! Fuzzes the frames between two sites. An accepted frame must survive encoding and decoding.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    service_links::check_frames(data);
    // A correct length lets the fuzzer reach the frame's body at once.
    service_links::check_frames(&[&(data.len() as u32).to_be_bytes(), data].concat());
});
