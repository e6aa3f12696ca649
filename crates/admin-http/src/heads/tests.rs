// SPDX-License-Identifier: Apache-2.0
//! Keeps `docs/user/metrics.md` and the Grafana dashboard in step with the metrics of the node and of all heads.

use super::{amqp, kafka, mqtt, rocketmq};
use crate::exporter::{Counted, Exporter, Scrape};
use contract::Head;
use contract::settings::{Declaration, Value, Values};
use kernel::shard::ShardStats;
use ops::Metrics;
use ops::metrics::bucket::{BucketMetrics, Prices};
use ops::metrics::objects::{self, Objects};
use ops::metrics::{DiskLevels, Levels};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

const BEGIN: &str = "<!-- figures: made by the tests of admin-http -->\n";
const END: &str = "<!-- end of figures -->";

/// A page on which every family has a sample.
fn full() -> String {
    let metrics = Arc::new(Metrics::default());
    metrics.bucket.set(Arc::new(BucketMetrics::new(String::new(), Prices::default(), Instant::now()))).unwrap();
    metrics.log_stores.requests.set(metrics.bucket.get().into_iter().cloned().collect()).unwrap();
    let store =
        serde_json::json!({"url": "", "state": "well", "shard_count": 0, "failures": 0, "monthly_request_cents": 0});
    metrics.log_stores.seen.lock().stores.push(serde_json::from_value(store).unwrap());
    metrics.protocol("kafka").count(contract::Served { api: "Produce", error_code: 0, count: 1, took_us: 900 });
    let member = serde_json::json!({"address": "a", "is_local": true, "role": "leader", "reachable": true,
        "in_sync": true, "lag_entries": 0, "lag_ms": 0, "missing_bytes": 0, "unavailable_bytes": 0, "damaged_files": 0,
        "disk_bytes": 1, "disk_free_bytes": 1});
    let members = vec![serde_json::from_value(member).unwrap()];
    let levels = Levels {
        peers: ops::peers::Peers { peers: vec!["a".to_owned()], members, ..Default::default() },
        alerts: ops::alerts::AlertLevels::example(),
        forward: Some(Default::default()),
        shards: [(0, ShardStats::default())].into(),
        refusals: vec![("login".to_owned(), 1)],
        stored: [("/".to_owned(), (0, 1))].into(),
        resident_bytes: Some(1),
        backup_age_s: Some(1),
        disk: Some(DiskLevels::default()),
        ..Levels::default()
    };
    let counted = Counted { stats: Objects::example("kafka").into(), age: Default::default() };
    let objects = Some(&counted);
    let scrape =
        Scrape { metrics: &metrics, levels: &levels, host: None, series_max: 1, objects, is_per_object: false };
    let pages = [
        objects::text(Some((&counted.stats, 0))),
        kafka::exporter_names::text(&scrape),
        metrics.text(levels.clone()),
        kafka::metrics::tests::example(),
        crate::sql_jobs::tests::example(),
        crate::events::tests::example(),
        crate::links::tests::example(),
        amqp::metrics::text(&scrape),
        mqtt::totals::text(Arc::new(vec![("/".into(), Default::default())])),
        rocketmq::census::text(Some(&rocketmq::census::tests::census(1))),
    ];
    pages.map(Result::unwrap).concat()
}

/// A parsed metric family.
#[derive(Debug, Default)]
struct Family {
    kind: String,
    labels: BTreeSet<String>,
    help: String,
    has_samples: bool,
}

/// Parses a page into its families, by name.
fn families(text: &str) -> BTreeMap<String, Family> {
    let mut families: BTreeMap<String, Family> = BTreeMap::new();
    let mut kinds = BTreeMap::new();
    for line in text.lines() {
        if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' ')) {
            kinds.insert(name.to_owned(), kind.to_owned());
        } else if let Some((name, help)) = line.strip_prefix("# HELP ").and_then(|rest| rest.split_once(' ')) {
            families.entry(name.to_owned()).or_default().help = help.to_owned();
        } else if !line.starts_with('#') {
            let (series, _) = line.rsplit_once(' ').unwrap();
            let (name, labels) = series.split_once('{').unwrap_or((series, ""));
            let family = families
                .iter_mut()
                .filter(|(family, _)| name.starts_with(family.as_str()))
                .max_by_key(|(family, _)| family.len())
                .unwrap_or_else(|| panic!("{name} has no HELP"));
            family.1.has_samples = true;
            for label in labels.split("=\"").filter_map(|part| part.rsplit(['{', ',', '"']).next()) {
                if !label.is_empty() && label != "}" && label != "le" {
                    family.1.labels.insert(label.to_owned());
                }
            }
        }
    }
    for (name, kind) in kinds {
        families.get_mut(&name).unwrap_or_else(|| panic!("{name} has no HELP")).kind = kind;
    }
    families
}

/// A family's name with the suffix that its samples carry.
fn sample_name(name: &str, kind: &str) -> String {
    if kind == "counter" && !name.ends_with("_total") { format!("{name}_total") } else { name.to_owned() }
}

fn repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path)
}

/// `UPDATE_EXPECT=1 cargo test -p admin-http` regenerates the table.
#[test]
fn every_stat_is_documented() {
    let mut table = String::from("| name | kind | labels | meaning |\n|---|---|---|---|\n");
    for (name, told) in families(&full()) {
        assert!(told.has_samples, "the test's page has no sample of {name}");
        assert!(!told.help.is_empty() && !told.kind.is_empty(), "{name}: {told:?}");
        let labels: Vec<String> = told.labels.iter().map(|label| format!("`{label}`")).collect();
        let name = sample_name(&name, &told.kind);
        let help = told.help.trim_end_matches('.');
        table.push_str(&format!("| `{name}` | {} | {} | {help} |\n", told.kind, labels.join(", ")));
    }
    let file = repository("docs/user/metrics.md");
    let page = std::fs::read_to_string(&file).unwrap();
    let (before, rest) = page.split_once(BEGIN).expect("the page says where the table begins");
    let (found, after) = rest.split_once(END).expect("the page says where the table ends");
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        std::fs::write(&file, format!("{before}{BEGIN}{table}{END}{after}")).unwrap();
    } else {
        assert!(
            found == table,
            "docs/user/metrics.md is not up to date; if that is meant, run with UPDATE_EXPECT=1:\n{table}"
        );
    }
}

/// The PromQL functions and keywords that the dashboard may use.
const WORDS: [&str; 10] =
    ["bottomk", "by", "histogram_quantile", "label_values", "max", "min", "rate", "sum", "time", "topk"];
/// Labels added by the scraper or by histograms.
const SCRAPED: [&str; 3] = ["instance", "job", "le"];

/// The identifiers in an expression, outside quotes and brackets.
fn names_in(expression: &str) -> Vec<String> {
    let mut names = Vec::new();
    let mut name = String::new();
    let mut quoted = false;
    let mut in_brackets = false;
    for letter in expression.chars().chain([' ']) {
        match letter {
            '"' => quoted = !quoted,
            '[' => in_brackets = true,
            ']' => in_brackets = false,
            _ => {}
        }
        if (letter.is_ascii_alphanumeric() || letter == '_') && !quoted && !in_brackets {
            name.push(letter);
            continue;
        }
        let done = std::mem::take(&mut name);
        if done.starts_with(|first: char| first.is_ascii_alphabetic()) {
            names.push(done);
        }
    }
    names
}

/// Recursively collects the string values of `keys`.
fn texts<'a>(value: &'a serde_json::Value, keys: &[&str], found: &mut Vec<&'a str>) {
    match value {
        serde_json::Value::Object(fields) => {
            for (key, value) in fields {
                match value {
                    serde_json::Value::String(text) if keys.contains(&key.as_str()) => found.push(text),
                    value => texts(value, keys, found),
                }
            }
        }
        serde_json::Value::Array(values) => values.iter().for_each(|value| texts(value, keys, found)),
        _ => {}
    }
}

fn dashboard() -> serde_json::Value {
    serde_json::from_str(&std::fs::read_to_string(repository("deploy/grafana/polylog.json")).unwrap()).unwrap()
}

#[test]
fn the_dashboard_queries_exactly_the_exported_metrics() {
    let page = full();
    let lines = page.lines().filter(|line| !line.starts_with('#'));
    let series: BTreeSet<&str> = lines.filter_map(|line| line.split(['{', ' ']).next()).collect();
    let mut known: BTreeSet<String> = series.iter().map(|name| (*name).to_owned()).collect();
    for family in families(&page).into_values() {
        known.extend(family.labels);
    }
    known.extend(WORDS.iter().chain(&SCRAPED).map(|word| (*word).to_owned()));

    let dashboard = dashboard();
    let mut expressions = Vec::new();
    texts(&dashboard["panels"], &["expr"], &mut expressions);
    assert!(expressions.len() > 50, "{}", expressions.len());
    texts(&dashboard["templating"], &["definition"], &mut expressions);
    let mut used = BTreeSet::new();
    for expression in &expressions {
        let names = names_in(expression);
        assert!(names.iter().any(|name| series.contains(name.as_str())), "no figure in {expression}");
        for name in names {
            assert!(known.contains(&name), "{name} in {expression} is no figure, label or word that is known");
            used.insert(name);
        }
    }
    // Every exported metric must appear on a panel.
    for name in families(&page).into_keys().filter(|name| name.starts_with("polylog_")) {
        let is_used = used.iter().any(|used| used.starts_with(name.as_str()));
        assert!(is_used || name == "polylog_scrapes_total" || name == "polylog_tail_batches", "{name} is on no panel");
    }
}

#[test]
fn the_rules_for_prometheus_are_the_built_in_rules_and_query_exported_metrics() {
    let page = full();
    let file = std::fs::read_to_string(repository("deploy/prometheus/alerts.yaml")).unwrap();
    let mut known: BTreeSet<String> =
        ["and", "deriv", "offset", "or"].iter().chain(&WORDS).map(|it| (*it).into()).collect();
    known.extend(page.lines().filter_map(|line| line.split(['{', ' ']).next()).map(str::to_owned));
    known.extend(families(&page).into_values().flat_map(|family| family.labels).chain(SCRAPED.map(str::to_owned)));
    let shipped: Vec<_> = file.split("- alert: ").skip(1).collect();
    let built_in = ops::alerts::built_in_rules();
    assert_eq!(shipped.len(), built_in.len());
    for (text, rule) in shipped.into_iter().zip(built_in) {
        let field = |name: &str| text.lines().find_map(|line| line.trim().strip_prefix(name)).unwrap_or_default();
        let expression = field("expr: ");
        assert_eq!(field("labels: "), format!("{{ rule: {}, severity: {} }}", rule.name, rule.severity.as_str()));
        assert_eq!(field("for: "), format!("{}s", rule.duration_ms / 1000), "{}", rule.name);
        let remedy = ops::docs::Link::remedy(rule.series).path();
        assert_eq!(field("runbook_url: "), format!("\"{{{{ $externalLabels.polylog_url }}}}{remedy}\""));
        let limit = format!(" {} {}", if rule.below { '<' } else { '>' }, rule.threshold);
        assert!(expression.split(" and ").next().unwrap().ends_with(&limit), "{expression} lacks{limit}");
        assert_eq!(expression.contains(" and "), rule.growing, "{expression}");
        assert!(expression.contains("polylog_") && names_in(expression).iter().all(|it| known.contains(it)), "{text}");
    }
}

#[test]
fn panels_have_unique_ids_and_do_not_overlap() {
    let dashboard = dashboard();
    let mut numbers = BTreeSet::new();
    let mut cells = BTreeSet::new();
    for panel in dashboard["panels"].as_array().unwrap() {
        assert!(numbers.insert(panel["id"].as_u64().unwrap()), "{}", panel["title"]);
        let place = |side: &str| panel["gridPos"][side].as_u64().unwrap();
        assert!(place("x") + place("w") <= 24, "{}", panel["title"]);
        for x in place("x")..place("x") + place("w") {
            for y in place("y")..place("y") + place("h") {
                assert!(cells.insert((x, y)), "{} lies on another panel", panel["title"]);
            }
        }
    }
}

fn default(setting: &Declaration) -> (&'static str, Value) {
    (setting.name, setting.kind.read(setting.default).unwrap())
}

#[tokio::test]
async fn families_do_not_depend_on_what_has_happened() {
    let metrics = Arc::new(Metrics::default());
    let levels = Levels::default();
    let mut fresh = metrics.text(levels.clone()).unwrap();
    let scrape =
        Scrape { metrics: &metrics, levels: &levels, host: None, series_max: 1, objects: None, is_per_object: false };
    fresh += &objects::text(None).unwrap();
    let values = Values(head_rocketmq::RocketMq::PROTOCOL.settings.iter().map(default).collect());
    for exporter in [kafka::PLUG, amqp::PLUG, mqtt::PLUG, rocketmq::PLUG].iter().filter_map(|plug| plug.exporter) {
        fresh += &exporter(&values).text(&scrape).await.unwrap();
    }
    fresh += &crate::sql_jobs::JobExporter::default().text(&scrape).await.unwrap();
    fresh += &crate::events::EventExporter::default().text(&scrape).await.unwrap();
    fresh += &crate::links::LinkExporter::default().text(&scrape).await.unwrap();
    let fresh: Vec<String> = families(&fresh).into_keys().collect();
    assert_eq!(fresh, families(&full()).into_keys().collect::<Vec<_>>());
}
