// SPDX-License-Identifier: Apache-2.0
//! The query parameters of the audit log and of the trace, each with its description and its reader.
//!
//! Must not know: the operations.

use super::call::{Call, LIMIT};
use ops::admin::audit::AuditQuery;
use ops::admin::trace::Traced;
use ops::admin::{AdminError, Result};
use ops::api::operation::Parameter;

pub const AUDIT: &[Parameter] = &[
    LIMIT,
    Parameter::of::<String>("after", "The `next_after` of the previous page."),
    Parameter::of::<String>("kind", "Only `change`, `login`, `view`, `refusal` or `gap`."),
    Parameter::of::<String>("contains", "Only entries whose object, action, user or address contains this text."),
    Parameter::of::<u64>("since_ms", "Only entries from this time on, in milliseconds since 1970."),
    Parameter::of::<u64>("until_ms", "Only entries up to this time, in milliseconds since 1970."),
];
pub const TRACED: &[Parameter] = &[
    Parameter::of::<String>("queue", "The trace of this queue."),
    Parameter::of::<u64>("connection", "The trace of the connection with this id."),
];
pub const STEPS: &[Parameter] = &[
    LIMIT,
    Parameter::of::<String>("topic", "The trace of one partition of this topic."),
    Parameter::of::<u32>("partition", "The partition's number. The default is 0."),
    Parameter::of::<u64>("offset", "Only the message at this offset."),
];

impl Call<'_> {
    pub fn audit(&self) -> Result<AuditQuery<'_>> {
        let [kind, user, namespace, protocol, contains] = ["kind", "user", "namespace", "protocol", "contains"]
            .map(|name| self.text(name).filter(|text| !text.is_empty()));
        let since_ms = self.parsed("since_ms")?;
        let until_ms = self.parsed("until_ms")?;
        let after = self.parsed("after")?;
        let limit = self.limit()?;
        Ok(AuditQuery { kind, user, namespace, protocol, contains, since_ms, until_ms, after, limit })
    }

    pub fn traced(&self) -> Result<Traced<'_>> {
        let namespace = self.namespace();
        let partition = self.parsed("partition")?.unwrap_or(0);
        match (self.text("topic"), self.text("queue"), self.parsed("connection")?) {
            (Some(topic), None, None) => Ok(Traced::Partition { namespace, topic, partition }),
            (None, Some(name), None) => Ok(Traced::Queue { namespace, name }),
            (None, None, Some(id)) => Ok(Traced::Connection(id)),
            _ => Err(AdminError::invalid("name exactly one topic, queue or connection")),
        }
    }
}
