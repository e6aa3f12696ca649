// SPDX-License-Identifier: Apache-2.0
//! Firing alerts, and the rules, channels and silences that operators change.
//!
//! Owns: the shapes, the bounds, and the rights check of each alert. Must not know: how an alert fires or leaves.
//! Invariant: no answer, error or log line holds a channel's address or a secret that the caller gave.

use super::listing::{Computed, Key, Row, Selector};
use super::peer_requests::PeerRequest;
use super::{Admin, AdminError, Page, Query, Result, Right, Saved, registry};
use crate::alerts::store::{self, Channel, Deliveries, Stored};
use crate::alerts::{Alert, AlertRule, AlertSeries, AlertSeverity, AlertSilence, Assignment, ChannelKind, ObjectKind};
use crate::alerts::{Destination, State, deliver, test_notice};
use kernel::auth::documents::Documents;
use kernel::auth::registry::Change;
use kernel::auth::{Action, Kind, Resource};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service_events::signature;
use std::collections::{BTreeMap, BTreeSet};

const RULES_MAX: usize = 200;
const CHANNELS_MAX: usize = 16;
const SILENCES_MAX: usize = 200;
const NAME_BYTES_MAX: usize = 64;
const TEXT_BYTES_MAX: usize = 512;
const URL_BYTES_MAX: usize = 2_048;
const DURATION_MS_MAX: u64 = 30 * 86_400_000;

/// Creates or changes a rule. An absent field keeps its value.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AlertRuleChange {
    /// The watched figure. A new rule needs this field, and a built-in rule keeps its series.
    pub series: Option<AlertSeries>,
    /// The names of the watched objects. `*`, the default, stands for any text.
    pub pattern: Option<String>,
    /// Only this namespace. The empty text, the default, selects all namespaces.
    pub namespace: Option<String>,
    /// The limit, in the unit of the series. The default is 0.
    pub threshold: Option<f64>,
    /// Fires below the threshold instead of above.
    pub below: Option<bool>,
    /// Fires only if the value has also grown during the duration.
    pub growing: Option<bool>,
    /// The time for which the value must stay beyond the threshold, at most 30 days. The default is 0.
    pub duration_ms: Option<u64>,
    /// The default is `warning`.
    pub severity: Option<AlertSeverity>,
    /// The default is true.
    pub enabled: Option<bool>,
}

/// A receiver of notifications.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AlertChannel {
    /// The name.
    pub name: String,
    /// The format.
    pub kind: ChannelKind,
    /// The host of the address. No answer shows the rest.
    pub host: String,
    /// The channel gets alerts of at least this severity.
    pub severity_min: AlertSeverity,
    /// The requests carry a signature.
    pub signed: bool,
    /// The latest attempt has failed.
    pub failing: bool,
    /// The latest delivery that the answering node knows, in Unix milliseconds.
    pub last_success_ms: Option<u64>,
    /// The reason of the latest failure.
    pub last_error: Option<String>,
    /// The time of that failure, in Unix milliseconds.
    pub last_error_ms: Option<u64>,
}

/// Creates or replaces a channel.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewAlertChannel {
    /// The format.
    pub kind: ChannelKind,
    /// The `http` or `https` address.
    pub url: String,
    /// The signing secret of a bot, or `whsec_` and base64 for a webhook. A webhook without one gets a new secret.
    pub secret: Option<String>,
    /// The default is `warning`.
    pub severity_min: Option<AlertSeverity>,
}

/// The result of saving a channel.
#[derive(Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SavedAlertChannel {
    /// False if the channel existed before.
    pub created: bool,
    /// The secret that the broker made for a webhook. No later answer shows the secret.
    pub secret: Option<String>,
}

/// The outcome of a test notification.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AlertChannelTest {
    /// The receiver took the notification.
    pub delivered: bool,
    /// The reason of a failure.
    pub error: Option<String>,
}

/// Adds a silence.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewAlertSilence {
    /// The names of the rules. `*`, the default, stands for any text.
    pub rule: Option<String>,
    /// The names of the objects. `*`, the default, stands for any text.
    pub pattern: Option<String>,
    /// Only this namespace, instead of all.
    pub namespace: Option<String>,
    /// The time from now on, at most 30 days.
    pub duration_ms: u64,
    /// The reason.
    pub comment: Option<String>,
}

/// The alerts of a node's duties. Only that node knows their latest values.
#[derive(Serialize, Deserialize)]
pub(super) struct ReadAlerts;

pub(super) type Duties = Vec<(Assignment, Vec<State>)>;

impl PeerRequest for ReadAlerts {
    const NAME: &'static str = "alerts";
    type Answer = Duties;

    /// The asking node hides what the caller may not see, as it does with the stored alerts.
    async fn answer(&self, admin: &Admin) -> Result<Duties> {
        admin.require(Right::Manage)?;
        Ok(admin.host.outlet().board().lock().states())
    }
}

impl Row for Alert {
    const PLURAL: &'static str = "alerts";
    const ASKS_NODES: bool = true;
    const KEY: &'static [&'static str] = &["state", "severity", "id"];
    const COMPUTED: &'static [Computed<Self>] = &[
        ("status", |it| serde_json::json!([it.state, it.severity])),
        ("duration_ms", |it| it.resolved_ms.map(|ms| ms.saturating_sub(it.fired_ms)).into()),
    ];
}

impl Row for AlertRule {
    const PLURAL: &'static str = "alert_rules";
    const KEY: &'static [&'static str] = &["name"];
}

impl Row for AlertChannel {
    const PLURAL: &'static str = "alert_channels";
    const KEY: &'static [&'static str] = &["name"];
}

impl Row for AlertSilence {
    const PLURAL: &'static str = "alert_silences";
    const KEY: &'static [&'static str] = &["id"];
}

impl Admin {
    /// Lists the alerts of the objects that the caller may see, the urgent ones first. This method asks no shard.
    ///
    /// Alerts of users, nodes and shards need [`Right::Monitor`].
    pub async fn alerts(&self, query: &Query) -> Result<Page<Alert>> {
        let mut duties = ReadAlerts.answer(self).await?;
        let mut selector = Selector::new(query)?;
        let cluster = self.host.cluster();
        let watcher = |state: State| match state.assignment {
            Assignment::Node(id) => Some(id),
            Assignment::Cluster => cluster.shards.first()?.node,
        };
        let watchers: BTreeSet<u32> = self.firing(duties.clone()).into_iter().filter_map(watcher).collect();
        let mut missing_nodes = Vec::new();
        for node in cluster.nodes.iter().filter(|node| !node.is_local && watchers.contains(&node.id)) {
            // Every page of the console lists the alerts, and must not wait for a dead node.
            let answer = if node.reachable { self.ask_one(node.id, &ReadAlerts).await.ok() } else { None };
            match answer {
                Some(theirs) => duties.extend(theirs),
                None => missing_nodes.push(node.id),
            }
        }
        for alert in self.visible_alerts(self.firing(duties))? {
            let measure = 2 * alert.state as u64 + u64::from(alert.severity == AlertSeverity::Warning);
            selector.offer(key(&alert, measure), alert.clone());
        }
        Ok(Page { missing_nodes, ..selector.finish() })
    }

    /// Lists the resolved alerts of the objects that the caller may see, the latest firing first.
    pub fn resolved_alerts(&self, query: &Query) -> Result<Page<Alert>> {
        self.require(Right::Manage)?;
        let states = self.host.outlet().board().lock().history(&self.documents_of_alerts());
        let mut selector = Selector::new(query)?;
        for alert in self.visible_alerts(states)? {
            selector.offer(key(&alert, u64::MAX - alert.fired_ms), alert.clone());
        }
        Ok(selector.finish())
    }

    /// The firing alerts of the given duties, and the stored ones of all other duties.
    pub(super) fn firing(&self, duties: Duties) -> Vec<State> {
        let mut states = State::all(&self.documents_of_alerts());
        states.retain(|_, state| duties.iter().all(|(assignment, _)| *assignment != state.assignment));
        states.extend(duties.into_iter().flat_map(|(_, states)| states).map(|state| (state.id(), state)));
        states.into_values().filter(|state| state.resolved_ms.is_none()).collect()
    }

    pub(super) fn visible_alerts(&self, states: Vec<State>) -> Result<Vec<Alert>> {
        let mut alerts = Vec::new();
        if states.is_empty() {
            return Ok(alerts);
        }
        let documents = self.documents_of_alerts();
        let now_ms = self.host.now().wall_ms;
        let scopes = self.enter_each(None)?;
        let cluster = self.host.cluster();
        let scopes: BTreeMap<&str, _> = scopes.iter().map(|scope| (&*scope.name, &scope.ctx)).collect();
        let silences: Vec<_> = AlertSilence::all(&documents).into_values().collect();
        let is_monitor = self.has(Right::Monitor);
        let hides_nothing = |ctx: &&kernel::Ctx| {
            [Kind::Topic, Kind::Group].into_iter().all(|kind| ctx.principal.may_use_all(kind, Action::Describe))
        };
        let sees_all = self.has(Right::Administer) || (self.has(Right::Operate) && scopes.values().all(hides_nothing));
        for mut state in states {
            let name = state.object.name.as_str();
            let ctx = scopes.get(state.object.namespace.as_str());
            let is_visible = match (state.object.kind, ctx) {
                // An administrator can grant any permission, and must not miss an alert for lack of one.
                _ if sees_all => true,
                (ObjectKind::User | ObjectKind::Node | ObjectKind::Shard, _) => is_monitor,
                (ObjectKind::Link | ObjectKind::Site, _) => is_monitor,
                (_, None) => false,
                _ if state.object.is_cut => false,
                (ObjectKind::Trigger | ObjectKind::Webhook, Some(ctx)) => {
                    let queue = format!("{}.{name}", state.object.kind.as_str());
                    ctx.allows(Resource::Queue { namespace: ctx.namespace, name: &queue }, Action::Browse)
                }
                (kind, Some(ctx)) => {
                    let resource = match kind {
                        ObjectKind::Group => Resource::Group { namespace: ctx.namespace, name },
                        ObjectKind::Queue => Resource::Queue { namespace: ctx.namespace, name },
                        _ => Resource::Topic { namespace: ctx.namespace, name },
                    };
                    // As in the history, a lag over a hidden topic is hidden too.
                    let sees = |topic: &String| ctx.allows_topic(topic, Action::Describe);
                    ctx.allows(resource, Action::Describe)
                        && state.object.topics.as_ref().is_some_and(|all| all.iter().all(sees))
                }
            };
            if !is_visible {
                continue;
            }
            if let Assignment::Node(id) = state.assignment {
                state.is_suppressed = !cluster.nodes.iter().any(|node| node.id == id && node.is_running());
            }
            alerts.push(Alert::of(&state, state.is_silenced(&silences, now_ms)));
        }
        Ok(alerts)
    }

    pub fn alert_rules(&self, query: &Query) -> Result<Page<AlertRule>> {
        self.require(Right::Operate)?;
        page(store::rules(&self.documents_of_alerts()), query)
    }

    pub fn alert_rule(&self, name: &str) -> Result<AlertRule> {
        self.require(Right::Operate)?;
        store::rules(&self.documents_of_alerts()).remove(name).ok_or_else(|| AdminError::not_found("alert rule", name))
    }

    /// # Errors
    /// `Invalid` for a bad field. `Conflict` at 200 rules. An error also if another request changes the rule meanwhile.
    pub async fn save_alert_rule(&self, name: &str, change: AlertRuleChange) -> Result<Saved> {
        self.require(Right::Operate)?;
        check_name(name)?;
        let documents = self.documents_of_alerts();
        let mut rules = store::rules(&documents);
        let old = rules.remove(name);
        let created = documents.get(AlertRule::KIND, name).is_none();
        check_capacity("rules", rules.len(), RULES_MAX)?;
        let new = || change.series.map(|series| AlertRule::new(name, series));
        let old = old.or_else(new).ok_or_else(|| AdminError::invalid("a new rule needs a series"))?;
        let rule = AlertRule {
            series: change.series.unwrap_or(old.series),
            pattern: checked("pattern", change.pattern)?.unwrap_or(old.pattern),
            namespace: checked("namespace", change.namespace)?.or(old.namespace).filter(|name| !name.is_empty()),
            threshold: change.threshold.unwrap_or(old.threshold),
            below: change.below.unwrap_or(old.below),
            growing: change.growing.unwrap_or(old.growing),
            duration_ms: check_duration(change.duration_ms.unwrap_or(old.duration_ms), 0)?,
            severity: change.severity.unwrap_or(old.severity),
            enabled: change.enabled.unwrap_or(old.enabled),
            ..old
        };
        if rule.built_in && rule.series != old.series {
            return Err(AdminError::invalid("a built-in rule keeps its series: add a rule with another name"));
        }
        if let Some(format) = rule.series.format() {
            self.require_format(format, "a rule with this series")?;
        }
        if rule.pattern.is_empty() {
            return Err(AdminError::invalid("the pattern is empty; * matches every name"));
        }
        let words = format!("set: {}", store::text_of(&rule));
        self.change_alerting::<AlertRule>(&documents, name, vec![rule.put(name)], &words).await?;
        Ok(Saved { created: created && !rule.built_in })
    }

    /// Deletes an own rule, or restores the defaults of a built-in rule.
    pub async fn delete_alert_rule(&self, name: &str) -> Result<()> {
        let words = if self.alert_rule(name)?.built_in { "reset" } else { "deleted" };
        self.change_alerting::<AlertRule>(&self.documents_of_alerts(), name, vec![AlertRule::remove(name)], words).await
    }

    pub fn alert_channels(&self, query: &Query) -> Result<Page<AlertChannel>> {
        self.require(Right::Operate)?;
        let documents = self.documents_of_alerts();
        let board = self.host.outlet().board().lock();
        let rows = Channel::all(&documents).into_iter().map(|(name, channel)| {
            let deliveries = board.deliveries(&documents, &name, &channel);
            let row = AlertChannel {
                name: name.clone(),
                kind: channel.kind,
                host: channel.host,
                severity_min: channel.severity_min,
                signed: channel.is_signed,
                failing: deliveries.is_failing(),
                last_success_ms: deliveries.success_ms,
                last_error: deliveries.error,
                last_error_ms: deliveries.error_ms,
            };
            (name, row)
        });
        page(rows, query)
    }

    /// Stores a channel. The egress guard judges the address at each request, because names and settings change.
    ///
    /// # Errors
    /// `Invalid` for a bad field. `Conflict` at 16 channels. `Unavailable` if the master key cannot be saved.
    pub async fn save_alert_channel(&self, name: &str, new: NewAlertChannel) -> Result<SavedAlertChannel> {
        self.require(Right::Operate)?;
        check_name(name)?;
        let NewAlertChannel { kind, url, secret, severity_min } = new;
        if url.len() > URL_BYTES_MAX {
            return Err(AdminError::invalid(format!("the url has more than {URL_BYTES_MAX} bytes")));
        }
        let outlet = self.host.outlet();
        let documents = self.documents_of_alerts();
        let host = outlet.host_of(&url).map_err(AdminError::invalid)?;
        let given = checked("secret", secret)?.filter(|secret| !secret.is_empty());
        let made = (kind == ChannelKind::Webhook && given.is_none()).then(|| self.new_signing_secret());
        let destination = Destination { kind, url, secret: given.or(made.clone()).unwrap_or_default() };
        let is_signed = !destination.secret.is_empty();
        match kind {
            ChannelKind::Webhook if signature::Key::parse(&destination.secret).is_none() => {
                return Err(AdminError::invalid("a webhook's secret is whsec_ and the base64 of 24 to 64 bytes"));
            }
            ChannelKind::Slack | ChannelKind::Heartbeat if is_signed => {
                return Err(AdminError::invalid(format!("{} takes no secret", kind.as_str())));
            }
            _ => {}
        }
        let mut others = Channel::all(&documents);
        let created = others.remove(name).is_none();
        check_capacity("channels", others.len(), CHANNELS_MAX)?;
        let sealed = outlet.seal(name, &store::text_of(&(&destination.url, &destination.secret)))?;
        let words = format!("set: {} at {host}", kind.as_str());
        let severity_min = severity_min.unwrap_or(AlertSeverity::Warning);
        let channel = Channel { kind, host, severity_min, is_signed, sealed };
        self.change_alerting::<Channel>(&documents, name, vec![channel.put(name)], &words).await?;
        Ok(SavedAlertChannel { created, secret: made })
    }

    pub async fn delete_alert_channel(&self, name: &str) -> Result<()> {
        let (documents, _) = self.find_alerting::<Channel>(name)?;
        let changes = vec![Channel::remove(name), Deliveries::remove(name)];
        self.change_alerting::<Channel>(&documents, name, changes, "deleted").await
    }

    /// Sends a test notification from this node, and waits for the receiver.
    pub async fn test_alert_channel(&self, name: &str) -> Result<AlertChannelTest> {
        let (_, channel) = self.find_alerting::<Channel>(name)?;
        self.trusted("").requester().changed(format_args!("{} {name}", Channel::KIND), "tested");
        let error = deliver(&*self.host, name, &channel, &test_notice(&*self.host)).await.err();
        Ok(AlertChannelTest { delivered: error.is_none(), error })
    }

    /// Lists the silences that have not ended.
    pub fn alert_silences(&self, query: &Query) -> Result<Page<AlertSilence>> {
        self.require(Right::Operate)?;
        let all = AlertSilence::all(&self.documents_of_alerts());
        let now_ms = self.host.now().wall_ms;
        page(all.into_iter().filter(|(_, silence)| silence.until_ms > now_ms), query)
    }

    /// Adds a silence, and removes the silences that have ended.
    ///
    /// # Errors
    /// `Invalid` for a bad field. `Conflict` at 200 silences.
    pub async fn add_alert_silence(&self, new: NewAlertSilence) -> Result<AlertSilence> {
        let author = self.require(Right::Operate)?.to_string();
        let documents = self.documents_of_alerts();
        let now_ms = self.host.now().wall_ms;
        let given = |field, text| checked(field, text).map(|text| text.filter(|text| !text.is_empty()));
        let silence = AlertSilence {
            id: format!("{:012x}", u128::from_le_bytes(self.host.random_bytes()) >> 80),
            rule: given("rule", new.rule)?.unwrap_or_else(|| "*".to_owned()),
            pattern: given("pattern", new.pattern)?.unwrap_or_else(|| "*".to_owned()),
            namespace: given("namespace", new.namespace)?,
            until_ms: now_ms + check_duration(new.duration_ms, 1)?,
            author,
            comment: given("comment", new.comment)?.unwrap_or_default(),
        };
        if !silence.rule.contains('*') && !store::rules(&documents).contains_key(&silence.rule) {
            return Err(AdminError::not_found("alert rule", &silence.rule));
        }
        let all = AlertSilence::all(&documents);
        let ended = all.values().filter(|other| other.until_ms <= now_ms);
        let mut changes: Vec<_> = ended.map(|other| AlertSilence::remove(&other.id)).collect();
        check_capacity("silences", all.len() - changes.len(), SILENCES_MAX)?;
        changes.push(silence.put(&silence.id));
        let words = format!("added: {}", store::text_of(&silence));
        self.change_alerting::<AlertSilence>(&documents, &silence.id, changes, &words).await?;
        Ok(silence)
    }

    pub async fn end_alert_silence(&self, id: &str) -> Result<()> {
        let (documents, _) = self.find_alerting::<AlertSilence>(id)?;
        self.change_alerting::<AlertSilence>(&documents, id, vec![AlertSilence::remove(id)], "ended").await
    }

    fn documents_of_alerts(&self) -> Documents {
        self.host.catalog().access.documents.clone()
    }

    fn find_alerting<T: Stored>(&self, name: &str) -> Result<(Documents, T)> {
        self.require(Right::Operate)?;
        let documents = self.documents_of_alerts();
        let found = T::find(&documents, name).ok_or_else(|| AdminError::not_found(T::KIND, name))?;
        Ok((documents, found))
    }

    /// Applies `changes` if the named document is still as in `documents`, and writes the audit line.
    async fn change_alerting<T: Stored>(
        &self,
        documents: &Documents,
        name: &str,
        changes: Vec<Change>,
        words: &str,
    ) -> Result<()> {
        registry::change_with_right(self, Right::Operate, vec![documents.seen(T::KIND, name)], changes).await?;
        self.trusted("").requester().changed(format_args!("{} {name}", T::KIND), words);
        Ok(())
    }
}

fn key(alert: &Alert, measure: u64) -> Key<'_> {
    Key { namespace: alert.namespace.as_deref().unwrap_or_default(), name: &alert.name, detail: &alert.id, measure }
}

fn page<T>(rows: impl IntoIterator<Item = (String, T)>, query: &Query) -> Result<Page<T>> {
    let mut selector = Selector::new(query)?;
    rows.into_iter().for_each(|(name, row)| selector.offer(Key::named(&name), row));
    Ok(selector.finish())
}

fn check_name(name: &str) -> Result<()> {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    if !is_plain || name.len() > NAME_BYTES_MAX || !name.starts_with(|first: char| first.is_ascii_alphanumeric()) {
        let form = format!("1 to {NAME_BYTES_MAX} of a-z A-Z 0-9 . _ -, and begins with a letter or a digit");
        return Err(AdminError::invalid(format!("the name has {form}")));
    }
    Ok(())
}

fn checked(field: &str, text: Option<String>) -> Result<Option<String>> {
    if text.as_ref().is_some_and(|text| text.len() > TEXT_BYTES_MAX) {
        return Err(AdminError::invalid(format!("the {field} has more than {TEXT_BYTES_MAX} bytes")));
    }
    Ok(text)
}

fn check_duration(duration_ms: u64, min_ms: u64) -> Result<u64> {
    if !(min_ms..=DURATION_MS_MAX).contains(&duration_ms) {
        return Err(AdminError::invalid(format!("the duration must be between {min_ms} ms and 30 days")));
    }
    Ok(duration_ms)
}

fn check_capacity(plural: &str, other_count: usize, count_max: usize) -> Result<()> {
    if other_count >= count_max {
        return Err(AdminError::conflict(format!("the limit of {count_max} {plural} is reached")));
    }
    Ok(())
}
