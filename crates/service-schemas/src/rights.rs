// SPDX-License-Identifier: Apache-2.0
//! The rights on subjects, which follow the rights on topics.
//!
//! Owns: the topic that stands for a subject. Must not know: how rights are granted.
//!
//! - `T-value` and `T-key` belong to the topic `T`.
//! - Any other subject is *shared*: serializers name it after a record or an imported file. A right on a topic of the
//!   subject's own name counts, and so does a right on `T` for `T-RECORD`.
//! - Every user of some topic may read schemas by id, shared subjects, and versions that another schema refers to.
//! - Every writer of some topic may start a shared subject, and then keeps the right to add versions.

use crate::RegistryError;
use crate::state::Space;
use kernel::Ctx;
use kernel::auth::{Action, Resource};

/// The topic whose keys or values a subject describes.
pub fn topic_of(subject: &str) -> Option<&str> {
    subject.strip_suffix("-value").or_else(|| subject.strip_suffix("-key")).filter(|topic| !topic.is_empty())
}

/// The topic of `T-RECORD`. The name of a record has no hyphen.
fn prefix_of(subject: &str) -> Option<&str> {
    subject.rsplit_once('-').map(|(topic, _)| topic).filter(|topic| !topic.is_empty())
}

fn has_topic_right(ctx: &Ctx, subject: &str, action: Action) -> bool {
    ctx.allows_topic(topic_of(subject).unwrap_or(subject), action)
        || prefix_of(subject).is_some_and(|topic| ctx.allows_topic(topic, action))
}

fn has_started(space: &Space, ctx: &Ctx, subject: &str) -> bool {
    let starter = space.entries(subject).next().and_then(|(_, entry)| entry.user.as_deref());
    starter.is_some() && starter == ctx.user().map(|user| &**user)
}

/// True for a shared subject, if the user has the right on some topic and no rule denies the subject's name.
fn is_open(ctx: &Ctx, subject: &str, action: Action) -> bool {
    let is_undenied = |name| ctx.may_unless_denied(Resource::Topic { namespace: ctx.namespace, name }, action);
    topic_of(subject).is_none() && ctx.allows(Resource::SomeTopic, action) && is_undenied(subject)
}

/// True if lists show the subject. `T-RECORD` would tell the name of a topic.
pub(crate) fn is_listed(space: &Space, ctx: &Ctx, subject: &str) -> bool {
    has_topic_right(ctx, subject, Action::Describe)
        || (topic_of(subject).is_none() && (prefix_of(subject).is_none() || has_started(space, ctx, subject)))
}

pub(crate) fn check_some_topic(ctx: &Ctx) -> Result<(), RegistryError> {
    if ctx.allows(Resource::Namespace, Action::AlterSettings) || ctx.may(Resource::SomeTopic, Action::Describe) {
        return Ok(());
    }
    Err(RegistryError::Denied("Reading schemas needs a right on some topic of the namespace.".to_owned()))
}

pub(crate) fn check_namespace(ctx: &Ctx) -> Result<(), RegistryError> {
    if ctx.may(Resource::Namespace, Action::AlterSettings) {
        return Ok(());
    }
    Err(RegistryError::Denied("This change needs the right to alter the settings of the namespace.".to_owned()))
}

/// Checks the right to describe, write, delete or alter the settings of a subject.
pub(crate) fn check(space: &Space, ctx: &Ctx, subject: &str, action: Action) -> Result<(), RegistryError> {
    let is_allowed = has_topic_right(ctx, subject, action)
        || match action {
            Action::Describe => is_open(ctx, subject, action),
            Action::Write => {
                (!space.subjects.contains_key(subject) || has_started(space, ctx, subject))
                    && is_open(ctx, subject, action)
            }
            _ => false,
        };
    let topic = topic_of(subject).unwrap_or(subject);
    // The second question writes the log line of the refusal.
    if is_allowed || ctx.may_topic(topic, action) {
        return Ok(());
    }
    Err(RegistryError::Denied(format!("The subject '{subject}' needs the right {action:?} on the topic '{topic}'.")))
}
