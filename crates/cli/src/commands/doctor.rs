// SPDX-License-Identifier: Apache-2.0
//! `polylog doctor`: prints the conditions of the health, and the advisor's findings with their commands.
//!
//! JSON: the answer of `/v1/advice`, `{health, findings, omitted, unchecked}`. With `--all-contexts`,
//! `{"contexts": [{context, advice, error}]}`.

use super::flags::InNamespaces;
use crate::outcome::{CommandError, FAILED};
use crate::remote::api::{Api, parse};
use crate::remote::contexts::{self, Contexts};
use crate::terminal::output::{Output, details, plain};
use clap::Args;
use ops::advisor::{Advice, Finding, Gap, Severity, word};
use ops::alerts::{AlertSeverity, HealthWord};
use ops::text::counted;
use ops::text::moment::read_duration_ms;
use ops::text::shell::quoted;
use serde_json::json;

#[derive(Args, Debug)]
pub struct Doctor {
    /// Count an object as unused after this time, from 5s to 7d
    #[arg(long, value_name = "TIME", default_value = "7d", value_parser = read_duration_ms)]
    unused_for: i64,
    /// Check the cluster of every context, each with the context's own token
    #[arg(long)]
    all_contexts: bool,
    #[command(flatten)]
    place: InNamespaces,
}

impl Doctor {
    pub fn run(&self) -> Result<(), CommandError> {
        if self.all_contexts {
            return self.run_everywhere();
        }
        let advice = self.ask(&self.place.api)?;
        Output::new(self.place.api.json).document_or_texts(&advice, texts(&advice, contexts::chosen()).into_iter())?;
        if is_serious(&advice) { Err(CommandError::new(FAILED, "")) } else { Ok(()) }
    }

    /// A cluster without an answer stops no other check. A serious finding decides the exit code before any error.
    fn run_everywhere(&self) -> Result<(), CommandError> {
        let Contexts { contexts, .. } = Contexts::load()?;
        if contexts.is_empty() {
            return Err(CommandError::usage("there is no context; add one with `polylog context add`"));
        }
        let mut rows = Vec::new();
        let mut paragraphs = Vec::new();
        let mut exits = Vec::new();
        for (name, context) in contexts {
            let advice = self.ask(&self.place.api.of_context(context));
            paragraphs.push(format!("== context {} ==\n", plain(&name)));
            match &advice {
                Ok(advice) => {
                    paragraphs.extend(texts(advice, Some(&name)));
                    if is_serious(advice) {
                        exits.insert(0, FAILED);
                    }
                }
                Err(error) => {
                    paragraphs.push(format!("Not checked: {}\n", plain(error.text.lines().next().unwrap_or_default())));
                    exits.push(error.exit);
                }
            }
            let error = advice.as_ref().err().map(|error| &error.text);
            rows.push(json!({ "context": name, "advice": advice.as_ref().ok(), "error": error }));
        }
        Output::new(self.place.api.json).document_or_texts(&json!({ "contexts": rows }), paragraphs.into_iter())?;
        exits.first().map_or(Ok(()), |exit| Err(CommandError::new(*exit, "")))
    }

    fn ask(&self, api: &Api) -> Result<Advice, CommandError> {
        let path = format!("advice?unused_ms={}&{}", self.unused_for, self.place.parameter());
        parse(api.call("advice", "GET", &path, None)?)
    }
}

fn is_serious(advice: &Advice) -> bool {
    advice.health.state == HealthWord::Critical
        || advice.findings.iter().any(|finding| finding.severity == Severity::Serious)
}

/// One paragraph for each finding, and the summary last, where a terminal leaves the reader.
fn texts(advice: &Advice, context: Option<&str>) -> Vec<String> {
    let as_finding = |severity| if severity == AlertSeverity::Critical { Severity::Serious } else { Severity::Warning };
    let reasons: Vec<_> = advice.health.reasons().into_iter().map(|(it, line)| (as_finding(it), line)).collect();
    let severities = reasons.iter().map(|it| it.0).chain(advice.findings.iter().map(|finding| finding.severity));
    let count = |severity| severities.clone().filter(|other| *other == severity).count() as u64;
    let warnings = counted(count(Severity::Warning), "warning");
    let notices = counted(count(Severity::Notice), "notice");
    let mut summary = match advice.findings.is_empty() && reasons.is_empty() {
        true => "No findings.\n".to_owned(),
        false => format!("{} serious, {warnings}, {notices}.\n", count(Severity::Serious)),
    };
    summary.extend(advice.omitted.iter().map(|(code, count)| format!("Not shown: {count} more of {}.\n", plain(code))));
    for alike in advice.unchecked.chunk_by(|one, other| one.gap == other.gap) {
        let why = match alike[0].gap {
            Gap::Unavailable => "A shard or a node did not answer",
            Gap::History => "Too little history",
            Gap::Bound => "Too many objects to check them all",
            Gap::Right => "Your user may not check",
        };
        summary += &format!("{why}: {}.\n", alike.iter().map(|it| word(&it.code)).collect::<Vec<_>>().join(", "));
    }
    let conditions = reasons.iter().enumerate().map(|(at, (severity, line))| {
        // The reasons begin with the conditions.
        let remedy =
            advice.health.conditions.get(at).map_or(ops::docs::HEALTH, |it| ops::docs::Link::remedy(it.series));
        format!("{} {}\n  remedy    {}\n", word(severity), plain(line), crate::docs::address(&remedy))
    });
    conditions.chain(advice.findings.iter().map(|finding| paragraph(finding, context))).chain([summary]).collect()
}

fn paragraph(finding: &Finding, context: Option<&str>) -> String {
    let Finding { code, severity, object, evidence, remedy, change, command, .. } = finding;
    let namespace = object.namespace.as_ref().filter(|name| *name != "/");
    let labels = [("topic", object.topic.as_ref()), ("user", object.user.as_ref()), ("namespace", namespace)];
    let labels: String = labels.iter().filter_map(|(label, name)| Some(format!(", {label} {}", (*name)?))).collect();
    let protocol = object.protocol.as_ref().map(|name| format!("{name} ")).unwrap_or_default();
    let title = format!("{} {}: {protocol}{} {}{labels}", word(severity), word(code), word(&object.kind), object.name);
    // A copied command must reach the cluster of its finding. Only `serve` runs on the broker's own machine.
    let context = context.filter(|_| !command.starts_with("polylog serve"));
    let prefix = context.map(|name| format!("POLYLOG_CONTEXT={} ", quoted(name))).unwrap_or_default();
    let lines = [
        ("  evidence", evidence.clone()),
        ("  remedy", remedy.clone()),
        ("  change", change.clone().unwrap_or_default()),
        ("  command", prefix + command),
    ];
    format!("{}\n{}", plain(&title), details(lines))
}
