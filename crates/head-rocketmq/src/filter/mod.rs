// SPDX-License-Identifier: Apache-2.0
//! The filter of a subscription: a list of tags, or an SQL92 condition on a message's properties.
//!
//! Owns: both languages and their bounds.
//! Must not know: groups, offsets, either wire protocol.
//! Invariant: a parsed filter evaluates without failing, in bounded time and on a bounded stack.
//! Source: the page "Message filtering" of Apache RocketMQ's documentation.

mod condition;
mod parser;
#[cfg(test)]
mod tests;
mod tokens;

use crate::message::View;
use bytes::Bytes;
use condition::Condition;
use kernel::api::lease;
use std::sync::Arc;

/// A longer expression is rejected.
pub const EXPRESSION_BYTES_MAX: usize = 16 * 1024;
/// An error quotes this much of an expression.
const QUOTED_BYTES_MAX: usize = 256;
/// The name of a message's tag in a condition.
const TAG: &str = "TAGS";

/// A parsed filter, which is cheap to clone. The default filter matches every message.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Filter(Option<Arc<Parsed>>);

#[derive(Debug, PartialEq)]
struct Parsed {
    condition: Condition,
    /// `KIND:EXPRESSION`, from which another node parses the same filter.
    source: Bytes,
}

/// The parser admits no NaN.
impl Eq for Filter {}

impl Filter {
    /// Parses an expression of the kind `TAG` or `SQL92`. Old clients name no kind and mean `TAG`.
    ///
    /// # Errors
    /// A sentence for the client. A syntax error gives its byte position.
    pub fn parse(kind: &str, expression: &str) -> Result<Filter, String> {
        if expression.len() > EXPRESSION_BYTES_MAX {
            return Err(format!("the filter expression is longer than {EXPRESSION_BYTES_MAX} bytes"));
        }
        let condition = match kind {
            "" | "TAG" if matches!(expression.trim(), "" | "*") => return Ok(Filter(None)),
            "" | "TAG" => any_tag(expression)?,
            "SQL92" => parser::parse(expression).map_err(|error| {
                let start = &expression[..expression.floor_char_boundary(QUOTED_BYTES_MAX)];
                format!("the filter expression `{start}` is invalid: {error}")
            })?,
            _ => return Err("the filter type is neither TAG nor SQL92".to_owned()),
        };
        Ok(Filter(Some(Arc::new(Parsed { condition, source: format!("{kind}:{expression}").into() }))))
    }

    /// The filter in the form that a shard runs. `None` if every message matches.
    pub fn for_leases(&self) -> Option<lease::Filter> {
        let source = self.0.as_ref()?.source.clone();
        let filter = self.clone();
        Some(lease::Filter::new(move |origin, record| filter.matches(&View::of(*record, origin))).with_source(source))
    }

    /// Rebuilds the result of [`Filter::for_leases`] on another node.
    pub fn compile(source: &[u8]) -> Option<lease::Filter> {
        let (kind, expression) = str::from_utf8(source).ok()?.split_once(':')?;
        Filter::parse(kind, expression).ok()?.for_leases()
    }

    /// True if the caller need not look at messages.
    pub fn is_all(&self) -> bool {
        self.0.is_none()
    }

    pub fn matches(&self, message: &View<'_>) -> bool {
        self.matches_properties(|name| if name == TAG { message.tag() } else { message.property(name) })
    }

    /// Evaluates the filter on any source of properties. An unknown outcome does not match.
    pub fn matches_properties<'a>(&self, property: impl Fn(&str) -> Option<&'a str>) -> bool {
        self.0.as_ref().is_none_or(|parsed| parsed.condition.evaluate(&property) == Some(true))
    }
}

/// Reads `a || b` as `TAGS IN ('a', 'b')`.
fn any_tag(expression: &str) -> Result<Condition, String> {
    let tags: Vec<_> = expression.split("||").map(str::trim).filter(|tag| !tag.is_empty()).map(Box::from).collect();
    if tags.is_empty() {
        return Err("the filter expression names no tag".to_owned());
    }
    Ok(Condition::one_of(TAG.into(), tags))
}
