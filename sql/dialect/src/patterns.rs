// SPDX-License-Identifier: Apache-2.0
//! Regular expressions, `SIMILAR TO`, and the escape character of `LIKE`.
//!
//! Source: PostgreSQL's manual, "Pattern Matching". Back references and lookaround are errors.

use crate::casts::text_list;
use crate::kernel::{Cell, Compiled, Operand, Row, builtin, by_row};
use datafusion::arrow::datatypes::DataType::{self, Boolean, Int64, Utf8};
use datafusion::common::{Result, exec_datafusion_err, not_impl_err};
use datafusion::functions::{regex, unicode};
use regex_automata::meta::Regex;
use regex_automata::util::captures::Captures;
use regex_automata::{Anchored, Input, MatchKind, Span};

pub(crate) const DECLARED: &str =
    "like_escape regexp_extract regexp_split_to_array regexp_substr similar_to_escape substring";

pub(crate) fn resolve(name: &str, operands: &[Operand]) -> Result<Option<Operand>> {
    let texts = || operands.iter().map(|operand| operand.to(&Utf8)).collect::<Result<Vec<_>>>();
    Ok(Some(match (name, operands) {
        ("like_escape", [_, _]) => by_row(name, texts()?, Utf8, |row| Ok(Some(like_escape(row.text(0), row.text(1))))),
        ("similar_to_escape", [_, _]) => {
            by_row(name, texts()?, Utf8, |row| Ok(Some(similar(row.text(0), row.text(1)))))
        }
        ("regexp_like", [_, _] | [_, _, _]) => searching(name, texts()?, 2, Boolean, is_match),
        ("regexp_match", [_, _] | [_, _, _]) => searching(name, texts()?, 2, text_list(), |pattern, row| {
            pattern.find(row.text(0), 0)?;
            Some(pattern.groups().map(|group| pattern.group(row.text(0), group)).collect::<Vec<_>>())
        }),
        ("substring", [_, pattern]) if pattern.is_text() => searching(name, texts()?, 2, Utf8, |pattern, row| {
            pattern.find(row.text(0), 0)?;
            pattern.group(row.text(0), pattern.groups().start)
        }),
        ("substring", _) => builtin(&unicode::substr(), operands)?,
        ("regexp_substr", [_, _]) => searching(name, texts()?, 2, Utf8, |pattern, row| {
            Some(row.text(0)[pattern.find(row.text(0), 0)?].to_owned())
        }),
        ("regexp_replace", [_, _, _] | [_, _, _, _]) => searching(name, texts()?, 3, Utf8, |pattern, row| {
            Some(pattern.replace(row.text(0), row.text(2), row.count() > 3 && row.text(3).contains('g')))
        }),
        ("regexp_split_to_array", [_, _] | [_, _, _]) => {
            searching(name, texts()?, 2, text_list(), |pattern, row| Some(pattern.split(row.text(0))))
        }
        ("regexp_count" | "regexp_instr", [text, pattern, rest @ ..]) => {
            let function = if name == "regexp_count" { regex::regexp_count() } else { regex::regexp_instr() };
            let found = builtin(&function, &[&[text.to(&Utf8)?, translated(pattern.to(&Utf8)?, None)], rest].concat())?;
            // DataFusion gives 0 for a null.
            let operands = [found.to(&Int64)?, text.to(&Utf8)?, pattern.to(&Utf8)?];
            by_row("unless_null", operands, Int64, |row| Ok(Some(row.integer(0))))
        }
        // Flink's function has Java's syntax, and prefers the first alternative.
        ("regexp_extract", [text, pattern, group @ ..]) if group.len() < 2 => {
            let group = group.first().unwrap_or(&Operand::constant(0i64)).to(&Int64)?;
            let mut compiled = Compiled::NONE;
            by_row(name, [text.to(&Utf8)?, pattern.to(&Utf8)?, group], Utf8, move |row| {
                let pattern = compiled.get(row.text(1), Pattern::leftmost_first)?;
                Ok(pattern
                    .find(row.text(0), 0)
                    .and_then(|_| pattern.group(row.text(0), row.integer(2).try_into().ok()?)))
            })
        }
        _ => return Ok(None),
    }))
}

pub(crate) fn matches(text: &Operand, pattern: &Operand, flags: &str) -> Result<Operand> {
    let operands = vec![text.to(&Utf8)?, pattern.to(&Utf8)?, Operand::constant(flags)];
    Ok(searching("regexp_like", operands, 2, Boolean, is_match))
}

fn is_match(pattern: &mut Pattern, row: &Row) -> Option<bool> {
    Some(pattern.first.is_match(row.text(0)))
}

/// The operands are the text, the pattern, and further texts.
fn searching<T: Cell + 'static>(
    name: &str,
    mut operands: Vec<Operand>,
    flags_at: usize,
    result: DataType,
    run: fn(&mut Pattern, &Row) -> Option<T>,
) -> Operand {
    operands[1] = translated(operands[1].clone(), operands.get(flags_at).cloned());
    let mut compiled = Compiled::NONE;
    by_row(name, operands, result, move |row| Ok(run(compiled.get(row.text(1), Pattern::leftmost_longest)?, row)))
}

fn translated(pattern: Operand, flags: Option<Operand>) -> Operand {
    let operands = [pattern, flags.unwrap_or_else(|| Operand::constant(""))];
    by_row("translate_regex", operands, Utf8, |row| translate(row.text(0), row.text(1)).map(Some))
}

/// The same pattern in the syntax of Rust's library.
fn translate(pattern: &str, flags: &str) -> Result<String> {
    let mut ours = "(?s)".to_owned();
    for flag in flags.chars() {
        ours += match flag {
            'i' => "(?i)",
            'c' => "(?-i)",
            'n' | 'm' => "(?m-s)",
            'x' => "(?x)",
            'g' | 's' => "",
            _ => return not_impl_err!("A regular expression takes only the flags c, g, i, m, n, s and x."),
        };
    }
    let spellings = [
        (r"\y", r"\b"),
        (r"\Y", r"\B"),
        (r"\m", r"\b{start}"),
        (r"\M", r"\b{end}"),
        (r"\Z", r"\z"),
        (r"\b", r"\x08"),
        (r"\B", r"\\"),
        (r"\<", "<"),
        (r"\>", ">"),
        (r"\d", "[0-9]"),
        (r"\D", "[^0-9]"),
        ("[:alpha:]", r"\p{Alphabetic}"),
        ("[:alnum:]", r"\p{Alphabetic}0-9"),
        ("[:upper:]", r"\p{Uppercase}"),
        ("[:lower:]", r"\p{Lowercase}"),
    ];
    let mut rest = pattern;
    let mut is_in_class = false;
    while let Some(letter) = rest.chars().next() {
        let token_bytes = match letter {
            '\\' => rest.chars().take(2).map(char::len_utf8).sum(),
            '[' if is_in_class && rest.starts_with("[:") => rest.find(":]").map_or(1, |end| end + 2),
            _ => letter.len_utf8(),
        };
        let same = &rest[..token_bytes];
        let (old, new) = spellings.into_iter().find(|(old, _)| *old == same).unwrap_or((same, same));
        match old {
            // Rust's library has nested classes, and operators on classes.
            "[" | "&" | "~" if is_in_class => ours.push('\\'),
            "[" => is_in_class = true,
            "]" => is_in_class = false,
            _ => {}
        }
        ours += new;
        rest = &rest[old.len()..];
    }
    Ok(ours)
}

#[derive(Clone)]
struct Pattern {
    first: Regex,
    /// Finds the longest match from a known start. PostgreSQL prefers that match to the first alternative.
    longest: Option<Regex>,
    captures: Captures,
}

fn compile(pattern: &str, kind: MatchKind) -> Result<Regex> {
    Regex::builder().configure(Regex::config().match_kind(kind)).build(pattern).map_err(|error| {
        let reason = error.syntax_error().map_or_else(|| error.to_string(), ToString::to_string);
        exec_datafusion_err!("A regular expression is invalid ({}).", reason.lines().last().unwrap_or_default())
    })
}

impl Pattern {
    fn leftmost_first(pattern: &str) -> Result<Pattern> {
        let first = compile(pattern, MatchKind::LeftmostFirst)?;
        Ok(Pattern { captures: first.create_captures(), first, longest: None })
    }

    fn leftmost_longest(pattern: &str) -> Result<Pattern> {
        let is_lazy = ["*?", "+?", "??", "}?"].iter().any(|quantifier| pattern.contains(quantifier));
        let longest = (pattern.contains('|') && !is_lazy).then(|| compile(pattern, MatchKind::All)).transpose()?;
        Ok(Pattern { longest, ..Pattern::leftmost_first(pattern)? })
    }

    fn find(&mut self, text: &str, from: usize) -> Option<Span> {
        self.first.search_captures(&Input::new(text).range(from..), &mut self.captures);
        if let Some(longest) = &self.longest {
            let found = self.captures.get_group(0)?;
            let rest = Input::new(text).range(found.start..).anchored(Anchored::Yes);
            if longest.search_half(&rest)?.offset() > found.end {
                longest.search_captures(&rest, &mut self.captures);
            }
        }
        self.captures.get_group(0)
    }

    fn find_after(&mut self, text: &str, last: Span) -> Option<Span> {
        let skipped_bytes = if last.is_empty() { text[last.end..].chars().next()?.len_utf8() } else { 0 };
        self.find(text, last.end + skipped_bytes)
    }

    /// The groups in parentheses, or else the whole match.
    fn groups(&self) -> std::ops::Range<usize> {
        usize::from(self.captures.group_len() > 1)..self.captures.group_len()
    }

    fn group(&self, text: &str, group: usize) -> Option<String> {
        Some(text[self.captures.get_group(group)?].to_owned())
    }

    fn replace(&mut self, text: &str, replacement: &str, is_global: bool) -> String {
        let mut result = String::with_capacity(text.len());
        let mut copied = 0;
        let mut next = self.find(text, 0);
        while let Some(found) = next {
            result += &text[copied..found.start];
            let mut letters = replacement.chars().peekable();
            while let Some(letter) = letters.next() {
                match letters.next_if(|next| letter == '\\' && matches!(next, '1'..='9' | '&' | '\\')) {
                    None | Some('\\') => result.push(letter),
                    Some(group) => result.extend(self.group(text, group.to_digit(10).unwrap_or(0) as usize)),
                }
            }
            copied = found.end;
            next = if is_global { self.find_after(text, found) } else { None };
        }
        result + &text[copied..]
    }

    fn split(&mut self, text: &str) -> Vec<Option<String>> {
        let mut parts = Vec::new();
        let mut copied = 0;
        let mut next = self.find(text, 0);
        while let Some(found) = next {
            if found.end > copied && found.start < text.len() {
                parts.push(Some(text[copied..found.start].to_owned()));
                copied = found.end;
            }
            next = self.find_after(text, found);
        }
        parts.push(Some(text[copied..].to_owned()));
        parts
    }
}

/// The regular expression for a pattern of `SIMILAR TO`.
fn similar(pattern: &str, escape: &str) -> String {
    let mut regex = "^(?:".to_owned();
    let mut bracket_depth = 0usize;
    let mut letters = pattern.chars();
    while let Some(letter) = letters.next() {
        match letter {
            _ if escape.starts_with(letter) => regex.extend(letters.next().into_iter().flat_map(|next| ['\\', next])),
            '\\' => regex += r"\\",
            '[' | ']' => {
                bracket_depth = bracket_depth.saturating_add_signed(if letter == '[' { 1 } else { -1 });
                regex.push(letter);
            }
            _ if bracket_depth > 0 => regex.push(letter),
            '%' => regex += ".*",
            '_' => regex.push('.'),
            '.' | '^' | '$' => regex.extend(['\\', letter]),
            _ => regex.push(letter),
        }
    }
    regex + ")$"
}

/// The same pattern with the backslash as its escape character, which is the only one that DataFusion knows.
fn like_escape(pattern: &str, escape: &str) -> String {
    let escape = escape.chars().next();
    let mut converted = String::new();
    let mut is_escaped = false;
    for letter in pattern.chars() {
        if !is_escaped && Some(letter) == escape {
            is_escaped = true;
            continue;
        }
        if letter == '\\' || (is_escaped && matches!(letter, '%' | '_')) {
            converted.push('\\');
        }
        converted.push(letter);
        is_escaped = false;
    }
    converted
}
