// SPDX-License-Identifier: Apache-2.0
//! Translates between a link's stored definition and its shape.
//!
//! Owns: the defaults, the merge of a change, the sealing of secrets, and the fields that each kind takes.
//! Must not know: the bounds of a definition, which `service_links::definitions` checks.

use super::shapes::{LinkDefinition, LinkDirection, LinkKind};
use crate::admin::{Admin, AdminError, Result, Scope};
use service_links::definitions::{Bridge, Copying, Definition, Direction, Import, Kind, Mirroring, MqttVersion};
use service_links::definitions::{NamePair, Remote, Sealed, Shovel, Tls};
use std::net::IpAddr;

const PREFETCH_DEFAULT: u16 = 256;
const MECHANISMS: [&str; 3] = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"];

impl Admin {
    /// Applies `new` to the stored definition, if there is one.
    pub(super) fn define_link(
        &self,
        scope: &Scope,
        name: &str,
        old: Option<Definition>,
        mut new: LinkDefinition,
    ) -> Result<Definition> {
        if old.as_ref().is_some_and(|old| old.remote.is_none()) {
            return Err(AdminError::conflict("the other site dials this link; change the link there"));
        }
        let caller = (!self.skips_permissions).then(|| self.user.to_string());
        let local_user = match (new.local_user.take(), &old) {
            (Some(user), _) if user.is_empty() => caller,
            (Some(user), _) => Some(user),
            (None, Some(old)) => old.local_user.clone(),
            (None, None) => caller,
        };
        let kind = kind(old.as_ref().map(shape).unwrap_or_default(), &mut new)?;
        if new.mechanism.is_some() && !matches!(kind, Kind::Kafka(_)) {
            return Err(AdminError::invalid("only a link of the kind kafka takes a mechanism"));
        }
        let remote = Some(self.remote(old.and_then(|old| old.remote), new)?);
        let definition = Definition { name: name.to_owned(), kind, remote, local_user };
        definition.check().map_err(AdminError::invalid)?;
        if let Some(user) = &definition.local_user
            && scope.catalog().access.principal(scope.ctx.namespace, user).is_none()
        {
            let namespace = &scope.name;
            return Err(AdminError::invalid(format!("the local user {user:?} has no permission in {namespace:?}")));
        }
        Ok(definition)
    }

    fn remote(&self, old: Option<Remote>, new: LinkDefinition) -> Result<Remote> {
        let seal = |purpose, given: Option<String>, old: Option<Sealed>| match given {
            None => Ok(old),
            Some(secret) if secret.is_empty() => Ok(None),
            Some(secret) => self.host.outlet().seal(purpose, &secret).map(|sealed| Some(Sealed(sealed))),
        };
        let keeps_choice = old.is_some() && new.addresses.is_none();
        let old = old.unwrap_or_default();
        let was_local = old.addresses.iter().all(|address| is_loopback(address));
        let addresses = new.addresses.unwrap_or(old.addresses);
        let tls_texts = [&new.tls_ca, &new.tls_server_name, &new.tls_certificate, &new.tls_key];
        let names_tls = tls_texts.iter().any(|text| text.as_ref().is_some_and(|text| !text.is_empty()));
        // A link that leaves loopback gets TLS, unless the caller says otherwise.
        let leaves_machine = !keeps_choice && was_local && !addresses.iter().all(|address| is_loopback(address));
        let tls = if new.tls.unwrap_or(names_tls || leaves_machine || old.tls.is_some()) {
            let old = old.tls.unwrap_or_default();
            let certificate = text(new.tls_certificate, old.certificate);
            let key = seal(Sealed::KEY, new.tls_key, old.key.filter(|_| certificate.is_some()))?;
            let ca = text(new.tls_ca, old.ca);
            let server_name = text(new.tls_server_name, old.server_name);
            if [&ca, &certificate].into_iter().flatten().any(|pem| !is_certificate(pem)) {
                return Err(AdminError::invalid("tls_ca and tls_certificate are PEM certificates, without any key"));
            }
            Some(Tls { ca, server_name, certificate, key })
        } else if names_tls {
            return Err(AdminError::invalid("a link without TLS takes no certificate"));
        } else {
            None
        };
        let mechanism = text(new.mechanism.map(|name| name.to_ascii_uppercase()), old.mechanism);
        if mechanism.as_ref().is_some_and(|name| !MECHANISMS.contains(&name.as_str())) {
            return Err(AdminError::invalid(format!("the mechanism is one of {}", MECHANISMS.join(", "))));
        }
        let user = text(new.remote_user, old.user);
        let password = seal(Sealed::PASSWORD, new.remote_password, old.password.filter(|_| user.is_some()))?;
        Ok(Remote { addresses, namespace: text(new.remote_namespace, old.namespace), user, password, mechanism, tls })
    }
}

/// Takes the fields of the link's kind out of `new`, and refuses the fields of other kinds.
fn kind(old: LinkDefinition, new: &mut LinkDefinition) -> Result<Kind> {
    let word = old.kind.or(new.kind).ok_or_else(|| AdminError::invalid("a new link needs a kind"))?;
    if new.kind.is_some_and(|kind| kind != word) {
        return Err(AdminError::conflict("a link keeps its kind; delete the link first"));
    }
    let direction = match new.direction.or(old.direction) {
        None | Some(LinkDirection::In) => Direction::In,
        Some(LinkDirection::Out) => Direction::Out,
        Some(LinkDirection::Both) => Direction::Both,
    };
    let small = |number: Option<u32>| number.map_or(1, |number| u8::try_from(number).unwrap_or(u8::MAX));
    let kind = match word {
        LinkKind::Mirror => Kind::Mirror(Mirroring { direction }),
        LinkKind::Copy => Kind::Copy(Copying {
            direction,
            topics: pairs(new.topics.take().or(old.topics)),
            hops_max: small(new.hops_max.take().or(old.hops_max)),
        }),
        LinkKind::Kafka | LinkKind::RocketMq => {
            let topics = new.topics.take().or(old.topics).unwrap_or_default();
            if direction != Direction::In || topics.iter().any(|topic| topic.contains('=')) {
                return Err(AdminError::invalid("an import only brings topics in, under their own names"));
            }
            let groups = new.groups.take().or(old.groups).unwrap_or_else(|| vec!["*".to_owned()]);
            (if word == LinkKind::Kafka { Kind::Kafka } else { Kind::RocketMq })(Import { topics, groups })
        }
        LinkKind::RabbitMq => Kind::RabbitMq(Shovel {
            direction,
            queues: pairs(new.queues.take().or(old.queues)),
            prefetch: new.prefetch.take().or(old.prefetch).unwrap_or(PREFETCH_DEFAULT),
        }),
        LinkKind::Mqtt => Kind::Mqtt(Bridge {
            direction,
            filters: new.filters.take().or(old.filters).unwrap_or_default(),
            local_prefix: new.local_prefix.take().or(old.local_prefix).unwrap_or_default(),
            remote_prefix: new.remote_prefix.take().or(old.remote_prefix).unwrap_or_default(),
            qos: small(new.qos.take().or(old.qos)),
            client_id: text(new.client_id.take(), old.client_id),
            version: match new.mqtt_version.take().or(old.mqtt_version).as_deref() {
                None | Some("5") => MqttVersion::V5,
                Some("3.1.1") => MqttVersion::V311,
                Some(_) => return Err(AdminError::invalid("mqtt_version is 3.1.1 or 5")),
            },
        }),
    };
    let foreign = [
        ("topics", new.topics.is_some()),
        ("groups", new.groups.is_some()),
        ("hops_max", new.hops_max.is_some()),
        ("queues", new.queues.is_some()),
        ("prefetch", new.prefetch.is_some()),
        ("filters", new.filters.is_some()),
        ("prefix", new.local_prefix.is_some() || new.remote_prefix.is_some()),
        ("qos", new.qos.is_some()),
        ("client_id", new.client_id.is_some()),
        ("mqtt_version", new.mqtt_version.is_some()),
    ];
    match foreign.into_iter().find(|(_, is_given)| *is_given) {
        Some((field, _)) => Err(AdminError::invalid(format!("a link of the kind {} takes no {field}", kind.name()))),
        None => Ok(kind),
    }
}

/// The definition without its secrets.
pub(super) fn shape(definition: &Definition) -> LinkDefinition {
    let texts = |pairs: &[NamePair]| {
        let text = |NamePair { local, remote }: &NamePair| {
            if local == remote { local.clone() } else { format!("{local}={remote}") }
        };
        Some(pairs.iter().map(text).collect())
    };
    let remote = definition.remote.as_ref();
    let mut shape = LinkDefinition::default();
    match &definition.kind {
        Kind::Mirror(_) => {}
        Kind::Copy(copy) => (shape.topics, shape.hops_max) = (texts(&copy.topics), Some(copy.hops_max.into())),
        Kind::Kafka(import) | Kind::RocketMq(import) => {
            (shape.topics, shape.groups) = (Some(import.topics.clone()), Some(import.groups.clone()));
        }
        Kind::RabbitMq(shovel) => (shape.queues, shape.prefetch) = (texts(&shovel.queues), Some(shovel.prefetch)),
        Kind::Mqtt(bridge) => {
            (shape.filters, shape.qos) = (Some(bridge.filters.clone()), Some(bridge.qos.into()));
            shape.local_prefix = Some(bridge.local_prefix.clone());
            shape.remote_prefix = Some(bridge.remote_prefix.clone());
            shape.client_id.clone_from(&bridge.client_id);
            shape.mqtt_version = Some(if bridge.version == MqttVersion::V5 { "5" } else { "3.1.1" }.to_owned());
        }
    }
    let tls = remote.and_then(|remote| remote.tls.clone()).unwrap_or_default();
    LinkDefinition {
        kind: Some(kind_word(&definition.kind)),
        direction: Some(direction_word(definition.kind.direction())),
        addresses: remote.map(|remote| remote.addresses.clone()),
        remote_namespace: remote.and_then(|remote| remote.namespace.clone()),
        remote_user: remote.and_then(|remote| remote.user.clone()),
        mechanism: remote.and_then(|remote| remote.mechanism.clone()),
        tls: remote.map(|remote| remote.tls.is_some()),
        tls_ca: text(tls.ca, None),
        tls_server_name: tls.server_name,
        tls_certificate: text(tls.certificate, None),
        local_user: definition.local_user.clone(),
        ..shape
    }
}

pub(super) fn kind_word(kind: &Kind) -> LinkKind {
    match kind {
        Kind::Mirror(_) => LinkKind::Mirror,
        Kind::Copy(_) => LinkKind::Copy,
        Kind::Kafka(_) => LinkKind::Kafka,
        Kind::RocketMq(_) => LinkKind::RocketMq,
        Kind::RabbitMq(_) => LinkKind::RabbitMq,
        Kind::Mqtt(_) => LinkKind::Mqtt,
    }
}

pub(super) fn direction_word(direction: Direction) -> LinkDirection {
    match direction {
        Direction::In => LinkDirection::In,
        Direction::Out => LinkDirection::Out,
        Direction::Both => LinkDirection::Both,
    }
}

/// True if `HOST:PORT` is on this machine. A link to any other address gets TLS by default.
pub fn is_loopback(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_loopback())
}

/// Answers show these texts, so a key in the same file would leak.
fn is_certificate(pem: &str) -> bool {
    pem.contains("-----BEGIN CERTIFICATE-----") && !pem.contains("PRIVATE KEY")
}

/// An empty text removes the old text.
fn text(new: Option<String>, old: Option<String>) -> Option<String> {
    new.or(old).filter(|text| !text.is_empty())
}

fn pairs(texts: Option<Vec<String>>) -> Vec<NamePair> {
    let pair = |text: String| {
        let (local, remote) = text.split_once('=').unwrap_or((&text, &text));
        NamePair { local: local.to_owned(), remote: remote.to_owned() }
    };
    texts.into_iter().flatten().map(pair).collect()
}
