// SPDX-License-Identifier: Apache-2.0
//! The actions that start and stop the trace of a queue or a connection.

use super::row::{ACTION, Action, Control, Field};
use ops::text::moment::read_duration_ms;
use serde_json::json;

const START: Action = Action {
    title: ("Start trace", "开始记录"),
    effect: (
        "Records each publish, delivery and settlement with its message id, but without its body.",
        "记录每次发布、投递和确认及其消息 ID，不记录消息内容。",
    ),
    fields: &[Field::new("duration", ("Duration", "时长"), Control::Choice(&["10m", "1m", "30m", "1h"]))],
    operation: "start_trace",
    names: &[],
    body: |it| match read_duration_ms(it.get("duration")) {
        Ok(duration_ms) => Ok(json!({ "duration_ms": duration_ms })),
        Err(_) => Err(it.fault("duration", ("Choose a duration.", "请选择时长。"))),
    },
    ..ACTION
};

const STOP: Action = Action {
    title: ("Stop trace", "停止记录"),
    effect: ("Ends the trace. The recorded steps stay.", "停止记录，已有的轨迹会保留。"),
    operation: "stop_trace",
    names: &[],
    ..ACTION
};

pub static ACTIONS: &[Action] = &[
    Action {
        id: "start-queue-trace",
        parameters: &["queue"],
        command: |it| it.line("trace start --queue={queue} --for={duration} --namespace={ns}"),
        then: "trace?queue",
        ..START
    },
    Action {
        id: "start-connection-trace",
        parameters: &["connection"],
        is_global: true,
        command: |it| it.line("trace start --connection={connection} --for={duration}"),
        then: "trace?connection",
        ..START
    },
    Action {
        id: "stop-queue-trace",
        parameters: &["queue"],
        command: |it| it.line("trace stop --queue={queue} --namespace={ns}"),
        then: "trace?queue",
        ..STOP
    },
    Action {
        id: "stop-connection-trace",
        parameters: &["connection"],
        is_global: true,
        command: |it| it.line("trace stop --connection={connection}"),
        then: "trace?connection",
        ..STOP
    },
];
