// SPDX-License-Identifier: Apache-2.0
//! Regular expressions with look-ahead and look-behind, which RabbitMQ's users write in policies and permissions.
//!
//! Owns: finding the assertions in an expression, and matching them in linear time.
//! Must not know: what the names refer to.
//!
//! One pass over the name finds every position at which one assertion holds. A look-ahead makes that pass backwards.
//! The outer expression has an empty named group in each assertion's place, and a last pass enters such a group only at
//! those positions.

use regex_automata::PatternID;
use regex_automata::nfa::thompson::{self, NFA, State, WhichCaptures};
use regex_automata::util::primitives::StateID;
use regex_automata::util::syntax;

const ASSERTIONS_MAX: usize = 8;
/// The opening of each kind of assertion, whether that kind looks ahead, and whether that kind wants a match.
const OPENINGS: [(&str, bool, bool); 4] =
    [("(?=", true, true), ("(?!", true, false), ("(?<=", false, true), ("(?<!", false, false)];
const IGNORE_CASE: &str = "(?i)";

/// A compiled expression with at least one assertion.
pub struct LookAround {
    pub(super) text: String,
    outer: NFA,
    assertions: Vec<Assertion>,
}

struct Assertion {
    /// The index of the group that stands in. `None` if the compiler has dropped that group.
    group: Option<usize>,
    /// The automaton of a look-ahead reads backwards.
    automaton: NFA,
    is_ahead: bool,
    wants_match: bool,
}

impl LookAround {
    /// Returns `None` if the expression has no assertion. All automata together take at most `bytes_max`.
    ///
    /// # Errors
    /// The reason why the expression is malformed, unsupported or too large.
    pub(super) fn compile(text: &str, bytes_max: usize) -> Result<Option<LookAround>, String> {
        let (flags, body) = text.strip_prefix(IGNORE_CASE).map_or(("", text), |body| (IGNORE_CASE, body));
        let mut outer = flags.to_owned();
        let mut assertions = Vec::new();
        let mut copied = 0;
        let mut has_flags = false;
        let mut parentheses = parentheses(body);
        while let Some((at, _)) = parentheses.next() {
            let rest = &body[at..];
            let Some((opening, is_ahead, wants_match)) = OPENINGS.into_iter().find(|kind| rest.starts_with(kind.0))
            else {
                has_flags |= rest.strip_prefix("(?").is_some_and(|rest| !rest.starts_with([':', 'P', '<']));
                continue;
            };
            let mut depth = 1;
            let closes = |(_, step): &(usize, i32)| {
                depth += step;
                depth == 0
            };
            let (end, _) = parentheses.find(closes).ok_or("a look-around is not closed")?;
            if assertions.len() == ASSERTIONS_MAX {
                return Err(format!("an expression has at most {ASSERTIONS_MAX} look-arounds"));
            }
            let config = thompson::Config::new().reverse(is_ahead).which_captures(WhichCaptures::None);
            let inner = format!("{flags}{}", &body[at + opening.len()..end]);
            let automaton = automaton(&inner, config, bytes_max / 2 / ASSERTIONS_MAX)
                .map_err(|cause| format!("inside a look-around: {cause}"))?;
            outer += &format!("{}(?P<{}>)", &body[copied..at], group_name(assertions.len()));
            assertions.push(Assertion { group: None, automaton, is_ahead, wants_match });
            copied = end + 1;
        }
        if assertions.is_empty() {
            return Ok(None);
        }
        if has_flags {
            return Err(format!("beside a look-around, the only flag is {IGNORE_CASE} at the start"));
        }
        let outer = automaton(&(outer + &body[copied..]), thompson::Config::new(), bytes_max / 2)?;
        for (number, assertion) in assertions.iter_mut().enumerate() {
            assertion.group = outer.group_info().to_index(PatternID::ZERO, &group_name(number));
        }
        Ok(Some(LookAround { text: text.to_owned(), outer, assertions }))
    }

    pub(super) fn matches(&self, name: &[u8]) -> bool {
        let backwards: Vec<u8> = name.iter().rev().copied().collect();
        let positions = |assertion: &Assertion| {
            let mut found =
                match_ends(&assertion.automaton, if assertion.is_ahead { &backwards } else { name }, |_, _| true);
            if assertion.is_ahead {
                found.reverse();
            }
            found
        };
        let found: Vec<_> = self.assertions.iter().map(|assertion| (assertion, positions(assertion))).collect();
        let may_enter = |group, at: usize| {
            found.iter().all(|(assertion, found)| assertion.group != Some(group) || found[at] == assertion.wants_match)
        };
        match_ends(&self.outer, name, may_enter).contains(&true)
    }
}

fn group_name(number: usize) -> String {
    format!("look_around_{number}")
}

fn automaton(text: &str, config: thompson::Config, bytes_max: usize) -> Result<NFA, String> {
    let mut compiler = thompson::Compiler::new();
    compiler.syntax(syntax::Config::new().unicode(false).utf8(false));
    compiler.configure(config.utf8(false).nfa_size_limit(Some(bytes_max)));
    compiler
        .build(text)
        .map_err(|error| std::error::Error::source(&error).map_or(error.to_string(), ToString::to_string))
}

/// The position of each parenthesis that is no literal, with 1 for an opening one and -1 for a closing one.
fn parentheses(text: &str) -> impl Iterator<Item = (usize, i32)> {
    let mut is_escaped = false;
    let mut class_depth = 0;
    let mut class_start = 0;
    text.bytes().enumerate().filter_map(move |(at, byte)| {
        match byte {
            _ if std::mem::take(&mut is_escaped) => {}
            b'\\' => is_escaped = true,
            b'[' => (class_depth, class_start) = (class_depth + 1, at + 1),
            b'^' if class_depth > 0 && at == class_start && text.as_bytes()[at - 1] == b'[' => class_start += 1,
            // A bracket at the start of a class is a literal.
            b']' if class_depth > 0 && at > class_start => class_depth -= 1,
            b'(' if class_depth == 0 => return Some((at, 1)),
            b')' if class_depth == 0 => return Some((at, -1)),
            _ => {}
        }
        None
    })
}

/// Tells for each position from 0 to the length of `name` whether a match ends there. A match may start anywhere.
fn match_ends(automaton: &NFA, name: &[u8], may_enter: impl Fn(usize, usize) -> bool) -> Vec<bool> {
    let mut ends = vec![false; name.len() + 1];
    let mut visited_at = vec![usize::MAX; automaton.states().len()];
    let mut here: Vec<StateID> = Vec::new();
    let mut next_position: Vec<StateID> = Vec::new();
    for (at, is_end) in ends.iter_mut().enumerate() {
        here.push(automaton.start_anchored());
        let byte = name.get(at).copied();
        while let Some(id) = here.pop() {
            if std::mem::replace(&mut visited_at[id.as_usize()], at) == at {
                continue;
            }
            match automaton.state(id) {
                State::ByteRange { trans } if byte.is_some_and(|byte| trans.matches_byte(byte)) => {
                    next_position.push(trans.next);
                }
                State::Sparse(transitions) => {
                    next_position.extend(byte.and_then(|byte| transitions.matches_byte(byte)))
                }
                State::Dense(transitions) => next_position.extend(byte.and_then(|byte| transitions.matches_byte(byte))),
                State::Look { look, next } if automaton.look_matcher().matches(*look, name, at) => here.push(*next),
                State::Capture { next, group_index, .. } if may_enter(group_index.as_usize(), at) => here.push(*next),
                State::Union { alternates } => here.extend_from_slice(alternates),
                State::BinaryUnion { alt1, alt2 } => here.extend([*alt1, *alt2]),
                State::Match { .. } => *is_end = true,
                State::ByteRange { .. } | State::Look { .. } | State::Capture { .. } | State::Fail => {}
            }
        }
        std::mem::swap(&mut here, &mut next_position);
    }
    ends
}
