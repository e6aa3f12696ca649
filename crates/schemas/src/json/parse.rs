// SPDX-License-Identifier: Apache-2.0
//! Reads a JSON Schema into its graph.
//!
//! Owns: the keywords, and the refusal of graphs whose work has no bound.
//! Must not know: payloads.
//!
//! Every keyword of drafts 4 to 2020-12 counts in every draft, because most schemas name no draft. A queue takes the
//! place of recursion, so a chain of `$ref` needs no stack.

use super::pattern::{Pattern, PatternBudget};
use super::references::{Index, REFERRING};
use super::{ALL_TYPES, ANYTHING, Count, Json, Limit, Logic, NOTHING, Node, Objects, TYPE_NAMES, Types, type_of};
use crate::Source;
use crate::bounds::Allowance;
use crate::document::{Document, Item, Number, Style, Token};
use crate::errors::{ParseError, Short};
use crate::rows::Type;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// A schema beyond one of these bounds is refused. The last two count the subschemas that apply to one value.
const NODES_MAX: usize = 100_000;
const IN_PLACE_DEPTH_MAX: usize = 32;
const IN_PLACE_COUNT_MAX: u64 = 20_000;
/// A `$ref` may point into a default or an enum, so the copies of such values need a bound of their own.
const HEAP_BYTES_MAX: usize = 64 << 20;
/// The memory that a small allocation and its place in a collection take beside its bytes.
const ENTRY_BYTES: usize = 96;

/// Gives the graph and the canonical text, which lacks only the white space.
pub(crate) fn parse(text: &str, references: &[Source]) -> Result<(Json, String), ParseError> {
    let read = |text| Document::parse(text).map_err(|error| malformed(format!("the schema is not JSON: {error}")));
    let referenced = references.iter().map(|source| read(source.text).map_err(|error| error.within(source.name)));
    let referenced = referenced.collect::<Result<Vec<_>, _>>()?;
    let document = read(text)?;
    let mut parser = Parser {
        index: Index::default(),
        nodes: vec![Node::of_types(ALL_TYPES), Node::of_types(0)],
        by_address: BTreeMap::new(),
        queue: VecDeque::new(),
        patterns: Vec::new(),
        by_text: BTreeMap::new(),
        capacity: PatternBudget::new(),
        heap_bytes: 0,
    };
    parser.index.add(None, document.root())?;
    for (source, document) in references.iter().zip(&referenced) {
        parser.index.add(Some(source.name), document.root())?;
    }
    let root = parser.node(document.root())?;
    while let Some((node, item)) = parser.queue.pop_front() {
        parser.nodes[node] = parser.compile(item)?;
    }
    let Parser { mut nodes, patterns, heap_bytes, .. } = parser;
    nodes.shrink_to_fit();
    let in_place_count = settle(&mut nodes)?;
    let state_count: usize = patterns.iter().map(Pattern::state_count).sum();
    let allowance = Allowance {
        base: 1024 + (heap_bytes / 32 + 8 * nodes.len() + state_count) as u64 + 8 * in_place_count,
        per_byte: (16 + 4 * in_place_count + if patterns.is_empty() { 0 } else { 96 }).min(256),
    };
    let pattern_bytes: usize = patterns.iter().map(Pattern::memory_bytes).sum();
    let memory_bytes = nodes.len() * size_of::<Node>() + heap_bytes + pattern_bytes;
    let title = document.root().get("title").and_then(Item::as_text).map(str::to_owned);
    Ok((Json { nodes, patterns, root, title, memory_bytes, allowance }, document.root().to_text(Style::AsGiven)))
}

fn malformed(reason: impl Into<String>) -> ParseError {
    ParseError::Malformed(reason.into())
}

struct Parser<'a> {
    index: Index<'a>,
    nodes: Vec<Node>,
    by_address: BTreeMap<usize, usize>,
    /// The nodes that have an index and no content yet.
    queue: VecDeque<(usize, Item<'a>)>,
    patterns: Vec<Pattern>,
    by_text: BTreeMap<&'a str, usize>,
    capacity: PatternBudget,
    heap_bytes: usize,
}

/// The keywords of one schema.
type Keywords<'a> = BTreeMap<&'a str, Item<'a>>;

impl<'a> Parser<'a> {
    fn add(&mut self, node: Node) -> Result<usize, ParseError> {
        if self.nodes.len() == NODES_MAX {
            return Err(ParseError::TooComplex(format!("a schema has at most {NODES_MAX} subschemas")));
        }
        self.nodes.push(node);
        Ok(self.nodes.len() - 1)
    }

    fn keep(&mut self, text: String) -> Result<String, ParseError> {
        self.heap_bytes += ENTRY_BYTES + text.len();
        if self.heap_bytes > HEAP_BYTES_MAX {
            return Err(ParseError::TooComplex("the schema's names and values take too much memory".to_owned()));
        }
        Ok(text)
    }

    fn node(&mut self, item: Item<'a>) -> Result<usize, ParseError> {
        self.heap_bytes += 2 * size_of::<usize>();
        match (item.token(), self.by_address.get(&item.address())) {
            (Token::Boolean(true) | Token::Object { count: 0, .. }, _) => Ok(ANYTHING),
            (Token::Boolean(false), _) => Ok(NOTHING),
            (_, Some(known)) => Ok(*known),
            (Token::Object { .. }, None) => {
                let node = self.add(Node::default())?;
                self.by_address.insert(item.address(), node);
                self.queue.push_back((node, item));
                Ok(node)
            }
            _ => Err(malformed("a schema is an object or a boolean")),
        }
    }

    fn node_list(&mut self, item: Item<'a>) -> Result<Vec<usize>, ParseError> {
        list(item)?.map(|one| self.node(one)).collect()
    }

    fn logic(&mut self, logic: Logic) -> Result<usize, ParseError> {
        self.add(Node { logic: Some(logic), ..Node::of_types(ALL_TYPES) })
    }

    fn pattern(&mut self, text: &'a str) -> Result<usize, ParseError> {
        if !self.by_text.contains_key(text) {
            self.patterns.push(Pattern::compile(text, &mut self.capacity)?);
            self.by_text.insert(text, self.patterns.len() - 1);
        }
        Ok(self.by_text[text])
    }

    fn compile(&mut self, item: Item<'a>) -> Result<Node, ParseError> {
        let mut keywords: Keywords = item.entries().collect();
        if keywords.contains_key("$ref") && self.index.ignores_siblings(item) {
            keywords.retain(|key, _| matches!(*key, "$ref" | "default"));
        }
        let mut node = Node::of_types(ALL_TYPES);
        for (key, value) in &keywords {
            self.keyword(&mut node, item, &keywords, key, *value).map_err(|error| error.within(key))?;
        }
        // Without subschemas in place, `unevaluated…` means the same as the older keyword, which compares better.
        if node.in_place().is_empty() {
            if let Some(objects) = &mut node.objects {
                objects.additional = objects.additional.or(objects.unevaluated.take());
            }
            if let Some(arrays) = node.arrays.as_mut().filter(|arrays| arrays.contains.is_none()) {
                arrays.rest = arrays.rest.or(arrays.unevaluated.take());
            }
        }
        let groups = [node.numbers.is_some(), node.strings.is_some(), node.arrays.is_some(), node.objects.is_some()];
        self.heap_bytes += size_of::<Objects>() * groups.into_iter().filter(|is_used| *is_used).count();
        Ok(node)
    }

    fn keyword(
        &mut self,
        node: &mut Node,
        item: Item<'a>,
        keywords: &Keywords<'a>,
        key: &str,
        value: Item<'a>,
    ) -> Result<(), ParseError> {
        let sibling = |key: &str| keywords.get(key).copied();
        match key {
            _ if REFERRING.contains(&key) => {
                let target = self.index.resolve(item, key, text(value)?)?;
                node.all_of.push(self.node(target)?);
            }
            "type" => node.types &= types(value)?,
            "enum" => self.restrict(node, list(value)?)?,
            "const" => self.restrict(node, [value].into_iter())?,
            "default" => node.default = Some(self.keep(value.to_text(Style::AsGiven))?),
            "format" if value.as_text() == Some("date-time") => node.format = Some(Type::Timestamp),
            "format" if value.as_text() == Some("date") => node.format = Some(Type::Date),
            "allOf" => node.all_of.extend(self.node_list(value)?),
            "anyOf" | "oneOf" => {
                let branches = self.node_list(value)?;
                node.all_of.push(self.logic(Logic::Union { branches, is_exclusive: key == "oneOf" })?);
            }
            "not" => {
                let refused = self.node(value)?;
                node.all_of.push(self.logic(Logic::Not(refused))?);
            }
            "if" => {
                let mut branch = |key| sibling(key).map_or(Ok(ANYTHING), |schema| self.node(schema));
                let logic = Logic::Condition { test: branch("if")?, then: branch("then")?, otherwise: branch("else")? };
                node.all_of.push(self.logic(logic)?);
            }
            // In draft 4, a boolean makes the plain limit exclusive.
            "exclusiveMinimum" | "exclusiveMaximum" if matches!(value.token(), Token::Boolean(_)) => {}
            "minimum" | "maximum" | "exclusiveMinimum" | "exclusiveMaximum" => {
                let numbers = node.numbers.get_or_insert_default();
                let (limits, exclusive) = match key.ends_with("inimum") {
                    true => (&mut numbers.lower, "exclusiveMinimum"),
                    false => (&mut numbers.upper, "exclusiveMaximum"),
                };
                limits.push(Limit {
                    value: number(value)?,
                    is_exclusive: key == exclusive || is_true(sibling(exclusive)),
                });
            }
            "multipleOf" if number(value)?.as_float() <= 0.0 => return Err(malformed("the value must be positive")),
            "multipleOf" => node.numbers.get_or_insert_default().multiple_of = Some(number(value)?),
            "minLength" => node.strings.get_or_insert_default().length.min = count(value)?,
            "maxLength" => node.strings.get_or_insert_default().length.max = count(value)?,
            "pattern" => node.strings.get_or_insert_default().pattern = Some(self.pattern(text(value)?)?),
            "minItems" => node.arrays.get_or_insert_default().count.min = count(value)?,
            "maxItems" => node.arrays.get_or_insert_default().count.max = count(value)?,
            "uniqueItems" => node.arrays.get_or_insert_default().is_unique = is_true(Some(value)),
            "prefixItems" => node.arrays.get_or_insert_default().prefix = self.node_list(value)?,
            "items" if value.is_list() => {
                let arrays = node.arrays.get_or_insert_default();
                arrays.prefix = self.node_list(value)?;
                arrays.rest = sibling("additionalItems").map(|rest| self.node(rest)).transpose()?;
            }
            "items" => node.arrays.get_or_insert_default().rest = Some(self.node(value)?),
            "contains" => {
                let min = sibling("minContains").map_or(Ok(1), count)?;
                let max = sibling("maxContains").map_or(Ok(usize::MAX), count)?;
                node.arrays.get_or_insert_default().contains = Some((self.node(value)?, Count { min, max }));
            }
            "unevaluatedItems" => node.arrays.get_or_insert_default().unevaluated = Some(self.node(value)?),
            _ => return self.object_keyword(&mut node.objects, key, value),
        }
        Ok(())
    }

    fn object_keyword(
        &mut self,
        slot: &mut Option<Box<Objects>>,
        key: &str,
        value: Item<'a>,
    ) -> Result<(), ParseError> {
        match key {
            "minProperties" => slot.get_or_insert_default().count.min = count(value)?,
            "maxProperties" => slot.get_or_insert_default().count.max = count(value)?,
            "additionalProperties" => slot.get_or_insert_default().additional = Some(self.node(value)?),
            "unevaluatedProperties" => slot.get_or_insert_default().unevaluated = Some(self.node(value)?),
            "propertyNames" => slot.get_or_insert_default().names = Some(self.node(value)?),
            "required" => self.require(slot.get_or_insert_default(), value)?,
            "properties" => {
                for (position, (name, schema)) in object(value)?.enumerate() {
                    let member = slot.get_or_insert_default().members.entry(self.keep(name.to_owned())?).or_default();
                    member.node = Some(self.node(schema).map_err(|error| error.within(name))?);
                    member.position = position;
                }
            }
            "patternProperties" => {
                for (pattern, schema) in object(value)? {
                    slot.get_or_insert_default().patterns.push((self.pattern(pattern)?, self.node(schema)?));
                }
            }
            "dependencies" | "dependentRequired" | "dependentSchemas" => {
                for (name, dependent) in object(value)? {
                    let node = if dependent.is_list() {
                        let mut objects = Box::default();
                        self.require(&mut objects, dependent)?;
                        self.add(Node { objects: Some(objects), ..Node::of_types(ALL_TYPES) })?
                    } else {
                        self.node(dependent)?
                    };
                    slot.get_or_insert_default().dependents.push((self.keep(name.to_owned())?, node));
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn require(&mut self, objects: &mut Objects, names: Item) -> Result<(), ParseError> {
        for name in list(names)? {
            let name = self.keep(text(name)?.to_owned())?;
            let member = objects.members.entry(name.clone()).or_default();
            if member.required_index.is_none() {
                member.required_index = Some(objects.required.len());
                objects.required.push(name);
            }
        }
        Ok(())
    }

    fn restrict(&mut self, node: &mut Node, values: impl Iterator<Item = Item<'a>>) -> Result<(), ParseError> {
        let mut allowed = BTreeSet::new();
        let mut types = 0;
        for value in values {
            let identity = self.keep(value.to_text(Style::Identity))?;
            if node.values.as_ref().is_none_or(|earlier| earlier.contains(&identity)) {
                allowed.insert(identity);
                types |= type_of(value);
            }
        }
        node.values = Some(allowed);
        node.types &= types;
        Ok(())
    }
}

/// Narrows each node's types by its subschemas, and refuses cycles and fan-out among the nodes that apply to one value.
///
/// Gives the largest count of nodes that apply to one value.
fn settle(nodes: &mut [Node]) -> Result<u64, ParseError> {
    let children: Vec<_> = nodes.iter().map(Node::in_place).collect();
    let mut parents = vec![Vec::new(); nodes.len()];
    for (parent, children) in children.iter().enumerate() {
        children.iter().for_each(|child| parents[*child].push(parent));
    }
    let mut waiting: Vec<_> = children.iter().map(Vec::len).collect();
    let mut ready: Vec<_> = (0..nodes.len()).filter(|node| waiting[*node] == 0).collect();
    let mut counts = vec![0_u64; nodes.len()];
    let mut depths = vec![0; nodes.len()];
    while let Some(node) = ready.pop() {
        counts[node] = 1 + children[node].iter().map(|child| counts[*child]).sum::<u64>();
        depths[node] = 1 + children[node].iter().map(|child| depths[*child]).max().unwrap_or(0);
        if counts[node] > IN_PLACE_COUNT_MAX || depths[node] > IN_PLACE_DEPTH_MAX {
            return Err(ParseError::TooComplex(format!(
                "at most {IN_PLACE_COUNT_MAX} subschemas in {IN_PLACE_DEPTH_MAX} levels may apply to one value"
            )));
        }
        let of_union = nodes[node].branches().map(|all| all.iter().fold(0, |types, one| types | nodes[*one].types));
        let implied =
            nodes[node].all_of.iter().fold(of_union.unwrap_or(ALL_TYPES), |types, one| types & nodes[*one].types);
        nodes[node].types &= implied;
        for parent in &parents[node] {
            waiting[*parent] -= 1;
            if waiting[*parent] == 0 {
                ready.push(*parent);
            }
        }
    }
    if counts.contains(&0) {
        return Err(malformed("a $ref leads back to itself without passing a property or an item"));
    }
    Ok(counts.into_iter().max().unwrap_or(1))
}

fn types(value: Item) -> Result<Types, ParseError> {
    let named = |name: Item| {
        let name = text(name)?;
        let known = TYPE_NAMES.iter().find(|(known, _)| *known == name);
        known.map(|(_, types)| *types).ok_or_else(|| malformed(format!("{} is no type of JSON", Short(name))))
    };
    if value.is_list() { value.items().try_fold(0, |types, name| Ok(types | named(name)?)) } else { named(value) }
}

fn is_true(value: Option<Item>) -> bool {
    value.is_some_and(|value| matches!(value.token(), Token::Boolean(true)))
}

fn text(value: Item<'_>) -> Result<&str, ParseError> {
    value.as_text().ok_or_else(|| malformed("the value must be a string"))
}

fn number(value: Item) -> Result<Number, ParseError> {
    value.as_number().ok_or_else(|| malformed("the value must be a number"))
}

fn count(value: Item) -> Result<usize, ParseError> {
    value.as_count().ok_or_else(|| malformed("the value must be a whole number from 0"))
}

fn list(value: Item<'_>) -> Result<impl Iterator<Item = Item<'_>>, ParseError> {
    if value.is_list() { Ok(value.items()) } else { Err(malformed("the value must be a list")) }
}

fn object(value: Item<'_>) -> Result<impl Iterator<Item = (&str, Item<'_>)>, ParseError> {
    if value.is_object() { Ok(value.entries()) } else { Err(malformed("the value must be an object")) }
}
