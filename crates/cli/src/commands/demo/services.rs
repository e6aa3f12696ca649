// SPDX-License-Identifier: Apache-2.0
//! The shop's objects that the broker runs: events, a link, a SQL job, a quota and a trace.
//!
//! Invariant: nothing leaves the machine, and nothing grows without a limit. The webhook, the link and the table would
//! do so, and therefore stay paused.

use super::{BIG_ORDERS, COURIER, GITHUB, HEAD_OFFICE, NOTICES, ORDERS, PAYMENTS, SHIPMENTS, STOCKTAKING};
use crate::outcome::{CommandError, NOT_FOUND};
use crate::remote::api::Api;
use crate::terminal::output::plain;
use serde_json::{Value, json};

/// The client id of the shop's quota.
const KIOSK: &str = "demo-kiosk";

pub fn declare(api: &Api) -> Result<(), CommandError> {
    let send = |method, path: &str, body: Value| api.call(path, method, path, Some(&body)).map(drop);
    let notices = json!({ "topic": NOTICES });
    let pattern = json!({ "data": { "item": ["teapot"], "quantity": [3] } });
    let link = json!({
        "kind": "copy", "direction": "out", "addresses": ["head-office.invalid:7072"], "topics": [NOTICES],
        "remote_user": "demo", "remote_password": "demo", "paused": true,
    });
    let objects = [
        (format!("triggers/{BIG_ORDERS}"), json!({ "topic": ORDERS, "pattern": pattern, "targets": [notices] })),
        (format!("schedules/{STOCKTAKING}"), json!({ "expression": "rate(1 minute)", "target": notices })),
        (format!("inbound-webhooks/{GITHUB}"), json!({ "provider": "github", "topic": NOTICES })),
        (format!("webhooks/{COURIER}"), json!({ "url": "https://courier.invalid/orders" })),
        (format!("links/{HEAD_OFFICE}"), link),
    ];
    for (path, definition) in objects {
        if api.find::<Value>(&path, &path)?.is_none() {
            send("PUT", &path, definition)?;
        }
    }
    send("POST", &format!("webhooks/{COURIER}/pause"), json!({ "reason": "the shop has no real courier" }))?;
    send("POST", "quotas", json!({ "client_id": KIOSK, "limits": { "in_bytes_per_s": 100_000 } }))?;

    let table = format!("topics/{SHIPMENTS}/table");
    let add_table = || {
        if api.find::<Value>(&table, &table)?.is_none() {
            send("PUT", &table, json!({}))?;
        }
        send("POST", &format!("{table}/pause"), json!({}))
    };
    let trace = send("POST", &format!("traces?queue={PAYMENTS}"), json!({ "duration_ms": 3_600_000 }));
    // The broker's settings can rule out both, and the rest of the shop works without them.
    for (part, outcome) in [("table", add_table()), ("trace", trace)] {
        if let Err(error) = outcome {
            tell!("polylog: the shop has no {part}: {}", plain(&error.text));
        }
    }
    Ok(())
}

/// Removes the parts that have no name of their own.
pub fn remove(api: &Api) -> Result<(), CommandError> {
    for path in [format!("topics/{SHIPMENTS}/table"), format!("traces?queue={PAYMENTS}")] {
        match api.call(&path, "DELETE", &path, None) {
            Ok(_) | Err(CommandError { exit: NOT_FOUND, .. }) => {}
            Err(error) => return Err(error),
        }
    }
    let no_limit = json!({ "client_id": KIOSK, "limits": { "in_bytes_per_s": null } });
    api.call(KIOSK, "POST", "quotas", Some(&no_limit)).map(drop)
}
