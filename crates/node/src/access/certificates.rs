// SPDX-License-Identifier: Apache-2.0
//! Finds the user of a verified client certificate.
//!
//! With mapping rules, the first rule that matches the distinguished name decides. Without, a certificate answers to
//! two names, because Kafka's ACLs spell out the distinguished name, and devices go by their common name. The name
//! with an account is the user, and the rules for the other name apply too, so no stored denial is without effect.
//!
//! Must not know: TLS.

use super::attempt::NAME_BYTES_MAX;
use super::authentication::carries_entitlements;
use super::failures::LoginFailure;
use crate::net::certificate::Subject;
use crate::node::Node;
use crate::settings::ListenerLogin;
use kernel::auth::entitlements::is_external;
use kernel::auth::{Access, Entitlements};
use ops::text::query::encoded;
use std::sync::Arc;

/// Returns the certificate's user, and the entitlement to the rules of the certificate's other name.
///
/// # Errors
/// No mapping rule matches, or the user has no account and the listener demands one.
pub fn identify(
    node: &Node,
    access: &Access,
    listener: &ListenerLogin,
    subject: &Subject,
) -> Result<(Arc<str>, Option<Entitlements>), LoginFailure> {
    let whole = Some(subject.distinguished_name.clone());
    let names = match (listener.mapping_rules.is_empty(), carries_entitlements(node)) {
        (false, _) => [listener.mapping_rules.apply(&subject.distinguished_name), None],
        (true, true) => [whole, subject.common_name.clone()],
        (true, false) => [subject.common_name.clone(), None],
    };
    let names = Vec::from_iter(names.into_iter().flatten().filter(|name| !name.is_empty() && !is_external(name)));
    let mut possible = names.iter().filter(|name| name.len() <= NAME_BYTES_MAX);
    let with_account = possible.clone().find(|name| access.user(name).is_some());
    let without = if listener.prefers_distinguished_name { possible.next() } else { possible.next_back() };
    let without = without.ok_or(LoginFailure::UnmappedCertificate)?;
    let user =
        with_account.or(listener.admits_any_certificate.then_some(without)).ok_or(LoginFailure::UnknownCertificate)?;
    let alias = names.iter().find(|name| *name != user);
    Ok((user.as_str().into(), alias.map(|name| Entitlements::read(&format!("alias:{}", encoded(name))))))
}
