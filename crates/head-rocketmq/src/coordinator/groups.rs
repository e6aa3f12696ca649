// SPDX-License-Identifier: Apache-2.0
//! Decides the verbs on group settings and offsets. An offset names its topic by id, and so ends with that topic.

use super::pairs::{self, Key, Kind};
use super::{Caller, Registry, verbs};
use crate::errors::Error;
use crate::groups::{Committed, GroupSettings, TopicTerms};
use crate::support::{self, Subject};
use crate::tunables::Tunable;
use bytes::Bytes;
use kernel::auth::Action;
use model::NamespaceId;
use std::collections::BTreeMap;

/// Larger settings are rejected, because every consumer's session reads them.
const SETTINGS_BYTES_MAX: usize = 8 * 1024;

impl Registry {
    pub(super) fn stored_group(&self, namespace: NamespaceId, group: &str) -> Option<GroupSettings> {
        self.pairs.get(&Key::new(Kind::Group, namespace).text(group))
    }

    pub(super) fn group(&self, by: Caller<'_>, group: &str) -> Result<GroupSettings, Error> {
        by.needs_group(group, Action::Describe)?;
        self.stored_group(by.ctx.namespace, group).ok_or_else(|| Error::NoGroup(group.to_owned()))
    }

    pub(super) fn groups(&self, by: Caller<'_>) -> BTreeMap<&str, GroupSettings> {
        let stored = self.pairs.under(Key::new(Kind::Group, by.ctx.namespace));
        let groups = stored.filter_map(|(key, value)| Some((pairs::split(key)?.0, verbs::open(value)?.0)));
        groups.filter(|(group, _)| by.ctx.allows_group(group, Action::Describe)).collect()
    }

    pub(super) fn auto_create_group(&mut self, by: Caller<'_>, group: &str) -> Result<GroupSettings, Error> {
        by.needs_group(group, Action::Read)?;
        // mqadmin and the dashboard read messages in this group.
        let creates = group == "TOOLS_CONSUMER" || self.tuned(by.ctx.namespace, Tunable::AutoCreateGroups) != 0;
        match self.group(by, group) {
            Err(Error::NoGroup(_)) if creates => {
                let settings = GroupSettings::default();
                self.put(key(Kind::Group, by, group), &settings, &[]).map(|()| settings)
            }
            found => found,
        }
    }

    pub(super) fn put_group(&mut self, by: Caller<'_>, group: &str, settings: &GroupSettings) -> Result<(), Error> {
        by.needs_group(group, if self.has_group(by, group) { Action::AlterSettings } else { Action::Create })?;
        if verbs::seal(settings, &[]).len() > SETTINGS_BYTES_MAX {
            return Err(Error::Invalid(format!("the settings of a group exceed {SETTINGS_BYTES_MAX} bytes")));
        }
        let before = self.stored_group(by.ctx.namespace, group);
        // An earlier version stored every attribute. Such a group must stay open to other changes.
        let old = |name: &str| before.as_ref()?.attributes.get(name);
        let changed = |name: &str| settings.attributes.get(name).filter(|new| old(name) != Some(new)).cloned();
        support::check(Subject::GroupAttribute, changed)?;
        self.put(key(Kind::Group, by, group), settings, &[])?;
        match before {
            None => by.ctx.audit(format_args!("group {group}"), "created"),
            Some(before) => audit_settings(by, group, &before, settings),
        }
        Ok(())
    }

    pub(super) fn delete_group(&mut self, by: Caller<'_>, group: &str, with_offsets: bool) -> Result<(), Error> {
        by.needs_group(group, Action::Delete)?;
        let kinds = [Kind::Group, Kind::Terms].into_iter().chain(with_offsets.then_some(Kind::Offset));
        let stored = kinds.flat_map(|kind| self.pairs.under(key(kind, by, group)));
        let keys: Vec<Bytes> = stored.map(|(key, _)| key.clone()).collect();
        if !keys.is_empty() {
            by.ctx.audit(format_args!("group {group}"), "deleted");
        }
        keys.into_iter().for_each(|key| self.remove(key));
        self.meters.forget(|key| key.0 == by.ctx.namespace && key.1 == group);
        Ok(())
    }

    pub(super) fn terms(&self, by: Caller<'_>, group: &str, topic: [u8; 16]) -> Result<TopicTerms, Error> {
        by.needs_group(group, Action::Describe)?;
        let usual =
            || TopicTerms { pops: self.tuned(by.ctx.namespace, Tunable::PopByDefault) != 0, is_forbidden: false };
        Ok(self.pairs.get(&key(Kind::Terms, by, group).bytes(&topic)).unwrap_or_else(usual))
    }

    pub(super) fn all_terms(&self, by: Caller<'_>, group: &str) -> Result<Vec<(&[u8], TopicTerms)>, Error> {
        by.needs_group(group, Action::Describe)?;
        let stored = self.pairs.under(key(Kind::Terms, by, group));
        Ok(stored.filter_map(|(key, value)| Some((pairs::split(key)?.1, verbs::open(value)?.0))).collect())
    }

    pub(super) fn put_terms(
        &mut self,
        by: Caller<'_>,
        group: &str,
        topic: [u8; 16],
        terms: TopicTerms,
    ) -> Result<(), Error> {
        by.needs_group(group, Action::AlterSettings)?;
        let before = self.terms(by, group, topic).unwrap_or_default();
        self.put(key(Kind::Terms, by, group).bytes(&topic), &terms, &[])?;
        audit_settings(by, group, &before, &terms);
        Ok(())
    }

    pub(super) fn offset(
        &self,
        by: Caller<'_>,
        group: &str,
        topic: [u8; 16],
        queue: u32,
    ) -> Result<Option<u64>, Error> {
        by.needs_group(group, Action::Describe)?;
        Ok(self.pairs.get(&offset_key(by, group, topic, queue)))
    }

    pub(super) fn offsets(
        &self,
        by: Caller<'_>,
        group: Option<&str>,
        topic: Option<[u8; 16]>,
    ) -> Result<Vec<Committed>, Error> {
        let prefix = match group {
            Some(group) => by.needs_group(group, Action::Describe).map(|()| key(Kind::Offset, by, group))?,
            None => Key::new(Kind::Offset, by.ctx.namespace),
        };
        let read = |(key, value): (&Bytes, &Bytes)| {
            let (group, rest) = pairs::split(key)?;
            let (topic_id, queue) = rest.split_first_chunk()?;
            if topic.is_some_and(|topic| topic != *topic_id) || !by.ctx.allows_group(group, Action::Describe) {
                return None;
            }
            let queue = u32::from_be_bytes(queue.try_into().ok()?);
            Some(Committed { group: group.to_owned(), topic_id: *topic_id, queue, offset: verbs::open(value)?.0 })
        };
        Ok(self.pairs.under(prefix).filter_map(read).collect())
    }

    pub(super) fn commit(
        &mut self,
        by: Caller<'_>,
        group: &str,
        topic: [u8; 16],
        offsets: &[(u32, u64)],
    ) -> Result<(), Error> {
        by.needs_group(group, Action::Read)?;
        if !self.has_group(by, group) {
            return Err(Error::NoGroup(group.to_owned()));
        }
        offsets.iter().try_for_each(|(queue, offset)| self.put(offset_key(by, group, topic, *queue), offset, &[]))
    }

    pub(super) fn has_group(&self, by: Caller<'_>, group: &str) -> bool {
        self.pairs.raw(&key(Kind::Group, by, group).into_bytes()).is_some()
    }
}

fn audit_settings<T: serde::Serialize + PartialEq>(by: Caller<'_>, group: &str, old: &T, new: &T) {
    let fields = |settings: &T| match serde_json::to_value(settings) {
        Ok(serde_json::Value::Object(fields)) => fields,
        _ => serde_json::Map::new(),
    };
    if old != new {
        let values = kernel::telemetry::refusal::Values::between(fields(old), fields(new));
        by.ctx.audit_values(format_args!("group {group}"), "changed the settings", &values);
    }
}

fn key(kind: Kind, by: Caller<'_>, group: &str) -> Key {
    Key::new(kind, by.ctx.namespace).text(group)
}

fn offset_key(by: Caller<'_>, group: &str, topic: [u8; 16], queue: u32) -> Key {
    key(Kind::Offset, by, group).bytes(&topic).bytes(&queue.to_be_bytes())
}
