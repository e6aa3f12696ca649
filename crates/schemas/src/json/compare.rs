// SPDX-License-Identifier: Apache-2.0
//! Whether one JSON Schema accepts every value that another accepts.
//!
//! Owns: the proof for each constraint, and the codes of failed proofs.
//! Must not know: compatibility levels.
//!
//! Each constraint of the reader must follow from the writer's constraints. A constraint without a proof is a fault.
//! Two exceptions follow Confluent's registry: a property with a default may become required, and the reader's `oneOf`
//! counts as `anyOf`.

use super::check::Checker;
use super::{ALL_TYPES, ANYTHING, ARRAY, BOOLEAN, FRACTION, NOTHING, NULL, NUMBER, OBJECT, STRING, Types};
use super::{Arrays, Count, Json, Limit, Logic, Node, Numbers, Objects, Strings, type_names, type_of};
use crate::document::{Document, Number};
use crate::errors::Short;
use crate::findings::Findings;
use std::cmp::Ordering;
use std::collections::BTreeSet;

pub(crate) fn compare(reader: &Json, writer: &Json, findings: &mut Findings) {
    Sides { reader, writer, is_swapped: false }.covers_all(reader.root, [writer.root], findings);
}

#[derive(Clone, Copy)]
struct Sides<'a> {
    reader: &'a Json,
    writer: &'a Json,
    /// `not` and `if` compare in the other direction too.
    is_swapped: bool,
}

/// The values that have one of `types` and meet all `nodes` of the writer. The nodes include their own `all_of`.
#[derive(Clone)]
struct Written {
    nodes: BTreeSet<usize>,
    types: Types,
}

impl Written {
    fn of_types(types: Types) -> Written {
        Written { nodes: BTreeSet::new(), types }
    }
}

impl<'a> Sides<'a> {
    fn nodes<'w>(self, written: &'w Written) -> impl Iterator<Item = &'a Node> + Clone + use<'a, 'w> {
        written.nodes.iter().map(move |node| &self.writer.nodes[*node])
    }

    fn narrow(self, written: &Written, more: impl IntoIterator<Item = usize>, findings: &mut Findings) -> Written {
        let mut written = written.clone();
        let mut pending = Vec::from_iter(more);
        findings.proceed(written.nodes.len());
        while let Some(index) = pending.pop() {
            let node = &self.writer.nodes[index];
            written.types &= node.types;
            if index != ANYTHING && written.nodes.insert(index) && findings.proceed(2 + node.all_of.len()) {
                pending.extend(&node.all_of);
            }
        }
        written
    }

    fn covers_all(self, reader: usize, writers: impl IntoIterator<Item = usize>, findings: &mut Findings) {
        let written = self.narrow(&Written::of_types(ALL_TYPES), writers, findings);
        self.covers(reader, &written, findings);
    }

    fn proves(self, reader: usize, writer: usize, findings: &mut Findings) -> bool {
        findings.trial(|trial| self.covers_all(reader, [writer], trial))
    }

    /// Whether the writer's node accepts all that the reader's node accepts.
    fn proves_reverse(self, reader: usize, writer: usize, findings: &mut Findings) -> bool {
        let swapped = Sides { reader: self.writer, writer: self.reader, is_swapped: !self.is_swapped };
        swapped.proves(writer, reader, findings)
    }

    fn covers(self, reader: usize, written: &Written, findings: &mut Findings) {
        if reader == ANYTHING || written.types == 0 {
            return;
        }
        let start = [reader, usize::from(self.is_swapped), usize::from(written.types)];
        findings.pair(start.into_iter().chain(written.nodes.iter().copied()).collect(), |findings| {
            if self.covers_listed(reader, written, findings) {
                return;
            }
            let is_union = |node: &usize| self.writer.nodes[*node].branches().is_some();
            // Versions of a schema are alike, so the union in the nearest place is the most likely counterpart.
            let Some(union) = written.nodes.iter().copied().filter(is_union).min_by_key(|node| node.abs_diff(reader))
            else {
                return self.constraints(reader, written, findings);
            };
            // Each split of a union multiplies the cases, so a proof without a split comes first.
            let mut unsplit = written.clone();
            if self.reader.nodes[reader].branches().is_some() {
                unsplit.nodes.retain(|node| !is_union(node));
            }
            if !findings.trial(|trial| self.constraints(reader, &unsplit, trial)) {
                self.covers_branches(reader, written, union, findings);
            }
        });
    }

    fn covers_branches(self, reader: usize, written: &Written, union: usize, findings: &mut Findings) {
        let mut others = written.clone();
        others.nodes.remove(&union);
        for branch in self.writer.nodes[union].branches().unwrap_or_default() {
            if !findings.proceed(1) {
                return;
            }
            let narrowed = self.narrow(&others, [*branch], findings);
            self.covers(reader, &narrowed, findings);
        }
    }

    /// Tries each value if the writer has a list of values. Tells whether the writer has one.
    fn covers_listed(self, reader: usize, written: &Written, findings: &mut Findings) -> bool {
        let values: Box<dyn Iterator<Item = &str>> = match self.nodes(written).find_map(|node| node.values.as_ref()) {
            Some(values) => Box::new(values.iter().map(String::as_str)),
            None if written.types & !(NULL | BOOLEAN) == 0 => Box::new(["null", "false", "true"].into_iter()),
            None => return false,
        };
        for text in values {
            if !findings.proceed(8 + text.len()) {
                break;
            }
            let Ok(document) = Document::parse(text) else { continue };
            let value = document.root();
            // A check that meets a bound proves nothing.
            let mut writer = Checker::new(self.writer, &mut findings.steps);
            let is_written = type_of(value) & written.types != 0
                && written.nodes.iter().all(|node| writer.trial(*node, value, &mut []).unwrap_or(true));
            if is_written && Checker::new(self.reader, &mut findings.steps).trial(reader, value, &mut []) != Ok(true) {
                let has_type = self.reader.nodes[reader].types & type_of(value) != 0;
                let code = if has_type { "ENUM_ARRAY_NARROWED" } else { "TYPE_NARROWED" };
                findings.report(code, format_args!("the reader refuses the writer's value {}", Short(text)));
            }
        }
        true
    }

    fn constraints(self, reader: usize, written: &Written, findings: &mut Findings) {
        let node = &self.reader.nodes[reader];
        if written.types & !node.types != 0 {
            let code = if written.types & node.types == 0 { "TYPE_CHANGED" } else { "TYPE_NARROWED" };
            let refused = type_names(written.types & !node.types);
            return findings.report(code, format_args!("the writer allows {refused}, which the reader refuses"));
        }
        if node.values.is_some() {
            return findings.report("ENUM_ADDED", "the reader lists its values, and the writer does not");
        }
        if let Some(numbers) = node.numbers.as_ref().filter(|_| written.types & NUMBER != 0) {
            self.numbers(numbers, written, findings);
        }
        if let Some(strings) = node.strings.as_ref().filter(|_| written.types & STRING != 0) {
            self.strings(strings, written, findings);
        }
        if let Some(arrays) = node.arrays.as_ref().filter(|_| written.types & ARRAY != 0) {
            self.arrays(arrays, written, findings);
            self.unevaluated(reader, |node| node.arrays.as_ref()?.unevaluated, written, findings);
        }
        if let Some(objects) = node.objects.as_ref().filter(|_| written.types & OBJECT != 0) {
            self.objects(objects, written, findings);
            self.unevaluated(reader, |node| node.objects.as_ref()?.unevaluated, written, findings);
        }
        for part in &node.all_of {
            if findings.proceed(1) {
                self.covers(*part, written, findings);
            }
        }
        match &node.logic {
            None => {}
            Some(Logic::Union { branches, .. }) => self.union(reader, branches, written, findings),
            Some(Logic::Not(refused)) => self.negation(*refused, written, findings),
            Some(Logic::Condition { test, then, otherwise }) => {
                self.condition([*test, *then, *otherwise], written, findings)
            }
        }
    }

    fn union(self, reader: usize, branches: &[usize], written: &Written, findings: &mut Findings) {
        if !findings.proceed(branches.len() * written.nodes.len().max(1)) {
            return;
        }
        let mut candidates: Vec<_> =
            branches.iter().filter(|one| written.types & !self.reader.nodes[**one].types == 0).collect();
        // Trying the nearest branch first keeps the comparison of large, similar unions short.
        candidates.sort_by_cached_key(|one| written.nodes.iter().map(|node| node.abs_diff(**one)).min());
        let is_only_overlap =
            branches.iter().filter(|one| written.types & self.reader.nodes[**one].types != 0).count() == 1;
        match candidates[..] {
            [only] if is_only_overlap => self.covers(*only, written, findings),
            _ if candidates.iter().any(|one| findings.trial(|trial| self.covers(**one, written, trial))) => {}
            _ if written.types.count_ones() > 1 => {
                for types in (0..7).map(|bit| written.types & (1 << bit)) {
                    self.covers(reader, &Written { types, ..written.clone() }, findings);
                }
            }
            _ => {
                let types = type_names(written.types);
                findings.report(
                    "SUM_TYPE_NARROWED",
                    format_args!("no alternative of the reader accepts the writer's {types}"),
                );
            }
        }
    }

    fn negation(self, refused: usize, written: &Written, findings: &mut Findings) {
        let is_proven = self.reader.nodes[refused].types & written.types == 0
            || self.nodes(written).any(|node| match node.logic {
                Some(Logic::Not(theirs)) => self.proves_reverse(refused, theirs, findings),
                _ => false,
            });
        if !is_proven {
            findings.report("NOT_TYPE_EXTENDED", "the reader's \"not\" refuses values that the writer may allow");
        }
    }

    fn condition(self, [test, then, otherwise]: [usize; 3], written: &Written, findings: &mut Findings) {
        let counterpart = |node: &Node, findings: &mut Findings| match node.logic {
            Some(Logic::Condition { test: theirs, then, otherwise })
                if self.proves(test, theirs, findings) && self.proves_reverse(test, theirs, findings) =>
            {
                Some([then, otherwise])
            }
            _ => None,
        };
        let theirs: Vec<_> = self.nodes(written).filter_map(|node| counterpart(node, findings)).collect();
        for (side, (step, reader)) in [("then", then), ("else", otherwise)].into_iter().enumerate() {
            let narrowed = self.narrow(written, theirs.iter().map(|branches| branches[side]), findings);
            findings.at(step, |inner| self.covers(reader, &narrowed, inner));
        }
    }

    fn numbers(self, reader: &Numbers, written: &Written, findings: &mut Findings) {
        let writers = || self.nodes(written).filter_map(|node| node.numbers.as_deref());
        let lower: Vec<_> = writers().flat_map(|numbers| &numbers.lower).collect();
        let upper: Vec<_> = writers().flat_map(|numbers| &numbers.upper).collect();
        limits(&reader.lower, &lower, Ordering::Greater, ["MINIMUM_ADDED", "MINIMUM_INCREASED"], findings);
        limits(&reader.upper, &upper, Ordering::Less, ["MAXIMUM_ADDED", "MAXIMUM_DECREASED"], findings);
        let Some(divisor) = reader.multiple_of else { return };
        let mut steps: Vec<_> = writers().filter_map(|numbers| numbers.multiple_of).collect();
        let code = if steps.is_empty() { "MULTIPLE_OF_ADDED" } else { "MULTIPLE_OF_CHANGED" };
        if written.types & FRACTION == 0 {
            steps.push(Number::Signed(1));
        }
        if !steps.iter().any(|step| step.is_multiple_of(divisor)) {
            findings.report(code, format_args!("only the reader demands a multiple of {divisor}"));
        }
    }

    fn strings(self, reader: &Strings, written: &Written, findings: &mut Findings) {
        let writers = || self.nodes(written).filter_map(|node| node.strings.as_deref());
        counts(reader.length, writers().map(|strings| strings.length), "LENGTH", findings);
        let Some(pattern) = reader.pattern.map(|pattern| &self.reader.patterns[pattern].text) else { return };
        let theirs: Vec<_> = writers().filter_map(|one| Some(&self.writer.patterns[one.pattern?].text)).collect();
        if !theirs.contains(&pattern) {
            let code = if theirs.is_empty() { "PATTERN_ADDED" } else { "PATTERN_CHANGED" };
            findings.report(code, format_args!("only the reader demands the pattern {}", Short(pattern)));
        }
    }

    fn arrays(self, reader: &Arrays, written: &Written, findings: &mut Findings) {
        let writers: Vec<_> = self.nodes(written).filter_map(|node| node.arrays.as_deref()).collect();
        let closed_at = |arrays: &Arrays| if arrays.rest == Some(NOTHING) { arrays.prefix.len() } else { usize::MAX };
        let sizes = writers.iter().map(|one| Count { min: one.count.min, max: one.count.max.min(closed_at(one)) });
        let size = counts(reader.count, sizes, "ITEMS", findings);
        if reader.is_unique && size.max > 1 && !writers.iter().any(|arrays| arrays.is_unique) {
            findings.report("UNIQUE_ITEMS_ADDED", "only the reader demands unique items");
        }
        // The position after the longest prefix stands for all later positions.
        let longest = writers.iter().fold(reader.prefix.len(), |longest, arrays| longest.max(arrays.prefix.len()));
        for index in 0..size.max.min(longest + 1) {
            if !findings.proceed(4 + writers.len()) {
                return;
            }
            let item = |arrays: &Arrays| arrays.prefix.get(index).copied().or(arrays.rest).unwrap_or(ANYTHING);
            let step = if index < longest { format!("items/{index}") } else { "items".to_owned() };
            findings.at(&step, |inner| self.covers_all(item(reader), writers.iter().map(|one| item(one)), inner));
        }
        let Some((wanted, allowed)) = reader.contains else { return };
        let is_proven = writers.iter().filter_map(|arrays| arrays.contains).any(|(theirs, count)| {
            let has_few = allowed.max == usize::MAX
                || (count.max <= allowed.max && self.proves_reverse(wanted, theirs, findings));
            has_few && count.min >= allowed.min && self.proves(wanted, theirs, findings)
        });
        if !is_proven {
            findings.report("CONTAINS_NARROWED", "the reader's \"contains\" demands more than the writer's");
        }
    }

    fn objects(self, reader: &Objects, written: &Written, findings: &mut Findings) {
        let writers: Vec<_> = self.nodes(written).filter_map(|node| node.objects.as_deref()).collect();
        let size = |one: &&Objects| Count { min: one.count.min.max(one.required.len()), max: one.count.max };
        counts(reader.count, writers.iter().map(size), "PROPERTIES", findings);
        // Members that only the writer names matter only if the reader constrains the unnamed ones.
        let is_open = reader.patterns.is_empty() && reader.additional.is_none();
        let theirs = writers.iter().filter(|_| !is_open).flat_map(|objects| objects.members.keys());
        for name in reader.members.keys().chain(theirs.filter(|name| !reader.members.contains_key(*name))) {
            if !findings.proceed((8 + name.len() / 16) * (1 + writers.len())) {
                return;
            }
            findings.at("properties", |inner| inner.at(name, |inner| self.property(reader, &writers, name, inner)));
        }
        self.unnamed_properties(reader, &writers, findings);
        if let Some(names) = reader.names {
            let theirs = self.narrow(&Written::of_types(STRING), writers.iter().filter_map(|one| one.names), findings);
            findings.at("propertyNames", |inner| self.covers(names, &theirs, inner));
        }
        for (name, dependent) in &reader.dependents {
            let theirs = writers.iter().flat_map(|objects| &objects.dependents);
            if !findings.proceed((1 + name.len() / 16) * (writers.len() + theirs.clone().count())) {
                return;
            }
            if !writers.iter().any(|objects| applying(self.writer, objects, name, findings).contains(&NOTHING)) {
                let theirs = theirs.filter(|(their_name, _)| their_name == name).map(|(_, node)| *node);
                let narrowed = self.narrow(&Written { types: OBJECT, ..written.clone() }, theirs, findings);
                findings.at("dependencies", |inner| inner.at(name, |inner| self.covers(*dependent, &narrowed, inner)));
            }
        }
    }

    fn property(self, reader: &Objects, writers: &[&Objects], name: &str, findings: &mut Findings) {
        let is_required = |objects: &Objects| objects.members.get(name).is_some_and(|one| one.required_index.is_some());
        let declared = |objects: &Objects| objects.members.get(name).and_then(|member| member.node);
        let has_default = declared(reader).is_some_and(|node| self.reader.nodes[node].default.is_some());
        if is_required(reader) && !has_default && !writers.iter().any(|objects| is_required(objects)) {
            findings.report("REQUIRED_ATTRIBUTE_ADDED", "only the reader requires this property, and gives no default");
        }
        let theirs: Vec<_> =
            writers.iter().flat_map(|objects| applying(self.writer, objects, name, findings)).collect();
        let written = self.narrow(&Written::of_types(ALL_TYPES), theirs, findings);
        for node in applying(self.reader, reader, name, findings) {
            if node == NOTHING && written.types != 0 {
                let reason = "the writer allows this property, and the reader's closed object does not";
                findings.report("PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL", reason);
            } else if !written.nodes.is_empty() || writers.iter().any(|objects| declared(objects).is_some()) {
                self.covers(node, &written, findings);
            } else if !findings.trial(|trial| self.covers(node, &written, trial)) {
                let reason = "the writer's open object allows any value here; \
                    with \"additionalProperties\": false, later versions can add properties";
                findings.report("PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL", reason);
            }
        }
    }

    /// Compares the properties that neither side names: the reader's patterns, and then its additional properties.
    fn unnamed_properties(self, reader: &Objects, writers: &[&Objects], findings: &mut Findings) {
        let own: BTreeSet<_> =
            reader.patterns.iter().map(|(pattern, _)| &self.reader.patterns[*pattern].text).collect();
        findings.proceed(4 * reader.patterns.len());
        let patterned =
            reader.patterns.iter().map(|(pattern, node)| (Some(&self.reader.patterns[*pattern].text), *node));
        for (pattern, node) in patterned.chain(reader.additional.map(|node| (None, node))) {
            // Such a property meets one of these nodes of the writer.
            let cases = |objects: &Objects| {
                let all = objects.patterns.iter().map(|(theirs, node)| (&self.writer.patterns[*theirs].text, *node));
                if let Some((_, same)) = all.clone().find(|(theirs, _)| Some(*theirs) == pattern) {
                    return vec![same];
                }
                let possible = all.filter(|(theirs, _)| pattern.is_some() || !own.contains(theirs));
                possible.map(|(_, node)| node).chain([objects.additional.unwrap_or(ANYTHING)]).collect()
            };
            if !findings.proceed(writers.iter().map(|objects| 4 + 4 * objects.patterns.len()).sum()) {
                return;
            }
            let mut proofs = writers.iter().map(|objects| cases(objects)).chain([vec![ANYTHING]]);
            if proofs.any(|cases| cases.into_iter().all(|case| self.proves(node, case, findings))) {
                continue;
            }
            let (code, subject) = match pattern {
                Some(pattern) => ("PATTERN_PROPERTIES_NARROWED", format!("properties that match {}", Short(pattern))),
                None if node == NOTHING => ("ADDITIONAL_PROPERTIES_REMOVED", "additional properties".to_owned()),
                None => ("ADDITIONAL_PROPERTIES_NARROWED", "additional properties".to_owned()),
            };
            findings.report(code, format_args!("the writer allows {subject} that the reader refuses"));
        }
    }

    /// The writer needs the same `unevaluated…` keyword, and the reader must evaluate all that the writer evaluates.
    fn unevaluated(
        self,
        reader: usize,
        keyword: fn(&Node) -> Option<usize>,
        written: &Written,
        findings: &mut Findings,
    ) {
        let Some(rest) = keyword(&self.reader.nodes[reader]) else { return };
        let own = evaluating(self.reader, reader, findings);
        let is_proven = self.proves(rest, ANYTHING, findings)
            || written.nodes.iter().any(|node| {
                keyword(&self.writer.nodes[*node]).is_some_and(|theirs| {
                    self.proves(rest, theirs, findings) && evaluating(self.writer, *node, findings).is_subset(&own)
                })
            });
        if !is_proven {
            findings.report(
                "UNEVALUATED_NARROWED",
                "the writer allows items or properties that the reader leaves unevaluated",
            );
        }
    }
}

/// The nodes that apply to the property `name`.
fn applying(schema: &Json, objects: &Objects, name: &str, findings: &mut Findings) -> Vec<usize> {
    let mut nodes = Vec::from_iter(objects.members.get(name).and_then(|member| member.node));
    let mut checker = Checker::new(schema, &mut findings.steps);
    // A failed match has used up the steps, which fails the whole comparison.
    let matching = objects.patterns.iter().filter(|(pattern, _)| checker.matches(*pattern, name) == Ok(true));
    nodes.extend(matching.map(|(_, node)| *node));
    if nodes.is_empty() {
        nodes.extend(objects.additional);
    }
    nodes
}

/// The keywords, with their arguments, by which a node and its subschemas in place evaluate items and properties.
fn evaluating(schema: &Json, start: usize, findings: &mut Findings) -> BTreeSet<(&'static str, String)> {
    let mut found = BTreeSet::new();
    let mut pending = vec![start];
    while let Some(node) = pending.pop().map(|node| &schema.nodes[node]) {
        let mut own = Vec::new();
        if let Some(objects) = &node.objects {
            let named = objects.members.iter().filter(|(_, member)| member.node.is_some());
            own.extend(named.map(|(name, _)| ("properties", name.clone())));
            own.extend(
                objects.patterns.iter().map(|(one, _)| ("patternProperties", schema.patterns[*one].text.clone())),
            );
            own.extend(objects.additional.map(|_| ("additionalProperties", String::new())));
        }
        if let Some(arrays) = &node.arrays {
            own.extend((0..arrays.prefix.len()).map(|index| ("prefixItems", index.to_string())));
            own.extend(arrays.rest.map(|_| ("items", String::new())));
            own.extend(arrays.contains.map(|_| ("contains", String::new())));
        }
        let unnamed_count = node.objects.as_ref().map_or(0, |objects| objects.required.len());
        if !findings.proceed(4 + unnamed_count + own.iter().map(|(_, text)| 8 + text.len() / 16).sum::<usize>()) {
            break;
        }
        found.extend(own);
        if !matches!(node.logic, Some(Logic::Not(_))) {
            pending.extend(node.in_place());
        }
    }
    found
}

/// Each limit of the reader needs a limit of the writer that lies further `inward`.
fn limits(reader: &[Limit], writer: &[&Limit], inward: Ordering, codes: [&str; 2], findings: &mut Findings) {
    for limit in reader {
        let implies = |theirs: &&Limit| match theirs.value.compare(limit.value) {
            Ordering::Equal => theirs.is_exclusive || !limit.is_exclusive,
            order => order == inward,
        };
        if !writer.iter().any(implies) {
            let code = codes[usize::from(!writer.is_empty())];
            findings.report(code, format_args!("the writer allows numbers outside the reader's limit {}", limit.value));
        }
    }
}

/// Compares the allowed counts of `noun`, and gives the writer's.
fn counts(reader: Count, writers: impl Iterator<Item = Count>, noun: &str, findings: &mut Findings) -> Count {
    let both = |one: Count, other: Count| Count { min: one.min.max(other.min), max: one.max.min(other.max) };
    let writer = writers.fold(Count::default(), both);
    if writer.min < reader.min {
        let code = format!("MIN_{noun}_{}", if writer.min == 0 { "ADDED" } else { "INCREASED" });
        findings
            .report(&code, format_args!("the reader demands at least {}, and the writer {}", reader.min, writer.min));
    }
    if writer.max > reader.max {
        let code = format!("MAX_{noun}_{}", if writer.max == usize::MAX { "ADDED" } else { "DECREASED" });
        findings.report(&code, format_args!("the reader allows at most {}, and the writer more", reader.max));
    }
    writer
}
