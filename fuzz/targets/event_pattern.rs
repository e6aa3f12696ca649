// SPDX-License-Identifier: Apache-2.0
//! Fuzzes the matcher and the transforms. Zero bytes separate a pattern, an event, a path and a template.
#![no_main]

use libfuzzer_sys::fuzz_target;
use service_events::event::Event;
use service_events::pattern::{Index, Pattern};
use service_events::transform::Transform;
use std::sync::Arc;

fuzz_target!(|data: &[u8]| {
    let text = String::from_utf8_lossy(data);
    let mut parts = text.split('\0');
    let [pattern, event, path, template] = [(); 4].map(|()| parts.next().unwrap_or_default());
    let event = Event::sample(event);
    if let Ok(pattern) = Pattern::parse(pattern) {
        let verdict = pattern.matches(&event);
        let mut matched = Vec::new();
        let _ = Index::new([Arc::new(pattern)].into_iter()).matching(&event, &mut matched);
        assert_eq!(verdict == Ok(true), matched == [0]);
    }
    let transforms = [Transform::path(path), Transform::template(&[("a".to_owned(), path.to_owned())], template)];
    for output in transforms.into_iter().flatten().filter_map(|transform| transform.apply(&event).ok()) {
        if output.content_type == "application/json" {
            serde_json::from_slice::<&serde_json::value::RawValue>(&output.body).expect("a transform yields JSON");
        }
    }
});
