// SPDX-License-Identifier: Apache-2.0
//! DescribeClientQuotas and AlterClientQuotas (KIP-546, KIP-612): Kafka's view of the node's quotas.
//!
//! Quotas that Kafka has no name for stay hidden and unchanged. Quotas span namespaces, so both requests need an
//! administrator of the node.

use super::context::Cx;
use super::outcome::{Outcome, first_error};
use super::task::{self, Finish, VerbTask};
use crate::errors;
use crate::wire::messages::client_quotas::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, AlterEntry, AlteredEntry, Component,
    DescribeClientQuotasRequest, DescribeClientQuotasResponse, DescribedEntry, Entity, QuotaValue,
};
use crate::wire::{ErrorCode, Text};
use kernel::auth::entries::{AuthEntry, AuthEntryKey};
use kernel::auth::quotas::{Amount, Amounts, Measure, Party, Subject};
use kernel::auth::registry::{self, ACCESS, Change};
use kernel::auth::{Action, Resource};
use kernel::{Command, Ctx, Reply};
use model::ShardId;
use std::collections::{BTreeMap, BTreeSet};

const ENTITY_TYPES: [(&str, Party); 3] =
    [("user", Party::User), ("client-id", Party::ClientId), ("ip", Party::Address)];
const CLIENT_KEYS: &[(&str, Measure)] = &[
    ("producer_byte_rate", Measure::BytesIn),
    ("consumer_byte_rate", Measure::BytesOut),
    ("request_percentage", Measure::BusyPercent),
    ("controller_mutation_rate", Measure::Declarations),
];
const IP_KEYS: &[(&str, Measure)] = &[("connection_creation_rate", Measure::Connects)];

const MATCH_EXACT: i8 = 0;
const MATCH_DEFAULT: i8 = 1;
const MATCH_ANY: i8 = 2;

type Refusal = (ErrorCode, String);

pub fn describe(cx: &Cx<'_>, request: &DescribeClientQuotasRequest) -> Outcome {
    let entries =
        authorize(cx.who, Action::DescribeSettings).and_then(|()| filter(&request.components)).map(|filter| {
            let quotas =
                cx.catalog.access.quotas.all().filter(|(subject, _)| matches(subject, &filter, request.strict));
            quotas.filter_map(|(subject, amounts)| described(subject, amounts)).collect()
        });
    let (error_code, error_message) = status(&entries);
    let response =
        DescribeClientQuotasResponse { throttle_time_ms: 0, error_code, error_message, entries: entries.ok() };
    cx.answer(&response, error_code)
}

pub async fn alter(task: VerbTask, request: AlterClientQuotasRequest) -> Finish {
    let mut seen = BTreeSet::new();
    let mut changes = Vec::new();
    let mut entries = Vec::new();
    for entry in request.entries {
        let planned = authorize(&task.who(), Action::AlterSettings).and_then(|()| plan(&entry, &mut seen));
        let (error_code, error_message) = status(&planned);
        entries.push(AlteredEntry { error_code, error_message, entity: entry.entity });
        changes.extend(planned.into_iter().flatten());
    }
    if !request.validate_only && !changes.is_empty() {
        let command = Command::Coordinator { which: ACCESS, input: registry::ask(&[], &changes) };
        // No memory budget covers these copies, so they must not last through the wait.
        drop((seen, changes));
        let Reply::Coordinated(result) = task.ask(ShardId::META, command).await else {
            return task::unexpected_reply();
        };
        let stored = match result {
            Ok(answer) => registry::read_answer(&answer).map_err(|why| (ErrorCode::PolicyViolation, why)),
            Err(error) => Err((errors::configs(&error), "The broker cannot store the quotas.".to_owned())),
        };
        for entry in entries.iter_mut().filter(|entry| entry.error_code == 0) {
            (entry.error_code, entry.error_message) = status(&stored);
        }
    }
    let error_code = first_error(entries.iter().map(|entry| entry.error_code));
    task::answer(AlterClientQuotasResponse { throttle_time_ms: 0, entries }, error_code)
}

fn authorize(who: &Ctx, action: Action) -> Result<(), Refusal> {
    match who.may(Resource::Node, action) {
        true => Ok(()),
        false => Err((ErrorCode::ClusterAuthorizationFailed, "Cluster authorization failed.".to_owned())),
    }
}

fn status<T>(result: &Result<T, Refusal>) -> (i16, Option<Text>) {
    result.as_ref().err().map_or((0, None), |(code, message)| (code.number(), Some(message.as_str().into())))
}

fn invalid(message: impl ToString) -> Refusal {
    (ErrorCode::InvalidRequest, message.to_string())
}

fn find<T: Copy>(table: &[(&str, T)], name: &Text) -> Option<T> {
    table.iter().find(|(known, _)| *known == name.as_str()).map(|(_, found)| *found)
}

fn keys_of(subject: &Subject) -> &'static [(&'static str, Measure)] {
    if matches!(subject.parts(), [(Party::Address, _)]) { IP_KEYS } else { CLIENT_KEYS }
}

/// Validates one entry. An entry takes effect whole or not at all.
fn plan(entry: &AlterEntry, seen: &mut BTreeSet<Subject>) -> Result<Vec<Change>, Refusal> {
    let mut parts = Vec::new();
    for Entity { entity_type, entity_name } in &entry.entity {
        let party = find(&ENTITY_TYPES, entity_type).ok_or_else(|| invalid("The entity type is unknown."))?;
        if *entity_name == Some(Text::EMPTY) {
            return Err(invalid("The entity name is empty."));
        }
        parts.push((party, entity_name.as_ref().map(|name| name.as_str().into())));
    }
    let subject = Subject::new(parts).map_err(invalid)?;
    if !seen.insert(subject.clone()) {
        return Err(invalid("The request names the entity twice."));
    }
    let mut changes = BTreeMap::new();
    for operation in &entry.ops {
        let measure =
            find(keys_of(&subject), &operation.key).ok_or_else(|| invalid("The entity has no such quota."))?;
        let amount = (!operation.remove).then(|| Amount::of(f64::from_bits(operation.value_bits as u64)));
        if let Some(amount) = amount {
            subject.check(measure, amount).map_err(|error| invalid(format!("{}: {error}", operation.key.as_str())))?;
        }
        if changes.insert(AuthEntryKey::Quota(subject.clone(), measure), amount.map(AuthEntry::Quota)).is_some() {
            return Err(invalid("The entry names a quota twice."));
        }
    }
    Ok(changes.into_iter().collect())
}

fn filter(components: &[Component]) -> Result<BTreeMap<Party, &Component>, Refusal> {
    let mut filter = BTreeMap::new();
    for component in components {
        let unknown = || (ErrorCode::UnsupportedVersion, "The entity type is unknown.".to_owned());
        let party = find(&ENTITY_TYPES, &component.entity_type).ok_or_else(unknown)?;
        if !matches!(
            (component.match_type, &component.name),
            (MATCH_EXACT, Some(_)) | (MATCH_DEFAULT | MATCH_ANY, None)
        ) {
            return Err(invalid("The match type does not fit the name."));
        }
        if filter.insert(party, component).is_some() {
            return Err(invalid("The filter names an entity type twice."));
        }
    }
    if filter.contains_key(&Party::Address) && filter.len() > 1 {
        return Err(invalid("A filter cannot combine an IP address with a user or a client id."));
    }
    Ok(filter)
}

/// A strict filter excludes entities with further parts.
fn matches(subject: &Subject, filter: &BTreeMap<Party, &Component>, is_strict: bool) -> bool {
    let matching = subject.parts().iter().filter(|(party, name)| {
        filter.get(party).is_some_and(|component| {
            component.match_type == MATCH_ANY || component.name.as_ref().map(Text::as_str) == name.as_deref()
        })
    });
    matching.count() == filter.len() && (!is_strict || subject.parts().len() == filter.len())
}

/// Returns `None` if Kafka can express none of the subject's quotas.
fn described(subject: &Subject, amounts: &Amounts) -> Option<DescribedEntry> {
    let mut entity = Vec::new();
    for (party, name) in subject.parts() {
        let (entity_type, _) = ENTITY_TYPES.into_iter().find(|(_, known)| known == party)?;
        entity.push(Entity { entity_type: entity_type.into(), entity_name: name.as_deref().map(Text::from) });
    }
    let value = |(key, measure): &(&str, Measure)| {
        Some(QuotaValue { key: Text::from(*key), value_bits: amounts.get(measure)?.get().to_bits() as i64 })
    };
    let values: Vec<QuotaValue> = keys_of(subject).iter().filter_map(value).collect();
    (!values.is_empty()).then_some(DescribedEntry { entity, values })
}
