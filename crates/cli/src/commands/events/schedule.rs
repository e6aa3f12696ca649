// SPDX-License-Identifier: Apache-2.0
//! `polylog schedule`: creates and controls schedules.

use super::{Delete, Named, OPERATOR, Pause, SetOwner, state_text, unless_zero};
use crate::commands::flags::InNamespace;
use crate::outcome::CommandError;
use crate::remote::api::{Api, Shown, parse};
use crate::terminal::output::{Column, Output, age, details};
use clap::{Args, Subcommand};
use ops::admin::events::Kind;
use ops::admin::events::schedules::Schedule;
use ops::admin::events::shapes::TriggerTarget;
use ops::text::moment::{read_duration_ms, write_rfc3339};
use serde_json::{Value, json};

const KIND: Kind = Kind::Schedule;
const COLUMNS: &[Shown] = &[
    (Column::Text("NAME"), "name"),
    (Column::Text("STATE"), "state"),
    (Column::Text("EXPRESSION"), "expression"),
    (Column::Text("NEXT"), "next"),
    (Column::Number("FIRED"), "fired"),
    (Column::Number("SKIPPED"), "skipped"),
    (Column::Text("TARGET"), "target"),
];

#[derive(Subcommand, Debug)]
pub enum ScheduleCommand {
    /// Create a schedule, or change the given parts of a schedule
    Create(Box<Create>),
    /// List the schedules with their next firings
    List(InNamespace),
    /// Show a schedule's settings and figures
    Show(Named),
    /// Stop firing; the firings of the pause are skipped
    Pause(Pause),
    /// Continue with the next firing
    Resume(Named),
    /// Choose the user with whose rights a schedule acts
    SetOwner(SetOwner),
    /// Delete a schedule
    Delete(Delete),
}

#[derive(Args, Debug)]
pub struct Create {
    /// '30 2 * * *', 'rate(5 minutes)', 'at(2027-01-31T09:00:00)', or EventBridge's 'cron(…)'
    #[arg(long, value_name = "TEXT")]
    expression: Option<String>,
    /// A name such as Europe/Berlin [default: UTC]
    #[arg(long, value_name = "NAME")]
    time_zone: Option<String>,
    /// topic:NAME, queue:NAME, exchange:NAME[:KEY] or webhook:NAME
    #[arg(long = "to", value_name = "TARGET")]
    target: Option<TriggerTarget>,
    /// The data of each event [default: {}]
    #[arg(long, value_name = "TEXT")]
    payload: Option<String>,
    /// A firing that is later than this is skipped [default: 24h]
    #[arg(long = "max-age", value_name = "TIME", value_parser = read_duration_ms)]
    age_ms_max: Option<i64>,
    #[command(flatten)]
    it: Named,
}

impl ScheduleCommand {
    pub fn run(&self) -> Result<(), CommandError> {
        match self {
            ScheduleCommand::Create(create) => {
                let Create { expression, time_zone, target, payload, age_ms_max, it } = &**create;
                let body = json!({
                    "expression": expression, "time_zone": time_zone, "target": target, "payload": payload,
                    "age_ms_max": age_ms_max,
                });
                let saved = it.call(KIND, "PUT", "", Some(body))?;
                let verb = if saved["created"] == true { "created" } else { "changed" };
                it.place.api.report(&saved, std::iter::once(format!("{verb}: {}", it.name)))
            }
            ScheduleCommand::List(place) => {
                let all: Vec<Schedule> = place.api.rows("schedules", &place.parameter())?;
                place.api.print(&json!({ "schedules": all }), &Vec::from_iter(all.iter().map(row)), COLUMNS)
            }
            ScheduleCommand::Show(it) => show(&it.place.api, &parse(it.call(KIND, "GET", "", None)?)?),
            ScheduleCommand::Pause(pause) => pause.run(KIND),
            ScheduleCommand::Resume(it) => it.resume(KIND),
            ScheduleCommand::SetOwner(change) => change.run(KIND),
            ScheduleCommand::Delete(delete) => delete.run(KIND),
        }
    }
}

fn time(at_ms: Option<u64>) -> String {
    at_ms.and_then(|at_ms| write_rfc3339(at_ms as i64)).unwrap_or_default()
}

fn row(schedule: &Schedule) -> Value {
    let mut row = json!(schedule);
    row["next"] = time(schedule.next_at_ms).into();
    row["target"] = schedule.target.to_string().into();
    row
}

fn show(api: &Api, schedule: &Schedule) -> Result<(), CommandError> {
    let lines = [
        ("schedule", schedule.name.clone()),
        ("state", state_text(schedule.state, schedule.reason.as_deref())),
        ("expression", schedule.expression.clone()),
        ("time zone", schedule.time_zone.clone()),
        ("target", schedule.target.to_string()),
        ("payload", schedule.payload.clone()),
        ("skips after", age(schedule.age_ms_max)),
        ("owner", schedule.owner.as_deref().unwrap_or(OPERATOR).to_owned()),
        ("next firing", time(schedule.next_at_ms)),
        ("fired", schedule.fired.to_string()),
        ("last firing", time(schedule.fired_at_ms)),
        ("skipped", unless_zero(schedule.skipped)),
        ("last skipped", time(schedule.skipped_at_ms)),
    ];
    Output::new(api.json).document_or_texts(schedule, std::iter::once(details(lines)))
}
