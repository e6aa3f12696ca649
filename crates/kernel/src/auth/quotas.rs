// SPDX-License-Identifier: Apache-2.0
//! Quotas: how much of the cluster a user, a client id, a namespace or an address may take.
//!
//! Owns: the measures, the valid subjects and amounts, and which quota applies to a client.
//! Must not know: how the node enforces a quota, or a protocol's name for a measure.
//!
//! Each pair of subject and measure is one entry, so concurrent changes of two measures never overwrite each other.
//! ```text
//! key    12 | measure u8 | list { party u8, 0 for the default or 1 and name text }
//! value  amount f64
//! ```
//! Source of the precedence between users and client ids: KIP-55.

use crate::format::v1::fields::{Fields, put_text};
use borsh::{BorshDeserialize, BorshSerialize};
use core::net::IpAddr;
use rpds::RedBlackTreeMapSync;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

const NAME_BYTES_MAX: usize = 255;
const BURST_MAX: f64 = 1000.0;

/// A quantity that a quota limits. The numbers are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Measure {
    /// Bytes of published records a second.
    BytesIn = 0,
    /// Bytes of read and delivered records a second.
    BytesOut = 1,
    /// Requests a second.
    Requests = 2,
    /// Time that the node works for the client, in percent of one thread.
    BusyPercent = 3,
    /// New connections a second.
    Connects = 4,
    /// Declared partitions, queues, exchanges and bindings a second.
    Declarations = 5,
    Connections = 6,
    Channels = 7,
    Queues = 8,
    /// Memory of declared objects and of the coordinators' state.
    DeclaredBytes = 9,
    /// Records in durable topics and queues.
    StoredBytes = 10,
    /// The factor by which each rate of the same subject may rise while a node has headroom. No limit by itself.
    Burst = 11,
}

impl Measure {
    pub const ALL: [Measure; 12] = [
        Measure::BytesIn,
        Measure::BytesOut,
        Measure::Requests,
        Measure::BusyPercent,
        Measure::Connects,
        Measure::Declarations,
        Measure::Connections,
        Measure::Channels,
        Measure::Queues,
        Measure::DeclaredBytes,
        Measure::StoredBytes,
        Measure::Burst,
    ];

    /// The name by which operators set the quota.
    pub fn name(self) -> &'static str {
        match self {
            Measure::BytesIn => "in_bytes_per_s",
            Measure::BytesOut => "out_bytes_per_s",
            Measure::Requests => "requests_per_s",
            Measure::BusyPercent => "busy_percent",
            Measure::Connects => "connections_per_s",
            Measure::Declarations => "declarations_per_s",
            Measure::Connections => "connections_max",
            Measure::Channels => "channels_max",
            Measure::Queues => "queues_max",
            Measure::DeclaredBytes => "declared_bytes_max",
            Measure::StoredBytes => "stored_bytes_max",
            Measure::Burst => "burst",
        }
    }

    /// The node delays a client that exceeds a rate. At any other limit, the node refuses.
    pub fn is_rate(self) -> bool {
        self < Measure::Connections
    }
}

/// One way to tell clients apart. The numbers are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, BorshSerialize, BorshDeserialize)]
#[borsh(use_discriminant = true)]
pub enum Party {
    User = 0,
    ClientId = 1,
    Namespace = 2,
    Address = 3,
}

impl fmt::Display for Party {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Party::User => "user",
            Party::ClientId => "client id",
            Party::Namespace => "namespace",
            Party::Address => "address",
        })
    }
}

/// A party with a name. `None` is the default, which gives each name without a quota its own allowance.
pub type Part = (Party, Option<Arc<str>>);

/// The clients that share a quota: one party, or a user together with a client id.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Subject(Vec<Part>);

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = self.0.iter().map(|(party, name)| format!("{party} {}", name.as_deref().unwrap_or("<default>")));
        f.write_str(&parts.collect::<Vec<_>>().join(" with "))
    }
}

/// The size of a quota, in the unit of its measure. Equality compares bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Amount(pub(super) u64);

impl Amount {
    pub fn of(value: f64) -> Amount {
        Amount(value.to_bits())
    }

    pub fn get(self) -> f64 {
        f64::from_bits(self.0)
    }
}

/// The reason why a quota is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuotaError {
    Parties,
    Name,
    Address,
    OwnsNothing,
    StoresNothing,
    NotPositive,
    NotWhole,
    NoFactor,
}

impl fmt::Display for QuotaError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            QuotaError::Parties => "a quota names a user, a client id, both of these, a namespace or an address",
            QuotaError::Name => "a name has at most 255 bytes and no control characters",
            QuotaError::Address => "the address is not a valid IP address",
            QuotaError::OwnsNothing => "only a namespace or a user has this quota",
            QuotaError::StoresNothing => "only a namespace has this quota",
            QuotaError::NotPositive => "a rate must be finite and greater than 0",
            QuotaError::NotWhole => "the quota must be a whole number from 0 to 2^63",
            QuotaError::NoFactor => "a burst is a factor from 1 to 1000",
        })
    }
}

impl Subject {
    /// Validates the parts, which may come in any order.
    ///
    /// # Errors
    /// The parties do not combine, or a name is invalid.
    pub fn new(mut parts: Vec<Part>) -> Result<Subject, QuotaError> {
        parts.sort();
        if !matches!(parts[..], [_] | [(Party::User, _), (Party::ClientId, _)]) {
            return Err(QuotaError::Parties);
        }
        for (party, name) in &mut parts {
            let Some(name) = name else { continue };
            if name.len() > NAME_BYTES_MAX || name.chars().any(char::is_control) {
                return Err(QuotaError::Name);
            }
            if *party == Party::Address {
                let address: IpAddr = name.parse().map_err(|_| QuotaError::Address)?;
                *name = address.to_canonical().to_string().into();
            }
        }
        Ok(Subject(parts))
    }

    /// The subject of one name that the node already knows, such as an existing user.
    pub fn named(party: Party, name: &str) -> Subject {
        Subject(vec![(party, Some(name.into()))])
    }

    /// One or two parts, sorted by party.
    pub fn parts(&self) -> &[Part] {
        &self.0
    }

    /// # Errors
    /// The subject cannot have this amount of this measure.
    pub fn check(&self, measure: Measure, amount: Amount) -> Result<(), QuotaError> {
        let value = amount.get();
        let is_positive = value.is_finite() && value > 0.0;
        let is_whole = value.fract() == 0.0 && (0.0..=i64::MAX as f64).contains(&value);
        match measure {
            Measure::Queues | Measure::DeclaredBytes
                if !matches!(self.0[..], [(Party::Namespace | Party::User, _)]) =>
            {
                Err(QuotaError::OwnsNothing)
            }
            Measure::StoredBytes if !matches!(self.0[..], [(Party::Namespace, _)]) => Err(QuotaError::StoresNothing),
            Measure::Burst if (1.0..=BURST_MAX).contains(&value) => Ok(()),
            Measure::Burst => Err(QuotaError::NoFactor),
            _ if measure.is_rate() && !is_positive => Err(QuotaError::NotPositive),
            Measure::Requests | Measure::BusyPercent | Measure::Declarations => Ok(()),
            _ if is_whole => Ok(()),
            _ => Err(QuotaError::NotWhole),
        }
    }
}

pub(super) fn put_key(out: &mut Vec<u8>, subject: &Subject, measure: Measure) {
    out.extend([measure as u8, subject.0.len() as u8]);
    for (party, name) in &subject.0 {
        out.extend([*party as u8, u8::from(name.is_some())]);
        if let Some(name) = name {
            put_text(out, name);
        }
    }
}

pub(super) fn read_key(fields: &mut Fields<'_>) -> Option<(Subject, Measure)> {
    const PARTIES: [Party; 4] = [Party::User, Party::ClientId, Party::Namespace, Party::Address];
    let measure = *Measure::ALL.get(usize::from(fields.u8()))?;
    let mut parts = Vec::new();
    for _ in 0..fields.count(2) {
        let party = *PARTIES.get(usize::from(fields.u8()))?;
        parts.push((party, (fields.u8() != 0).then(|| fields.text())));
    }
    Some((Subject(parts), measure))
}

/// The quotas of one subject.
pub type Amounts = BTreeMap<Measure, Amount>;

/// A quota that applies to a client. All clients with an equal allowance share the amount.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Allowance {
    /// The subject for which an operator has set the quota.
    pub subject: Subject,
    /// The quota's subject, with the client's names in place of defaults.
    pub applies_to: Subject,
    pub measure: Measure,
    pub amount: Amount,
}

/// The names under which a client can have quotas.
#[derive(Clone, Copy, Debug)]
pub struct Client<'a> {
    pub user: &'a str,
    pub client_id: &'a str,
    pub namespace: &'a str,
    pub address: IpAddr,
}

/// A snapshot of all quotas. A clone is O(1).
#[derive(Clone, Debug, Default)]
pub struct Quotas(RedBlackTreeMapSync<Subject, Amounts>);

impl Quotas {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Every subject that has a quota, sorted.
    pub fn all(&self) -> impl Iterator<Item = (&Subject, &Amounts)> {
        self.0.iter()
    }

    /// This subject, and the subjects that add a client id to it.
    pub(super) fn beginning_with<'a>(&'a self, first: &'a Subject) -> impl Iterator<Item = (&'a Subject, &'a Amounts)> {
        self.0.range(first.clone()..).take_while(|(subject, _)| subject.0.starts_with(&first.0))
    }

    /// The quotas that are set for exactly this subject.
    pub fn of(&self, subject: &Subject) -> impl Iterator<Item = (Measure, Amount)> + use<'_> {
        self.0.get(subject).into_iter().flatten().map(|(measure, amount)| (*measure, *amount))
    }

    pub fn get(&self, subject: &Subject, measure: Measure) -> Option<Amount> {
        self.0.get(subject)?.get(&measure).copied()
    }

    /// The limit of one name, or else the party's default.
    pub fn limit(&self, party: Party, name: &str, measure: Measure) -> Option<u64> {
        let own = self.get(&Subject::named(party, name), measure);
        own.or_else(|| self.get(&Subject(vec![(party, None)]), measure)).map(|amount| amount.get() as u64)
    }

    /// Returns up to three quotas of each measure: by namespace, by address, and the most specific one by user or id.
    pub fn allowances(&self, client: &Client<'_>) -> Vec<Allowance> {
        let address = client.address.to_canonical().to_string();
        let name = |party| match party {
            Party::User => client.user,
            Party::ClientId => client.client_id,
            Party::Namespace => client.namespace,
            Party::Address => address.as_str(),
        };
        let choices = |party| [vec![(party, Some(Arc::from(name(party))))], vec![(party, None)]];
        let mut personal = Vec::new();
        for user in choices(Party::User) {
            personal.extend(choices(Party::ClientId).map(|client_id| [user.clone(), client_id].concat()));
            personal.push(user);
        }
        personal.extend(choices(Party::ClientId));

        let mut allowances = Vec::new();
        for candidates in [personal, choices(Party::Namespace).into(), choices(Party::Address).into()] {
            let mut winners = BTreeMap::new();
            for subject in candidates.into_iter().map(Subject) {
                for (measure, amount) in self.of(&subject).filter(|(measure, _)| *measure != Measure::Burst) {
                    let parts = subject.0.iter().map(|(party, _)| (*party, Some(name(*party).into())));
                    let subject = subject.clone();
                    let applies_to = Subject(parts.collect());
                    winners.entry(measure).or_insert(Allowance { subject, applies_to, measure, amount });
                }
            }
            allowances.extend(winners.into_values());
        }
        allowances
    }

    /// Sets or removes one quota in this snapshot.
    pub fn set(&mut self, subject: Subject, measure: Measure, amount: Option<Amount>) {
        let others = self.of(&subject).filter(|(other, _)| *other != measure);
        let amounts: Amounts = others.chain(amount.map(|amount| (measure, amount))).collect();
        if amounts.is_empty() {
            self.0.remove_mut(&subject);
        } else {
            self.0.insert_mut(subject, amounts);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads `u=ann c` as the user ann with the default client id.
    fn subject(text: &str) -> Result<Subject, QuotaError> {
        let part = |word: &str| {
            let party = match &word[..1] {
                "u" => Party::User,
                "c" => Party::ClientId,
                "n" => Party::Namespace,
                _ => Party::Address,
            };
            (party, word.split_once('=').map(|(_, name)| name.into()))
        };
        Subject::new(text.split_terminator(' ').map(part).collect())
    }

    #[test]
    fn the_most_specific_personal_quota_applies_beside_the_quota_of_the_namespace() {
        let client = Client { user: "ann", client_id: "app", namespace: "/", address: [10, 0, 0, 1].into() };
        let allowance = |set_for, applies_to, amount| Allowance {
            subject: subject(set_for).unwrap(),
            applies_to: subject(applies_to).unwrap(),
            measure: Measure::BytesIn,
            amount,
        };
        let mut quotas = Quotas::default();
        for other in ["n", "u=bob", "u=ann c=other", "a=10.0.0.2"] {
            quotas.set(subject(other).unwrap(), Measure::BytesIn, Some(Amount::of(99.0)));
        }
        let both = "u=ann c=app";
        let weakest_first = [
            ("c", "c=app"),
            ("c=app", "c=app"),
            ("u", "u=ann"),
            ("u c", both),
            ("u c=app", both),
            ("u=ann", "u=ann"),
            ("u=ann c", both),
            (both, both),
        ];
        for (number, (set_for, applies_to)) in (1u8..).zip(weakest_first) {
            let amount = Amount::of(number.into());
            quotas.set(subject(set_for).unwrap(), Measure::BytesIn, Some(amount));
            assert_eq!(
                quotas.allowances(&client),
                [allowance(set_for, applies_to, amount), allowance("n", "n=/", Amount::of(99.0))]
            );
        }
    }

    #[test]
    fn bad_subjects_and_amounts_are_refused() {
        for text in ["", "u u", "u n", "c a", "u c n"] {
            assert_eq!(subject(text), Err(QuotaError::Parties), "{text}");
        }
        assert_eq!((subject("u=a\n"), subject("a=host")), (Err(QuotaError::Name), Err(QuotaError::Address)));
        assert_eq!(subject("a=::ffff:10.0.0.1"), subject("a=10.0.0.1"));
        for measure in Measure::ALL {
            let accepts = |value| subject("n").unwrap().check(measure, Amount::of(value)).is_ok();
            assert_eq!([f64::NAN, f64::INFINITY, -1.0, 1.0].map(accepts), [false, false, false, true]);
            assert_eq!(accepts(0.0), !measure.is_rate() && measure != Measure::Burst, "{measure:?}");
        }
    }

    #[test]
    fn keys_are_read_as_they_were_written() {
        for (text, measure) in ["u=ann c", "n=/", "a", "c="].into_iter().cycle().zip(Measure::ALL) {
            let mut key = Vec::new();
            put_key(&mut key, &subject(text).unwrap(), measure);
            assert_eq!(read_key(&mut Fields::of(&key)), Some((subject(text).unwrap(), measure)));
        }
    }
}
