// SPDX-License-Identifier: Apache-2.0
//! The regular expressions of JSON Schema (ECMA-262), matched with counted steps.
//!
//! Owns: the translation into the syntax of `regex`, and the simulation of the automaton.
//! Must not know: keywords.
//!
//! Each look-around has an automaton of its own, and an empty named group stands in its place. A back-reference and a
//! look-around inside a look-around are refused.

use crate::bounds::Steps;
use crate::errors::{Invalid, ParseError, Short};
use regex_automata::PatternID;
use regex_automata::nfa::thompson::{self, NFA, State};
use regex_automata::util::primitives::StateID;
use regex_automata::util::syntax;

/// The opening of each kind of look-around, whether that kind looks ahead, and whether that kind wants a match.
const OPENINGS: [(&str, bool, bool); 4] =
    [("(?=", true, true), ("(?!", true, false), ("(?<=", false, true), ("(?<!", false, false)];
const LOOK_AROUNDS_MAX: usize = 16;
const GROUP_DEPTH_MAX: u32 = 40;
const SPACES: &str = r"\t-\r \xA0\u1680\u2000-\u200A\u2028\u2029\u202F\u205F\u3000\uFEFF";

/// The room that is left for the patterns of one schema. A schema that needs more is refused.
pub(super) struct PatternBudget {
    count: usize,
    text_bytes: usize,
    /// Folding the case of one large class takes milliseconds, so patterns with flags get less room.
    flagged_text_bytes: usize,
    automaton_bytes: usize,
}

impl PatternBudget {
    pub(super) fn new() -> PatternBudget {
        PatternBudget { count: 1000, text_bytes: 32 << 10, flagged_text_bytes: 512, automaton_bytes: 8 << 20 }
    }
}

pub(super) struct Pattern {
    pub text: String,
    automaton: NFA,
    look_arounds: Vec<LookAround>,
}

struct LookAround {
    /// The first slot of the group that stands in. `None` if the compiler has dropped that group.
    slot: Option<usize>,
    automaton: NFA,
    is_ahead: bool,
    wants_match: bool,
}

/// The memory of a simulation, kept between matches. A look-around uses the second half.
pub(super) type Scratch = [Threads; 2];

#[derive(Default)]
pub(super) struct Threads {
    /// For each state, the `clock` at its last visit.
    visited: Vec<u64>,
    clock: u64,
    here: Vec<StateID>,
    next: Vec<StateID>,
}

/// Where a match must lie.
#[derive(Clone, Copy)]
enum Span {
    Anywhere,
    From(usize),
    Until(usize),
}

impl Pattern {
    pub(super) fn compile(text: &str, capacity: &mut PatternBudget) -> Result<Pattern, ParseError> {
        let is_flag = |letter: char| letter.is_ascii_lowercase() || matches!(letter, 'R' | 'U' | '-');
        let has_flags = text.split("(?").skip(1).any(|rest| rest.starts_with(is_flag));
        take(&mut capacity.count, 1)?;
        take(&mut capacity.text_bytes, text.len())?;
        take(&mut capacity.flagged_text_bytes, if has_flags { text.len() } else { 0 })?;
        let compile = |capacity: &mut PatternBudget| {
            let (outer, inner) = translate(text)?;
            let automaton = build(&outer, capacity)?;
            let groups = automaton.group_info();
            let mut look_arounds = Vec::new();
            for (number, (inner, is_ahead, wants_match)) in inner.into_iter().enumerate() {
                let group = groups.to_index(PatternID::ZERO, &format!("look_around_{number}"));
                let slot = group.and_then(|group| groups.slot(PatternID::ZERO, group));
                look_arounds.push(LookAround { slot, automaton: build(&inner, capacity)?, is_ahead, wants_match });
            }
            Ok(Pattern { text: text.to_owned(), automaton, look_arounds })
        };
        compile(capacity).map_err(|error: ParseError| error.within(&format!("the pattern {}", Short(text))))
    }

    fn automata(&self) -> impl Iterator<Item = &NFA> {
        self.look_arounds.iter().map(|look| &look.automaton).chain([&self.automaton])
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.text.len() + self.automata().map(NFA::memory_usage).sum::<usize>()
    }

    pub(super) fn state_count(&self) -> usize {
        self.automata().map(|automaton| automaton.states().len()).sum()
    }

    /// Whether the pattern matches somewhere in `text`. Fails when the steps run out.
    pub(super) fn is_match(&self, text: &str, scratch: &mut Scratch, steps: &mut Steps) -> Result<bool, Invalid> {
        let [outer, inner] = scratch;
        let mut may_enter = |slot: usize, at: usize, steps: &mut Steps| {
            let Some(look) = self.look_arounds.iter().find(|look| look.slot == Some(slot)) else { return Ok(true) };
            let span = if look.is_ahead { Span::From(at) } else { Span::Until(at) };
            Ok(simulate(&look.automaton, text, span, inner, steps, &mut |_, _, _| Ok(true))? == look.wants_match)
        };
        simulate(&self.automaton, text, Span::Anywhere, outer, steps, &mut may_enter)
    }
}

fn take(left: &mut usize, wanted: usize) -> Result<(), ParseError> {
    *left = left.checked_sub(wanted).ok_or_else(too_large)?;
    Ok(())
}

fn too_large() -> ParseError {
    ParseError::TooComplex("the schema's patterns are too many or too large".to_owned())
}

fn build(text: &str, capacity: &mut PatternBudget) -> Result<NFA, ParseError> {
    let mut compiler = thompson::Compiler::new();
    compiler.syntax(syntax::Config::new().nest_limit(GROUP_DEPTH_MAX));
    compiler.configure(thompson::Config::new().nfa_size_limit(Some(capacity.automaton_bytes)));
    let automaton = compiler.build(text).map_err(|error| match std::error::Error::source(&error) {
        // The last line is the reason, and the lines before show the translated text.
        Some(cause) => {
            let cause = cause.to_string();
            ParseError::Malformed(cause.lines().last().unwrap_or_default().trim_start_matches("error: ").to_owned())
        }
        None => too_large(),
    })?;
    take(&mut capacity.automaton_bytes, automaton.memory_usage())?;
    Ok(automaton)
}

/// The text of a look-around, whether that one looks ahead, and whether that one wants a match.
type Inner = (String, bool, bool);

fn translate(text: &str) -> Result<(String, Vec<Inner>), ParseError> {
    let flags = if text.starts_with("(?i)") { "(?i)" } else { "" };
    let mut out = String::new();
    let mut inner = Vec::new();
    // The open look-around: its start in `out`, the depth around it, and its kind.
    let mut open = None;
    let mut depth = 0_usize;
    let mut in_class = false;
    let mut rest = text.chars();
    loop {
        let opening = OPENINGS.into_iter().find(|kind| rest.as_str().starts_with(kind.0));
        let Some(letter) = rest.next() else { return Ok((out + if open.is_some() { "(" } else { "" }, inner)) };
        match (letter, opening) {
            ('\\', _) => {
                let escaped =
                    rest.next().ok_or_else(|| ParseError::Malformed("the last escape is empty".to_owned()))?;
                out += &escape(escaped, in_class);
                // In `[\w-.]`, the dash is a literal.
                if in_class && "dDwWsS".contains(escaped) && rest.as_str().starts_with('-') {
                    out.push('\\');
                }
            }
            ('[' | '&' | '~', _) if in_class => out.extend(['\\', letter]),
            ('[' | ']', _) => {
                in_class = letter == '[';
                out.push(letter);
            }
            _ if in_class => out.push(letter),
            ('(', Some((opening, is_ahead, wants_match))) if open.is_none() && inner.len() < LOOK_AROUNDS_MAX => {
                rest.nth(opening.len() - 2);
                open = Some((out.len(), depth, is_ahead, wants_match));
            }
            ('(', _) => {
                depth += 1;
                out.push(letter);
            }
            (')', _) => match open.take_if(|(_, outer_depth, ..)| *outer_depth == depth) {
                Some((start, _, is_ahead, wants_match)) => {
                    let body = out.split_off(start);
                    out += &format!("(?P<look_around_{}>)", inner.len());
                    inner.push((format!("{flags}{body}"), is_ahead, wants_match));
                }
                None => {
                    depth = depth.saturating_sub(1);
                    out.push(letter);
                }
            },
            _ => out.push(letter),
        }
    }
}

/// ECMA-262 means only ASCII by digits and words.
fn escape(letter: char, in_class: bool) -> String {
    match letter {
        'd' => "[0-9]".to_owned(),
        'D' => "[^0-9]".to_owned(),
        'w' => "[0-9A-Za-z_]".to_owned(),
        'W' => "[^0-9A-Za-z_]".to_owned(),
        's' => format!("[{SPACES}]"),
        'S' => format!("[^{SPACES}]"),
        'b' if in_class => r"\x08".to_owned(),
        'b' | 'B' => format!(r"(?-u:\{letter})"),
        '0' => r"\x00".to_owned(),
        '<' | '>' | '\u{80}'.. => letter.to_string(),
        _ => format!(r"\{letter}"),
    }
}

type Gate<'a> = dyn FnMut(usize, usize, &mut Steps) -> Result<bool, Invalid> + 'a;

/// Follows all paths through the automaton at once. `may_enter` guards a group's slot at a position.
fn simulate(
    automaton: &NFA,
    text: &str,
    span: Span,
    threads: &mut Threads,
    steps: &mut Steps,
    may_enter: &mut Gate,
) -> Result<bool, Invalid> {
    let Threads { visited, clock, here, next } = threads;
    visited.resize(visited.len().max(automaton.states().len()), 0);
    here.clear();
    next.clear();
    let (first, last, is_anchored) = match span {
        Span::Anywhere => (0, text.len(), automaton.is_always_start_anchored()),
        Span::From(at) => (at, text.len(), true),
        Span::Until(at) => (0, at, false),
    };
    for at in first..=last {
        *clock += 1;
        if (at == first || !is_anchored) && text.is_char_boundary(at) {
            here.push(automaton.start_anchored());
        } else if is_anchored && here.is_empty() {
            break;
        }
        let byte = text.as_bytes().get(at).copied();
        while let Some(id) = here.pop() {
            steps.spend(1)?;
            if std::mem::replace(&mut visited[id.as_usize()], *clock) == *clock {
                continue;
            }
            match automaton.state(id) {
                State::ByteRange { trans } if byte.is_some_and(|byte| trans.matches_byte(byte)) => {
                    next.push(trans.next)
                }
                State::Sparse(transitions) => next.extend(byte.and_then(|byte| transitions.matches_byte(byte))),
                State::Dense(transitions) => next.extend(byte.and_then(|byte| transitions.matches_byte(byte))),
                State::Look { look, next } if automaton.look_matcher().matches(*look, text.as_bytes(), at) => {
                    here.push(*next);
                }
                State::Union { alternates } => here.extend(alternates.iter()),
                State::BinaryUnion { alt1, alt2 } => here.extend([alt1, alt2]),
                State::Capture { next, slot, .. } if may_enter(slot.as_usize(), at, steps)? => here.push(*next),
                State::Match { .. } if at == last || !matches!(span, Span::Until(_)) => return Ok(true),
                _ => {}
            }
        }
        std::mem::swap(here, next);
    }
    Ok(false)
}
