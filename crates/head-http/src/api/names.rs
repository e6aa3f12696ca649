// SPDX-License-Identifier: Apache-2.0
//! The names in a path, and the topics behind them.

use crate::Call;
use crate::errors::{Kind, Refusal};
use contract::tasks::TopicView;
use kernel::auth::Action;
use model::percent;
use std::sync::Arc;

/// The kernel's bound on the names of topics, queues, exchanges and groups, and on routing keys.
pub(super) const NAME_BYTES_MAX: usize = 255;

pub(crate) fn decoded(segment: &str) -> Result<Arc<str>, Refusal> {
    let is_valid = |name: &String| (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.contains(char::is_control);
    let why = || format!("a name is percent-encoded text of 1 to {NAME_BYTES_MAX} bytes, without control characters");
    percent::decoded(segment).filter(is_valid).map(Arc::from).ok_or_else(|| Kind::Malformed.because(why()))
}

/// Finds a topic that the caller may read or write as a whole.
pub(crate) fn find_topic(call: &Call, name: &str, action: Action) -> Result<TopicView, Refusal> {
    if !call.ctx.may_topic(name, action) {
        let right = if action == Action::Write { "write" } else { "read" };
        return Err(Refusal::lacks(right, format_args!("topic {name}")));
    }
    let found = call.catalog().by_name(&call.ctx, name).cloned();
    found.map(TopicView::of).ok_or_else(|| Refusal::missing(format_args!("topic {name}")))
}
