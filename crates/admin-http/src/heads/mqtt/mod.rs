// SPDX-License-Identifier: Apache-2.0
//! MQTT's administration below `/v1/mqtt`, in MQTT's own words: client ids, topic names and filters.

pub(super) mod conversions;
mod dialect;
mod lists;
mod records;
mod retained;
mod rules;
mod sessions;
pub(super) mod totals;

use crate::host::dialects::Dialect;
use crate::plug::Plug;
use crate::v1::call::{COLUMNS, LIST, NAMESPACE};
use crate::v1::table::{Endpoint, endpoints};
use conversions::{MqttCommandTopic, MqttRecording, MqttRecordingName, NewMqttCommandTopic, NewMqttRecording};
use lists::{PAGE, Rows};
use ops::admin::{Page, Saved};
use retained::{FILTER, MqttRetainedDeleted, MqttRetainedMessage};
use rules::{MqttRule, NewMqttRule};
use sessions::{MqttSession, MqttShare, MqttSubscription, SESSIONS, SUBSCRIPTIONS};
use totals::{MqttTotals, TotalsExporter};

pub const PLUG: Plug = Plug {
    dialects: |_, _| {
        vec![Dialect::Keys(Box::new(dialect::MqttDialect)), Dialect::Messages(Box::new(records::MqttRecords))]
    },
    endpoints: ENDPOINTS,
    exporter: Some(|_| Box::new(TotalsExporter::default())),
    foreign_api: None,
};

const ENDPOINTS: &[Endpoint] = endpoints! { |call|
    /// Lists the recordings of MQTT messages. The name filters test the topic.
    mqtt_recordings: GET "/v1/mqtt/recordings", Manage, [NAMESPACE, LIST] -> Page<MqttRecording> =
        conversions::recordings(call.admin()?, call.namespace(), &call.query()?).await;
    /// Records the MQTT messages that match a filter in a topic.
    add_mqtt_recording: POST "/v1/mqtt/recordings", Manage, [NAMESPACE] (new: NewMqttRecording) -> Saved =
        conversions::record(call.admin()?, call.namespace(), new).await;
    /// Ends a recording. The topic keeps its records.
    remove_mqtt_recording: POST "/v1/mqtt/recordings/remove", Manage, [NAMESPACE] (name: MqttRecordingName) =
        conversions::remove_recording(call.admin()?, call.namespace(), &name).await;
    /// Lists the topics whose records become MQTT messages.
    mqtt_command_topics: GET "/v1/mqtt/command-topics", Manage, [NAMESPACE, LIST] -> Page<MqttCommandTopic> =
        conversions::command_topics(call.admin()?, call.namespace(), &call.query()?).await;
    /// Publishes every new record of a topic as an MQTT message.
    save_mqtt_command_topic: PUT "/v1/mqtt/command-topics/{name}", Manage, [NAMESPACE] (new: NewMqttCommandTopic)
        -> Saved = conversions::save_command_topic(call.admin()?, call.namespace(), call.name(), new).await;
    /// Makes a topic of commands an ordinary topic again. The topic keeps its records.
    delete_mqtt_command_topic: DELETE "/v1/mqtt/command-topics/{name}", Manage, [NAMESPACE] =
        conversions::delete_command_topic(call.admin()?, call.namespace(), call.name()).await;
    /// Lists the rules on MQTT topics. The name filters test the user.
    mqtt_rules: GET "/v1/mqtt/rules", Administer, [NAMESPACE, LIST] -> Page<MqttRule> =
        rules::list(call.admin()?, call.namespace(), &call.query()?);
    /// Adds a rule on MQTT topics.
    add_mqtt_rule: POST "/v1/mqtt/rules", Administer, [NAMESPACE] (rule: NewMqttRule) -> Saved =
        call.admin()?.add_rule(call.namespace(), &rule.into_rule()?).await;
    /// Removes exactly this rule on MQTT topics.
    remove_mqtt_rule: POST "/v1/mqtt/rules/remove", Administer, [NAMESPACE] (rule: NewMqttRule) =
        call.admin()?.remove_rule(call.namespace(), &rule.into_rule()?).await;
    /// Counts the MQTT sessions, subscriptions and retained messages of a namespace.
    mqtt_totals: GET "/v1/mqtt/totals", Monitor, [NAMESPACE] -> MqttTotals = totals::get(call).await;
    /// Lists the sessions of connected and absent MQTT clients, on all nodes.
    mqtt_sessions: GET "/v1/mqtt/sessions", Manage, [NAMESPACE, PAGE, COLUMNS, SESSIONS] -> Rows<MqttSession> =
        sessions::list(call).await;
    /// Describes an MQTT session.
    mqtt_session: GET "/v1/mqtt/sessions/{client_id}", Manage, [NAMESPACE] -> MqttSession = sessions::get(call).await;
    /// Ends an MQTT session with its subscriptions and messages, and disconnects its client.
    end_mqtt_session: DELETE "/v1/mqtt/sessions/{client_id}", Manage, [NAMESPACE] = sessions::end(call).await,
        loss = sessions::loss(call).await;
    /// Lists the subscriptions of MQTT sessions.
    mqtt_subscriptions: GET "/v1/mqtt/subscriptions", Manage, [NAMESPACE, PAGE, COLUMNS, SUBSCRIPTIONS]
        -> Rows<MqttSubscription> = sessions::subscriptions(call).await;
    /// Lists the shared subscriptions of MQTT with their backlogs.
    mqtt_shares: GET "/v1/mqtt/shares", Manage, [NAMESPACE, PAGE, COLUMNS] -> Rows<MqttShare> =
        sessions::shares(call).await;
    /// Lists the retained MQTT messages that the user may read.
    mqtt_retained: GET "/v1/mqtt/retained", Manage, [NAMESPACE, PAGE, COLUMNS, FILTER] -> Rows<MqttRetainedMessage> =
        retained::list(call).await;
    /// Deletes the retained MQTT messages that match a filter, as far as the user may write their topics.
    delete_mqtt_retained: DELETE "/v1/mqtt/retained", Manage, [NAMESPACE, FILTER] -> MqttRetainedDeleted =
        retained::delete(call).await,
        loss = retained::loss(call).await;
};
