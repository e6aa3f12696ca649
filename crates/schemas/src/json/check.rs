// SPDX-License-Identifier: Apache-2.0
//! Checks a JSON value against a node of a schema, with counted steps.
//!
//! Owns: the meaning of each constraint, and the reasons for a refusal.
//! Must not know: the keywords' spelling in each draft.
//!
//! A reason never quotes a string of the value: reasons reach logs. If a key repeats, each of its values is checked.

use super::pattern::Scratch;
use super::{ANYTHING, Arrays, Count, Json, Logic, NOTHING, Node, Numbers, Objects, Strings};
use super::{read, type_names, type_of};
use crate::bounds::{Steps, too_deep};
use crate::document::{Item, Number, Style, Token};
use crate::errors::{Invalid, Short};
use std::cmp::Ordering;
use std::fmt;

/// Counts the levels of the value and of the subschemas in place. A deeper value is invalid.
const DEPTH_MAX: usize = 400;

pub(super) enum Refusal {
    /// The value breaks a constraint. A trial builds no reason.
    Mismatch(Option<Invalid>),
    /// A bound ends the whole check, even inside `not`.
    Bound(Invalid),
}

impl From<Invalid> for Refusal {
    fn from(invalid: Invalid) -> Refusal {
        Refusal::Bound(invalid)
    }
}

impl Refusal {
    fn map(self, place: impl FnOnce(Invalid) -> Invalid) -> Refusal {
        match self {
            Refusal::Mismatch(reason) => Refusal::Mismatch(reason.map(place)),
            Refusal::Bound(reason) => Refusal::Bound(place(reason)),
        }
    }
}

type Checked = Result<(), Refusal>;

/// One mark for each item or property that a subschema has evaluated. Empty unless an `unevaluated…` keyword asks.
type Evaluated = [bool];

impl Json {
    pub(crate) fn validate(&self, body: &[u8]) -> Result<(), Invalid> {
        let document = read(body)?;
        let mut steps = Steps(self.allowance.steps(body.len()));
        match Checker::new(self, &mut steps).check(self.root, document.root(), &mut []) {
            Ok(()) => Ok(()),
            Err(Refusal::Mismatch(Some(reason)) | Refusal::Bound(reason)) => Err(reason),
            Err(Refusal::Mismatch(None)) => Err(Invalid::new("the value does not match the schema")),
        }
    }
}

pub(super) struct Checker<'a> {
    schema: &'a Json,
    steps: &'a mut Steps,
    depth: usize,
    in_trial: bool,
    scratch: Scratch,
    identity: String,
    /// A stack with one mark for each required property of each open object.
    present: Vec<bool>,
}

impl<'a> Checker<'a> {
    pub(super) fn new(schema: &'a Json, steps: &'a mut Steps) -> Checker<'a> {
        Checker {
            schema,
            steps,
            depth: 0,
            in_trial: false,
            scratch: Default::default(),
            identity: Default::default(),
            present: Default::default(),
        }
    }

    /// Whether `value` matches. Only a match adds to `evaluated`.
    pub(super) fn trial(&mut self, node: usize, value: Item, evaluated: &mut Evaluated) -> Result<bool, Invalid> {
        self.steps.spend(evaluated.len() / 8)?;
        let mut own = vec![false; evaluated.len()];
        let open_marks = self.present.len();
        let outer = std::mem::replace(&mut self.in_trial, true);
        let checked = self.check(node, value, &mut own);
        self.in_trial = outer;
        self.present.truncate(open_marks);
        match checked {
            Ok(()) => evaluated.iter_mut().zip(own).for_each(|(mark, own)| *mark |= own),
            Err(Refusal::Mismatch(_)) => return Ok(false),
            Err(Refusal::Bound(reason)) => return Err(reason),
        }
        Ok(true)
    }

    #[cold]
    fn refuse(&self, reason: impl fmt::Display) -> Checked {
        Err(Refusal::Mismatch((!self.in_trial).then(|| Invalid::new(reason))))
    }

    fn check(&mut self, node: usize, value: Item, evaluated: &mut Evaluated) -> Checked {
        self.steps.spend(2)?;
        if node == ANYTHING {
            return Ok(());
        }
        let node = &self.schema.nodes[node];
        if node.types & type_of(value) == 0 {
            return self.refuse_type(node, value);
        }
        if self.depth == DEPTH_MAX {
            return Err(too_deep().into());
        }
        self.depth += 1;
        let closing = match value.token() {
            Token::List { count, .. } => node.arrays.as_ref().and_then(|one| Some((one.unevaluated?, *count))),
            Token::Object { count, .. } => node.objects.as_ref().and_then(|one| Some((one.unevaluated?, *count))),
            _ => None,
        };
        let checked = match closing {
            None => self.constraints(node, value, evaluated),
            Some((rest, count)) => self.closed(node, rest, value, count as usize).map(|()| evaluated.fill(true)),
        };
        self.depth -= 1;
        checked
    }

    #[cold]
    fn refuse_type(&self, node: &Node, value: Item) -> Checked {
        match node.types {
            _ if self.in_trial => Err(Refusal::Mismatch(None)),
            0 => self.refuse("the schema allows no value here"),
            types => self.refuse(format_args!("expected {}, found {}", type_names(types), type_names(type_of(value)))),
        }
    }

    /// Checks a node with `unevaluatedItems` or `unevaluatedProperties`, which is `rest`.
    fn closed(&mut self, node: &Node, rest: usize, value: Item, count: usize) -> Checked {
        self.steps.spend(count)?;
        let mut evaluated = vec![false; count];
        self.constraints(node, value, &mut evaluated)?;
        for (index, item) in value.items().enumerate().filter(|(index, _)| !evaluated[*index]) {
            self.item(rest, index, item)?;
        }
        for ((name, item), _) in value.entries().zip(&evaluated).filter(|(_, is_evaluated)| !**is_evaluated) {
            self.property(rest, name, item)?;
        }
        Ok(())
    }

    fn constraints(&mut self, node: &Node, value: Item, evaluated: &mut Evaluated) -> Checked {
        if node.values.is_some() {
            self.listed(node, value)?;
        }
        match (value.token(), node) {
            (Token::Number(number), Node { numbers: Some(numbers), .. }) => self.number(numbers, *number)?,
            (Token::Text(text), Node { strings: Some(strings), .. }) => self.string(strings, text)?,
            (Token::List { count, .. }, Node { arrays: Some(arrays), .. }) => {
                self.count(arrays.count, *count as usize, "items")?;
                self.array(arrays, value, evaluated)?;
            }
            (Token::Object { count, .. }, Node { objects: Some(objects), .. }) => {
                self.count(objects.count, *count as usize, "properties")?;
                self.object(objects, value, evaluated)?;
            }
            _ => {}
        }
        for part in &node.all_of {
            self.check(*part, value, evaluated)?;
        }
        match &node.logic {
            None => Ok(()),
            Some(Logic::Union { branches, is_exclusive }) => self.union(branches, *is_exclusive, value, evaluated),
            Some(Logic::Not(refused)) if self.trial(*refused, value, &mut [])? => {
                self.refuse("the value matches the schema under \"not\"")
            }
            Some(Logic::Not(_)) => Ok(()),
            Some(Logic::Condition { test, then, otherwise }) => {
                let branch = if self.trial(*test, value, evaluated)? { then } else { otherwise };
                self.check(*branch, value, evaluated)
            }
        }
    }

    fn union(&mut self, branches: &[usize], is_exclusive: bool, value: Item, evaluated: &mut Evaluated) -> Checked {
        self.steps.spend(branches.len())?;
        let nodes = &self.schema.nodes;
        let types = type_of(value);
        let candidates = || branches.iter().copied().filter(|branch| nodes[*branch].types & types != 0);
        // The reason inside the only branch of this type says more than a reason about the union.
        if let (Some(only), None) = (candidates().next(), candidates().nth(1)) {
            return self.check(only, value, evaluated);
        }
        let mut match_count = 0;
        for branch in candidates() {
            match_count += usize::from(self.trial(branch, value, evaluated)?);
            if match_count == 1 && !is_exclusive && evaluated.is_empty() {
                break;
            }
        }
        match match_count {
            0 => self.refuse("the value matches none of the alternatives"),
            2.. if is_exclusive => self.refuse("the value matches more than one alternative of \"oneOf\""),
            _ => Ok(()),
        }
    }

    fn identify(&mut self, value: Item) -> Result<(), Invalid> {
        self.identity.clear();
        value.write(Style::Identity, &mut self.identity);
        let is_flat = !value.is_list() && !value.is_object();
        self.steps.spend(4 + if is_flat { self.identity.len() / 4 } else { 2 * self.identity.len() })
    }

    fn listed(&mut self, node: &Node, value: Item) -> Checked {
        self.identify(value)?;
        let Some(values) = node.values.as_ref().filter(|values| !values.contains(&self.identity)) else {
            return Ok(());
        };
        self.refuse(fmt::from_fn(|formatter| {
            let shown: Vec<_> = values.iter().take(5).map(|value| Short(value).to_string()).collect();
            let more = if values.len() > shown.len() { ", …" } else { "" };
            write!(formatter, "the value is none of {}{more}", Short(&shown.join(", ")))
        }))
    }

    fn count(&self, allowed: Count, count: usize, noun: &str) -> Checked {
        if count < allowed.min {
            self.refuse(format_args!("expected at least {} {noun}, found {count}", allowed.min))
        } else if count > allowed.max {
            self.refuse(format_args!("expected at most {} {noun}, found {count}", allowed.max))
        } else {
            Ok(())
        }
    }

    fn number(&self, numbers: &Numbers, number: Number) -> Checked {
        let sides = [
            (&numbers.lower, Ordering::Less, ["at least", "more than"]),
            (&numbers.upper, Ordering::Greater, ["at most", "less than"]),
        ];
        for (limits, outside, words) in sides {
            for limit in limits {
                let order = number.compare(limit.value);
                if order == outside || (order.is_eq() && limit.is_exclusive) {
                    let words = words[usize::from(limit.is_exclusive)];
                    return self.refuse(format_args!("expected {words} {}, found {number}", limit.value));
                }
            }
        }
        match numbers.multiple_of {
            Some(divisor) if !number.is_multiple_of(divisor) => {
                self.refuse(format_args!("expected a multiple of {divisor}, found {number}"))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn matches(&mut self, pattern: usize, text: &str) -> Result<bool, Invalid> {
        self.schema.patterns[pattern].is_match(text, &mut self.scratch, self.steps)
    }

    fn string(&mut self, strings: &Strings, text: &str) -> Checked {
        self.steps.spend(text.len() / 32)?;
        self.count(strings.length, text.chars().count(), "characters")?;
        match strings.pattern {
            Some(pattern) if !self.matches(pattern, text)? => {
                self.refuse(format_args!("the text does not match {}", Short(&self.schema.patterns[pattern].text)))
            }
            _ => Ok(()),
        }
    }

    fn item(&mut self, node: usize, index: usize, item: Item) -> Checked {
        self.check(node, item, &mut []).map_err(|refusal| refusal.map(|reason| reason.in_item(index)))
    }

    fn array(&mut self, arrays: &Arrays, value: Item, evaluated: &mut Evaluated) -> Checked {
        let mut match_count = 0;
        for (index, item) in value.items().enumerate() {
            self.steps.spend(1)?;
            let node = arrays.prefix.get(index).copied().or(arrays.rest);
            if let Some(node) = node {
                self.item(node, index, item)?;
            }
            let is_match = arrays.contains.map_or(Ok(false), |(wanted, _)| self.trial(wanted, item, &mut []))?;
            match_count += usize::from(is_match);
            if let Some(mark) = evaluated.get_mut(index) {
                *mark |= is_match || node.is_some();
            }
        }
        if let Some((_, allowed)) = arrays.contains {
            self.count(allowed, match_count, "items that match \"contains\"")?;
        }
        if arrays.is_unique { self.unique(value) } else { Ok(()) }
    }

    fn unique(&mut self, value: Item) -> Checked {
        let mut seen = std::collections::BTreeSet::new();
        for (index, item) in value.items().enumerate() {
            self.steps.spend(16)?;
            self.identify(item)?;
            if !seen.insert(self.identity.clone()) {
                return self.refuse(format_args!("the item {index} repeats an earlier item"));
            }
        }
        Ok(())
    }

    fn property(&mut self, node: usize, name: &str, item: Item) -> Checked {
        let checked = match node {
            NOTHING => self.refuse("the schema does not allow this property"),
            _ => self.check(node, item, &mut []),
        };
        checked.map_err(|refusal| refusal.map(|reason| reason.in_field(name)))
    }

    fn object(&mut self, objects: &Objects, value: Item, evaluated: &mut Evaluated) -> Checked {
        self.steps.spend(objects.required.len() / 8)?;
        let marks = self.present.len();
        self.present.resize(marks + objects.required.len(), false);
        for (index, (name, item)) in value.entries().enumerate() {
            self.steps.spend(4 + name.len() / 32)?;
            let member = objects.members.get(name);
            if let Some(required_index) = member.and_then(|member| member.required_index) {
                self.present[marks + required_index] = true;
            }
            let mut is_evaluated = false;
            if let Some(node) = member.and_then(|member| member.node) {
                self.property(node, name, item)?;
                is_evaluated = true;
            }
            for (pattern, node) in &objects.patterns {
                if self.matches(*pattern, name)? {
                    self.property(*node, name, item)?;
                    is_evaluated = true;
                }
            }
            if !is_evaluated && let Some(node) = objects.additional {
                self.property(node, name, item)?;
                is_evaluated = true;
            }
            if let Some(mark) = evaluated.get_mut(index) {
                *mark |= is_evaluated;
            }
        }
        if let Some(missing) = self.present[marks..].iter().position(|is_present| !is_present) {
            let refused = self.refuse("the required property is missing");
            return refused.map_err(|refusal| refusal.map(|reason| reason.in_field(&objects.required[missing])));
        }
        self.present.truncate(marks);
        self.keys(objects, value, evaluated)
    }

    /// Checks `propertyNames`, and the schemas that depend on a property's presence.
    fn keys(&mut self, objects: &Objects, value: Item, evaluated: &mut Evaluated) -> Checked {
        if let Some(names) = objects.names {
            for key in value.keys() {
                if !self.trial(names, key, &mut [])? {
                    self.property(NOTHING, key.as_text().unwrap_or_default(), key)?;
                }
            }
        }
        for (name, node) in &objects.dependents {
            self.steps.spend(1 + value.keys().count() * (1 + name.len() / 64))?;
            if value.get(name).is_some() {
                self.check(*node, value, evaluated)?;
            }
        }
        Ok(())
    }
}
