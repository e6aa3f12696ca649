// SPDX-License-Identifier: Apache-2.0
//! The values that operators set for a whole namespace: dynamic broker settings, and the name server's key-value store.

use super::notes::{self, Key, Kind};
use super::{Caller, Registry, Verb, allowed, verbs};
use crate::errors::Error;
use crate::tasks::Broker;
use bytes::Bytes;
use kernel::auth::{Action, Resource};
use model::NamespaceId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A broker setting that `mqadmin updateBrokerConfig` overrides. A switch is 0 or 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Tunable {
    AutoCreateTopics,
    AutoCreateGroups,
    TransactionTimeoutMs,
    TransactionCheckMs,
    TransactionChecksMax,
}

impl Tunable {
    pub const ALL: [Tunable; 5] = [
        Tunable::AutoCreateTopics,
        Tunable::AutoCreateGroups,
        Tunable::TransactionTimeoutMs,
        Tunable::TransactionCheckMs,
        Tunable::TransactionChecksMax,
    ];

    /// Apache's name, under which the value is stored.
    pub fn name(self) -> &'static str {
        match self {
            Tunable::AutoCreateTopics => "autoCreateTopicEnable",
            Tunable::AutoCreateGroups => "autoCreateSubscriptionGroup",
            Tunable::TransactionTimeoutMs => "transactionTimeOut",
            Tunable::TransactionCheckMs => "transactionCheckInterval",
            Tunable::TransactionChecksMax => "transactionCheckMax",
        }
    }

    pub fn parse(self, text: &str) -> Option<u64> {
        let within = |min| text.parse().ok().filter(|number| (min..=contract::settings::DAY).contains(number));
        match self {
            Tunable::AutoCreateTopics | Tunable::AutoCreateGroups => text.parse::<bool>().ok().map(u64::from),
            Tunable::TransactionTimeoutMs | Tunable::TransactionCheckMs => within(10),
            Tunable::TransactionChecksMax => within(1),
        }
    }

    pub fn show(self, value: u64) -> String {
        match self {
            Tunable::AutoCreateTopics | Tunable::AutoCreateGroups => (value != 0).to_string(),
            _ => value.to_string(),
        }
    }
}

impl Broker {
    pub async fn tuned(&self, tunable: Tunable) -> Result<u64, Error> {
        self.coordinate(Verb::Tuned(tunable)).await
    }
}

impl Registry {
    pub(super) fn tuned(&self, namespace: NamespaceId, tunable: Tunable) -> u64 {
        self.notes.get(&Key::new(Kind::Tunable, namespace).text(tunable.name())).unwrap_or(match tunable {
            Tunable::AutoCreateTopics => self.declared.auto_create_topics.into(),
            Tunable::AutoCreateGroups => self.declared.auto_create_groups.into(),
            Tunable::TransactionTimeoutMs => self.declared.transaction_timeout_ms,
            Tunable::TransactionCheckMs => self.declared.transaction_check_ms,
            Tunable::TransactionChecksMax => self.declared.transaction_checks_max,
        })
    }

    pub(super) fn tune(&mut self, by: Caller<'_>, changes: &[(Tunable, u64)]) -> Result<(), Error> {
        allowed(by.ctx.may(Resource::Namespace, Action::AlterSettings))?;
        let key = |tunable: &Tunable| Key::new(Kind::Tunable, by.ctx.namespace).text(tunable.name());
        changes.iter().try_for_each(|(tunable, value)| self.put(key(tunable), value, &[]))
    }

    pub(super) fn values(&self, by: Caller<'_>, table: &str) -> Result<BTreeMap<String, String>, Error> {
        allowed(by.ctx.may(Resource::Namespace, Action::DescribeSettings))?;
        let read = |(key, value): (&Bytes, &Bytes)| {
            let name = notes::split(key)?.1.strip_suffix(&[0])?;
            Some((String::from_utf8_lossy(name).into_owned(), verbs::open(value)?.0))
        };
        Ok(self.notes.under(Key::new(Kind::Value, by.ctx.namespace).text(table)).filter_map(read).collect())
    }

    pub(super) fn put_value(
        &mut self,
        by: Caller<'_>,
        table: &str,
        name: &str,
        value: Option<String>,
    ) -> Result<(), Error> {
        allowed(by.ctx.may(Resource::Namespace, Action::AlterSettings))?;
        if [table, name].iter().any(|text| text.len() > 255 || text.contains(char::is_control)) {
            return Err(Error::Invalid("a namespace or key has at most 255 printable bytes".to_owned()));
        }
        let key = Key::new(Kind::Value, by.ctx.namespace).text(table).text(name);
        match value {
            Some(value) => self.put(key, &value, &[])?,
            None => self.remove(key.into_bytes()),
        }
        Ok(())
    }
}
