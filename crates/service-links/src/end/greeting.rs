// SPDX-License-Identifier: Apache-2.0
//! Opens a link: the versions, the login, and the twin at the accepting site.
//!
//! Owns: every reason why two sites do not begin. Must not know: roles, or records.
//!
//! The accepting site tells nothing about itself before the login, except its versions of the protocol.

use super::link_task::{Halt, LinkTask, Sites};
use crate::definitions::{Definition, Kind, Link, Mirroring};
use crate::report::harmless;
use crate::requests::{Answer, Request};
use crate::wire::{Frame, Hello, MAGIC, Open, Purpose, Site, VERSIONS};
use contract::login::{DriverReply, DriverRequest, Proof, Refusal, Secret};
use kernel::auth::registry::DEFAULT_NAMESPACE;
use model::NamespaceId;
use model::format::Format;
use model::partitioner::stable_hash;
use std::sync::Arc;

/// The advice for a peer that sends no frames of this protocol.
pub(super) const UNAUTHENTICATED: &str =
    "the other side does not speak the protocol of links; check the port, and that both sides agree on TLS";

/// An open link.
pub(super) struct Opened {
    pub sites: Sites,
    /// As seen from this site.
    pub purpose: Purpose,
}

pub(super) async fn dial(
    link_task: LinkTask,
    own: Site,
    link: Link,
    password: Option<String>,
) -> Result<Opened, String> {
    let Definition { name, kind, remote, .. } = link.definition;
    let (purpose, reversed) = match kind {
        Kind::Mirror(mirroring) => {
            let direction = mirroring.direction.reversed();
            (Purpose::Mirror(mirroring), Purpose::Mirror(Mirroring { direction }))
        }
        Kind::Copy(copying) => (Purpose::Copy(copying.clone()), Purpose::Copy(copying.reversed())),
        other => return Err(format!("a link of the kind {} does not lead to a Polylog site", other.name())),
    };
    let remote = remote.ok_or("the other site dials this link")?;
    let own_namespace = link_task.catalog().access.namespace_name(link_task.ctx().namespace).cloned();
    // A catalog can lack the name just after a start. Another name would make another twin, or reach another vhost.
    let default = (link_task.ctx().namespace == NamespaceId::DEFAULT).then(|| DEFAULT_NAMESPACE.into());
    let own_namespace = own_namespace.or(default).ok_or("this node does not know the link's vhost yet")?;
    let namespace = remote.namespace.map_or_else(|| own_namespace.clone(), Arc::from);
    let login = remote.user.map(|user| (user.into(), Secret(password.unwrap_or_default().into())));
    let version_min = *VERSIONS.start();
    let version_max = link_task.version_max();
    link_task.change(|common| common.offered_version = version_max);
    send(&link_task, &Frame::Hello(Hello { magic: MAGIC, version_min, version_max, namespace, login }));
    let other = match next(&link_task).await {
        Frame::Welcome { version, site } if (version_min..=version_max).contains(&version) => {
            link_task.change(|common| common.version = version);
            site
        }
        _ => return Err(UNAUTHENTICATED.to_owned()),
    };
    let sites = pair(own, other)?;
    send(&link_task, &Frame::Open(Open { site: sites.own.clone(), namespace: own_namespace, name, purpose: reversed }));
    Ok(Opened { sites, purpose })
}

pub(super) async fn accept(link_task: LinkTask, own: Site) -> Result<Opened, Halt> {
    let Frame::Hello(hello @ Hello { magic: MAGIC, .. }) = next(&link_task).await else {
        return Err(Halt::fault(UNAUTHENTICATED));
    };
    let own_max = link_task.version_max();
    let version = common_version(&hello, own_max).map_err(Halt::fault)?;
    link_task.change(|common| (common.offered_version, common.version) = (own_max, version));
    log_in(&link_task, hello).await.map_err(Halt::fault)?;
    link_task.catalog().format().require(Format::V4, "a link between sites").map_err(Halt::fault)?;
    send(&link_task, &Frame::Welcome { version, site: own.clone() });
    let Frame::Open(Open { site, namespace, name, purpose }) = next(&link_task).await else {
        return Err(Halt::fault(UNAUTHENTICATED));
    };
    let sites = pair(own, site).map_err(Halt::fault)?;
    let kind = match purpose.clone() {
        Purpose::Mirror(mirroring) => Kind::Mirror(mirroring),
        Purpose::Copy(copying) => Kind::Copy(copying),
    };
    // A link that an operator deletes and creates again finds its old twin.
    let id = stable_hash(&[&sites.other.id.0[..], name.as_bytes(), b"/", namespace.as_bytes()].concat());
    let definition = Box::new(Definition { name, kind, remote: None, local_user: None });
    let reply = link_task.ask(link_task.home_shard(), Request::Accept { id, definition }.command()).await;
    let link = match Answer::link(reply) {
        Ok(shown) => shown.link,
        Err(crate::requests::Refusal::Denied) => {
            return Err(Halt::fault("a mirror changes roles and users; give the link's user the tag administrator"));
        }
        Err(refusal) => return Err(Halt::refused("the link cannot be stored here", &refusal)),
    };
    if link.is_paused {
        return Err(Halt::Fault(format!(
            "the link is paused here; run `polylog link resume {}` here",
            link.definition.name
        )));
    }
    link_task.change(|common| common.link = Some(link));
    Ok(Opened { sites, purpose })
}

fn common_version(&Hello { version_min, version_max, .. }: &Hello, own_max: u16) -> Result<u16, String> {
    let version = version_max.min(own_max);
    if version >= version_min.max(*VERSIONS.start()) {
        return Ok(version);
    }
    let older = if version_max < *VERSIONS.start() { "dialling" } else { "accepting" };
    Err(format!(
        "the dialling site speaks versions {version_min} to {version_max} of the protocol, \
         and the accepting site {} to {}; upgrade the {older} site",
        VERSIONS.start(),
        own_max
    ))
}

async fn log_in(link: &LinkTask, Hello { namespace, login, .. }: Hello) -> Result<(), String> {
    let proof = login.map_or(Proof::Absent, |(user, password)| Proof::Password { user, password });
    let mut verdict = link.task.ask_driver(DriverRequest::Login(proof)).await;
    // A link has no way to log in again, so a token that expires would outlive its end.
    if let DriverReply::LoggedIn { expires_at_ms: None, .. } = verdict {
        verdict = link.task.ask_driver(DriverRequest::Enter { namespace: Some(namespace) }).await;
    }
    Err(match verdict {
        DriverReply::Granted(ctx) => {
            link.change(|common| common.ctx = ctx);
            return Ok(());
        }
        DriverReply::Refused(Refusal::NoSuchNamespace | Refusal::NoAccess) => {
            "the vhost does not exist here, or the link's user has no permission in it"
        }
        DriverReply::Refused(Refusal::NamespaceFull { .. } | Refusal::UserFull { .. } | Refusal::NodeFull) => {
            "a limit on connections is reached here"
        }
        DriverReply::LoggedIn { .. } => {
            "a link logs in with a password, an access key or a certificate, not with a token"
        }
        _ => "the link's user or password is wrong",
    }
    .to_owned())
}

fn pair(own: Site, mut other: Site) -> Result<Sites, String> {
    if own.id == other.id {
        return Err("both ends have the same site id: the link leads back to its own site, or one data directory \
                    is a copy of the other; begin the second site with an empty directory"
            .to_owned());
    }
    other.version = format!("{:.64}", harmless(other.version.to_string())).into();
    Ok(Sites { own, other })
}

fn send(link: &LinkTask, frame: &Frame) {
    link.common.lock().exchange.send(frame);
}

async fn next(link: &LinkTask) -> Frame {
    link.until(|common| common.greeting.take()).await
}
