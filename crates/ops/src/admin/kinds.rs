// SPDX-License-Identifier: Apache-2.0
//! The one list of all kinds of stored objects, and the answer of each operation to each kind.
//!
//! A new kind does not compile without its row here, and without its arm in each of these places:
//!
//! | place | says |
//! |---|---|
//! | `admin-http/src/heads/kinds.rs` | how the definitions export, compare, create and prune the kind |
//! | `namespaces.rs` | how the deletion of a namespace removes the kind |
//! | `polylog/tests/it/polylog/kinds.rs` | how to make a sample, with which real brokers prove each answer |

/// The outcome for an object when something is deleted that the object refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The object is untouched, or can have no such reference.
    Stays,
    /// The object keeps its messages, does no work, and says why.
    Stops,
    /// The object is deleted too. It returns with a topic that is restored under its name.
    Goes,
}

#[derive(Clone, Copy, Debug)]
pub struct Answers {
    /// At the deletion of the object's topic.
    pub topic: Outcome,
    /// At the deletion of the object's user or owner.
    pub user: Outcome,
    /// At the deletion of the object's namespace.
    pub namespace: Outcome,
    /// `polylog definitions export` and `apply` carry the object.
    pub file: bool,
    /// An export in RabbitMQ's format carries the object.
    pub foreign_file: bool,
    /// A restored backup has the object.
    pub backup: bool,
    /// The other site of a mirror has the object after a switch.
    pub mirror: bool,
    /// An object that only the former home has returns with the orphans, after a forced promotion.
    pub failback: bool,
    /// The object's creation has a row in the audit log. The ordinary traffic of clients has none.
    pub audit: bool,
}

macro_rules! kinds {
    (@ yes) => { true };
    (@ no) => { false };
    ($($kind:ident $plural:literal $topic:ident $user:ident $namespace:ident
        $file:tt $foreign_file:tt $backup:tt $mirror:tt $failback:tt $audit:tt;)+) => {
        /// A kind of stored object. Messages count as a part of their topic or queue.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Kind { $($kind),+ }

        impl Kind {
            /// In the order of creation. A kind follows the kinds that it needs, and restrictions precede grants.
            /// Quotas come late, because a quota may be lower than what its user already has.
            pub const ALL: &[Kind] = &[$(Kind::$kind),+];

            /// The name of the kind's list in the file.
            pub fn plural(self) -> &'static str {
                match self { $(Kind::$kind => $plural),+ }
            }

            pub fn answers(self) -> Answers {
                match self {
                    $(Kind::$kind => Answers {
                        topic: Outcome::$topic,
                        user: Outcome::$user,
                        namespace: Outcome::$namespace,
                        file: kinds!(@ $file),
                        foreign_file: kinds!(@ $foreign_file),
                        backup: kinds!(@ $backup),
                        mirror: kinds!(@ $mirror),
                        failback: kinds!(@ $failback),
                        audit: kinds!(@ $audit),
                    }),+
                }
            }
        }
    };
}

kinds! {
    //                                      topic user  namespace file foreign backup mirror failback audit
    Setting           "settings"            Stays Stays Stays     yes  no      yes    no     no       yes;
    Namespace         "namespaces"          Stays Stays Goes      yes  yes     yes    yes    yes      yes;
    User              "users"               Stays Goes  Stays     yes  yes     yes    yes    yes      yes;
    AccessKey         "access_keys"         Stays Goes  Stays     no   no      yes    yes    yes      yes;
    Rule              "rules"               Stays Goes  Goes      yes  yes     yes    yes    yes      yes;
    KeyPermission     "key_permissions"     Stays Goes  Goes      yes  yes     yes    yes    yes      yes;
    Permission        "permissions"         Stays Goes  Goes      yes  yes     yes    yes    yes      yes;
    Policy            "policies"            Stays Stays Goes      yes  yes     yes    yes    yes      yes;
    DynamicConfig     "kafka_configs"       Stays Stays Goes      yes  no      yes    yes    yes      yes;
    Subject           "subjects"            Stays Stays Goes      yes  no      yes    yes    yes      yes;
    SchemaConfig      "schema_configs"      Stays Stays Goes      yes  no      yes    yes    yes      yes;
    Topic             "topics"              Goes  Stays Goes      yes  no      yes    yes    yes      yes;
    KeptTopic         "kept_topics"         Stays Stays Goes      no   no      yes    no     no       yes;
    Exchange          "exchanges"           Stays Stays Goes      yes  yes     yes    yes    yes      yes;
    Queue             "queues"              Stays Stays Goes      yes  yes     yes    yes    yes      yes;
    Webhook           "webhooks"            Stays Stops Goes      yes  no      yes    yes    yes      yes;
    Trigger           "triggers"            Stops Stops Goes      yes  no      yes    yes    yes      yes;
    Schedule          "schedules"           Stops Stops Goes      yes  no      yes    yes    yes      yes;
    InboundWebhook    "inbound_webhooks"    Stops Stops Goes      yes  no      yes    yes    yes      yes;
    Binding           "bindings"            Goes  Stays Goes      yes  yes     yes    yes    yes      yes;
    Recording         "mqtt_recordings"     Goes  Stays Goes      yes  yes     yes    yes    yes      yes;
    CommandTopic      "mqtt_command_topics" Stays Stays Goes      yes  yes     yes    yes    yes      yes;
    Session           "mqtt_sessions"       Stays Stays Goes      no   no      yes    yes    yes      no;
    RetainedMessage   "retained_messages"   Stays Stays Goes      no   no      yes    yes    yes      no;
    BrokerSetting     "rocketmq_settings"   Stays Stays Goes      yes  no      yes    yes    yes      yes;
    SubscriptionGroup "rocketmq_groups"     Stays Stays Goes      yes  no      yes    yes    yes      yes;
    NameServerValue   "rocketmq_values"     Stays Stays Goes      no   no      yes    yes    yes      yes;
    GroupOffset       "group_offsets"       Goes  Stays Goes      no   no      yes    yes    no       yes;
    TransactionalId   "transactional_ids"   Stays Stays Goes      no   no      yes    yes    no       no;
    DeduplicationId   "deduplication_ids"   Stays Stays Goes      no   no      yes    yes    no       no;
    Job               "jobs"                Stays Stays Goes      no   no      yes    yes    no       yes;
    SqlObject         "sql_objects"         Stays Stops Goes      yes  no      yes    yes    yes      yes;
    Table             "tables"              Goes  Stops Goes      yes  no      yes    yes    yes      yes;
    Link              "links"               Stays Stays Goes      yes  yes     yes    no     no       yes;
    Quota             "quotas"              Stays Goes  Stays     yes  no      yes    yes    yes      yes;
    AlertRule         "alert_rules"         Stays Stays Stays     yes  no      yes    no     no       yes;
    AlertChannel      "alert_channels"      Stays Stays Stays     yes  no      yes    no     no       yes;
    AlertSilence      "alert_silences"      Stays Stays Stays     no   no      yes    no     no       yes;
}
