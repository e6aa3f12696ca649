// SPDX-License-Identifier: Apache-2.0
//! The values that operators set for a whole namespace: dynamic broker settings, and the name server's key-value store.

use super::pairs::{self, Key, Kind};
use super::{Caller, Registry, allowed, verbs};
use crate::errors::Error;
use crate::tunables::Tunable;
use bytes::Bytes;
use kernel::auth::{Action, Resource};
use model::NamespaceId;
use std::collections::BTreeMap;

impl Registry {
    pub(super) fn tuned(&self, namespace: NamespaceId, tunable: Tunable) -> u64 {
        self.pairs.get(&Key::new(Kind::Tunable, namespace).text(tunable.name())).unwrap_or(match tunable {
            Tunable::AutoCreateTopics => self.declared.auto_create_topics.into(),
            Tunable::AutoCreateGroups => self.declared.auto_create_groups.into(),
            Tunable::TransactionTimeoutMs => self.declared.transaction_timeout_ms,
            Tunable::TransactionCheckMs => self.declared.transaction_check_ms,
            Tunable::TransactionChecksMax => self.declared.transaction_checks_max,
            Tunable::RejectTransactions => self.declared.reject_transactions.into(),
            Tunable::DefaultQueues => self.declared.default_queues,
            Tunable::PopByDefault => self.declared.pop_by_default.into(),
            Tunable::TraceOn => self.declared.trace_on.into(),
        })
    }

    pub(super) fn tunings(&self, namespace: NamespaceId) -> Vec<(Tunable, u64)> {
        let stored = |tunable: Tunable| self.pairs.get(&Key::new(Kind::Tunable, namespace).text(tunable.name()));
        Tunable::ALL.into_iter().filter_map(|tunable| Some((tunable, stored(tunable)?))).collect()
    }

    pub(super) fn tune(&mut self, by: Caller<'_>, changes: &[(Tunable, u64)]) -> Result<(), Error> {
        allowed(by.ctx.may(Resource::Namespace, Action::AlterSettings))?;
        let key = |tunable: &Tunable| Key::new(Kind::Tunable, by.ctx.namespace).text(tunable.name());
        changes.iter().try_for_each(|(tunable, value)| self.put(key(tunable), value, &[]))?;
        for (tunable, value) in changes {
            by.ctx.audit(
                format_args!("broker setting {}", tunable.name()),
                format_args!("set to {}", tunable.show(*value)),
            );
        }
        Ok(())
    }

    pub(super) fn values(&self, by: Caller<'_>, table: &str) -> Result<BTreeMap<String, String>, Error> {
        allowed(by.ctx.may(Resource::Namespace, Action::DescribeSettings))?;
        let read = |(key, value): (&Bytes, &Bytes)| {
            let name = pairs::split(key)?.1.strip_suffix(&[0])?;
            Some((String::from_utf8_lossy(name).into_owned(), verbs::open(value)?.0))
        };
        Ok(self.pairs.under(Key::new(Kind::Value, by.ctx.namespace).text(table)).filter_map(read).collect())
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
        // Applications keep anything here, so the audit line leaves the value out.
        let change = if value.is_some() { "set" } else { "deleted" };
        match value {
            Some(value) => self.put(key, &value, &[])?,
            None => self.remove(key.into_bytes()),
        }
        by.ctx.audit(format_args!("key {name} of table {table}"), change);
        Ok(())
    }
}
