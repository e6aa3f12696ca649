// SPDX-License-Identifier: Apache-2.0
//! Paging by names and indexed figures, the same for every list. Other columns need whole rows (`crate::columns`).
//!
//! An operation offers the key of each object to a [`Selector`], in any order. The selector keeps only the keys that
//! can still reach the page. The operation then builds rows for the survivors.
//!
//! Owns: the order of lists and the form of cursors. Must not know: any kind of object.
//! Invariant: a selector holds at most `2 * (skip + limit) + SLACK` entries, however many objects exist.

use super::{AdminError, Result};
use kernel::api::query::QueueMeasure;
use kernel::auth::Pattern;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::ser::{SerializeMap, Serializer};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::borrow::Cow;
use std::cmp::Ordering;

/// Extra room in a selector, so that a small page is not sorted again after every few offers.
const SLACK: usize = 64;

#[derive(Clone, Debug, Default)]
pub enum NameFilter {
    #[default]
    Any,
    Contains(String),
    /// Only ASCII letters have a case here.
    ContainsInAnyCase(String),
    /// A compiled expression, and its text.
    Matches(Pattern, String),
}

impl NameFilter {
    /// Reads a regular expression.
    ///
    /// # Errors
    /// `Invalid` if the expression does not compile.
    pub fn regex(text: &str) -> Result<NameFilter> {
        let pattern = Pattern::filter(text).map_err(|error| AdminError::invalid(error.to_string()))?;
        Ok(NameFilter::Matches(pattern, text.to_owned()))
    }

    fn accepts(&self, name: &str) -> bool {
        match self {
            NameFilter::Any => true,
            NameFilter::Contains(part) => name.contains(part.as_str()),
            NameFilter::ContainsInAnyCase(part) => {
                part.is_empty()
                    || name.as_bytes().windows(part.len()).any(|run| run.eq_ignore_ascii_case(part.as_bytes()))
            }
            NameFilter::Matches(pattern, _) => pattern.matches(name.as_bytes()),
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Sort {
    /// By namespace, then by name.
    #[default]
    Namespace,
    /// By name, then by namespace.
    Name,
    /// By a figure, then by namespace and name. Only queues have such stats.
    Measure(QueueMeasure),
    /// By the sum of the present rates. Only topics and queues have rates.
    Rate,
    /// Only groups have a lag.
    Lag,
}

/// Selects one page of a list.
#[derive(Clone, Debug, Default)]
pub struct Query {
    pub filter: NameFilter,
    pub sort: Sort,
    pub descending: bool,
    /// The `next_after` of the previous page.
    pub after: Option<String>,
    /// Rows to skip, counted from the cursor `after`. Each skipped row costs the memory of one key.
    pub skip: usize,
    pub limit: usize,
}

impl Query {
    /// Selects a whole list. Memory then grows with the list.
    pub fn all() -> Query {
        Query { limit: usize::MAX, ..Query::default() }
    }
}

/// One page of a list.
#[derive(Clone, Debug, PartialEq)]
pub struct Page<T> {
    /// The number of objects that the caller may see.
    pub total: u64,
    /// The number of visible objects that pass the filter.
    pub matched: u64,
    pub rows: Vec<T>,
    /// The cursor of the next page, or `None` on the last page.
    pub next_after: Option<String>,
    /// The nodes whose part of the list is missing. See [`Row::ASKS_NODES`].
    pub missing_nodes: Vec<u32>,
}

impl<T> Page<T> {
    pub fn map<U>(self, build: impl FnMut(T) -> U) -> Page<U> {
        let Page { total, matched, rows, next_after, missing_nodes } = self;
        Page { total, matched, rows: rows.into_iter().map(build).collect(), next_after, missing_nodes }
    }

    pub(super) fn with_rows<U>(self, rows: Vec<U>) -> Page<U> {
        Page {
            total: self.total,
            matched: self.matched,
            rows,
            next_after: self.next_after,
            missing_nodes: self.missing_nodes,
        }
    }
}

/// The name of a column that is no field, and the function that computes its cell.
pub type Computed<T> = (&'static str, fn(&T) -> Value);

/// A shape that appears in lists. Each field is a column.
pub trait Row: JsonSchema + Serialize + Sized + 'static {
    /// The field of a page that holds the rows, in lower-case ASCII.
    const PLURAL: &'static str;
    /// The columns that tell the rows apart, or a cursor would skip rows. They also order the rows that tie, and `-`
    /// before a name reverses that column. A list without pages needs no key, and then keeps its own order.
    const KEY: &'static [&'static str];
    const COMPUTED: &'static [Computed<Self>] = &[];
    /// The orders in which the operation can select a page without building all rows.
    const INDEXED: &'static [(&'static str, Sort)] = &[];
    /// Each node gives a part of the list, so a page has the field `missing_nodes`.
    const ASKS_NODES: bool = false;
}

impl<T: Row> Serialize for Page<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        let mut page = serializer.serialize_map(None)?;
        page.serialize_entry("total", &self.total)?;
        page.serialize_entry("matched", &self.matched)?;
        page.serialize_entry(T::PLURAL, &self.rows)?;
        page.serialize_entry("next_after", &self.next_after)?;
        if T::ASKS_NODES {
            page.serialize_entry("missing_nodes", &self.missing_nodes)?;
        }
        page.end()
    }
}

impl<T: Row> JsonSchema for Page<T> {
    fn schema_name() -> Cow<'static, str> {
        format!("{}{}Answer", T::PLURAL[..1].to_ascii_uppercase(), &T::PLURAL[1..]).into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let described = |mut schema: Schema, meaning: &str| {
            schema.insert("description".to_owned(), meaning.into());
            schema
        };
        let count = u64::json_schema(generator);
        let cursor = Option::<String>::json_schema(generator);
        let mut schema = json_schema!({
            "type": "object",
            "description": "One page of a list.",
            "properties": {
                "total": described(count.clone(), "The number of objects that the user may see."),
                "matched": described(count, "The number of visible objects that pass the filter."),
                (T::PLURAL): described(Vec::<T>::json_schema(generator), "The rows of this page."),
                "next_after": described(cursor, "The `after` of the next page; null on the last page."),
            },
            "required": ["total", "matched", T::PLURAL, "next_after"],
        });
        if let Some(properties) = schema.get_mut("properties").filter(|_| T::ASKS_NODES) {
            let meaning = "The nodes that gave no answer. The list lacks their part.";
            properties["missing_nodes"] = described(Vec::<u32>::json_schema(generator), meaning).into();
        }
        schema
    }
}

/// Identifies an object within its list.
#[derive(Clone, Copy, Debug, Default)]
pub struct Key<'a> {
    /// Empty in a list that does not span namespaces.
    pub namespace: &'a str,
    /// The filter tests this field.
    pub name: &'a str,
    /// Tells objects of the same name apart.
    pub detail: &'a str,
    /// The figure that the [`Sort`] names, else 0.
    pub measure: u64,
}

impl<'a> Key<'a> {
    pub fn named(name: &'a str) -> Key<'a> {
        Key { name, ..Key::default() }
    }

    pub fn within(namespace: &'a str, name: &'a str) -> Key<'a> {
        Key { namespace, name, ..Key::default() }
    }

    fn compare(self, other: Key<'a>, query: &Query) -> Ordering {
        let rank = |key: Key<'a>| match query.sort {
            Sort::Name => (0, key.name, key.namespace, key.detail),
            Sort::Namespace | Sort::Measure(_) | Sort::Rate | Sort::Lag => {
                (key.measure, key.namespace, key.name, key.detail)
            }
        };
        let order = rank(self).cmp(&rank(other));
        if query.descending { order.reverse() } else { order }
    }

    /// Writes the bare name where the name is the whole key, so that people can type a cursor.
    pub(super) fn to_cursor(self) -> String {
        match self {
            Key { namespace: "", name, detail: "", measure: 0 } if !name.starts_with('[') => name.to_owned(),
            Key { namespace, name, detail, measure } => json!([namespace, name, detail, measure]).to_string(),
        }
    }
}

/// A [`Key`] whose texts share one allocation.
#[derive(Clone)]
struct OwnedKey {
    text: String,
    name_from: usize,
    detail_from: usize,
    measure: u64,
}

impl OwnedKey {
    fn new(key: Key<'_>) -> OwnedKey {
        let Key { namespace, name, detail, measure } = key;
        let name_from = namespace.len();
        let detail_from = namespace.len() + name.len();
        OwnedKey { text: [namespace, name, detail].concat(), name_from, detail_from, measure }
    }

    fn from_cursor(cursor: &str) -> Result<OwnedKey> {
        if !cursor.starts_with('[') {
            return Ok(OwnedKey::new(Key::named(cursor)));
        }
        let (namespace, name, detail, measure): (String, String, String, u64) =
            serde_json::from_str(cursor).map_err(|_| AdminError::invalid("after is not the next_after of a page"))?;
        Ok(OwnedKey::new(Key { namespace: &namespace, name: &name, detail: &detail, measure }))
    }

    fn get(&self) -> Key<'_> {
        let (rest, detail) = self.text.split_at(self.detail_from);
        let (namespace, name) = rest.split_at(self.name_from);
        Key { namespace, name, detail, measure: self.measure }
    }
}

/// Selects one page from a stream of keys. `T` is a cheap handle from which the operation builds a row.
pub struct Selector<'a, T> {
    query: &'a Query,
    after: Option<OwnedKey>,
    /// The best key that missed the page. No later key can reach the page.
    cutoff: Option<OwnedKey>,
    kept: Vec<(OwnedKey, T)>,
    total: u64,
    matched: u64,
}

impl<'a, T> Selector<'a, T> {
    /// # Errors
    /// `Invalid` if the query's cursor is malformed.
    pub fn new(query: &'a Query) -> Result<Selector<'a, T>> {
        let after = query.after.as_deref().map(OwnedKey::from_cursor).transpose()?;
        Ok(Selector { query, after, cutoff: None, kept: Vec::new(), total: 0, matched: 0 })
    }

    /// Counts one object, and keeps its handle if the object can still reach the page.
    pub fn offer(&mut self, key: Key<'_>, handle: T) {
        self.total += 1;
        if !self.query.filter.accepts(key.name) {
            return;
        }
        self.matched += 1;
        let order = |bound: &Option<OwnedKey>| bound.as_ref().map(|bound| key.compare(bound.get(), self.query));
        if order(&self.cutoff).is_some_and(Ordering::is_ge) || order(&self.after).is_some_and(Ordering::is_le) {
            return;
        }
        self.kept.push((OwnedKey::new(key), handle));
        if self.kept.len() >= self.wanted().saturating_mul(2).saturating_add(SLACK) {
            self.prune();
        }
    }

    pub fn finish(self) -> Page<T> {
        self.finish_with(|_, handle| handle)
    }

    /// Returns the page, and calls `build` once for each row of the page.
    pub fn finish_with<U>(mut self, mut build: impl FnMut(Key<'_>, T) -> U) -> Page<U> {
        self.prune();
        let next_after = self.cutoff.and(self.kept.last()).map(|(key, _)| key.get().to_cursor());
        let rows = self.kept.into_iter().skip(self.query.skip).map(|(key, handle)| build(key.get(), handle));
        Page { total: self.total, matched: self.matched, rows: rows.collect(), next_after, missing_nodes: Vec::new() }
    }

    fn wanted(&self) -> usize {
        self.query.skip.saturating_add(self.query.limit)
    }

    fn prune(&mut self) {
        // The stable sort is linear on runs, and generated names arrive in runs.
        self.kept.sort_by(|(one, _), (other, _)| one.get().compare(other.get(), self.query));
        if let Some((first_dropped, _)) = self.kept.get(self.wanted()) {
            self.cutoff = Some(first_dropped.clone());
            self.kept.truncate(self.wanted());
        }
    }
}

/// A [`Query`] on its way to each node, which selects every row that can reach the joined page.
#[derive(Serialize, Deserialize)]
pub(super) struct PartQuery {
    filter: FilterText,
    sorts_by_name: bool,
    descending: bool,
    after: Option<String>,
    limit: usize,
}

#[derive(Serialize, Deserialize)]
enum FilterText {
    Contains(String),
    ContainsInAnyCase(String),
    Matches(String),
}

/// One node's answer to a [`PartQuery`].
#[derive(Serialize, Deserialize)]
pub(super) struct Part<T> {
    total: u64,
    matched: u64,
    rows: Vec<T>,
    has_more: bool,
}

impl PartQuery {
    pub fn of(query: &Query) -> PartQuery {
        let filter = match &query.filter {
            NameFilter::Any => FilterText::Contains(String::new()),
            NameFilter::Contains(part) => FilterText::Contains(part.clone()),
            NameFilter::ContainsInAnyCase(part) => FilterText::ContainsInAnyCase(part.clone()),
            NameFilter::Matches(_, text) => FilterText::Matches(text.clone()),
        };
        let after = query.after.clone();
        let limit = query.skip.saturating_add(query.limit);
        PartQuery { filter, sorts_by_name: query.sort == Sort::Name, descending: query.descending, after, limit }
    }

    pub fn query(&self) -> Result<Query> {
        let filter = match &self.filter {
            FilterText::Contains(part) => NameFilter::Contains(part.clone()),
            FilterText::ContainsInAnyCase(part) => NameFilter::ContainsInAnyCase(part.clone()),
            FilterText::Matches(text) => NameFilter::regex(text)?,
        };
        let sort = if self.sorts_by_name { Sort::Name } else { Sort::Namespace };
        Ok(Query { filter, sort, descending: self.descending, after: self.after.clone(), skip: 0, limit: self.limit })
    }
}

impl<T> From<Page<T>> for Part<T> {
    fn from(page: Page<T>) -> Part<T> {
        Part { total: page.total, matched: page.matched, has_more: page.next_after.is_some(), rows: page.rows }
    }
}

/// The answers of the cluster.
pub(super) struct Answers<T> {
    /// This node's answer comes first.
    pub given: Vec<T>,
    /// The nodes that are dead, gave no answer in two seconds, or refused. A node that left in good order is absent.
    pub missing_nodes: Vec<u32>,
}

/// Joins the nodes' parts into the page of `query`. `key` returns a row's namespace, name and detail.
pub(super) fn join<T>(query: &Query, parts: Answers<Part<T>>, key: impl Fn(&T) -> [String; 3]) -> Result<Page<T>> {
    let mut selector = Selector::new(query)?;
    let mut total = 0;
    let mut matched = 0;
    let mut has_more = false;
    for part in parts.given {
        (total, matched, has_more) = (total + part.total, matched + part.matched, has_more || part.has_more);
        for row in part.rows {
            let [namespace, name, detail] = key(&row);
            selector.offer(Key { detail: &detail, ..Key::within(&namespace, &name) }, row);
        }
    }
    selector.prune();
    if has_more {
        selector.cutoff = selector.kept.last().map(|(key, _)| key.clone());
    }
    Ok(Page { total, matched, missing_nodes: parts.missing_nodes, ..selector.finish() })
}

#[cfg(test)]
mod tests {
    use super::*;

    type Object = (u64, &'static str, String);

    fn objects() -> Vec<Object> {
        let scattered = (0..500_usize).map(|number| number * 7_919 % 500);
        scattered.map(|number| (number as u64 % 7, ["", "b"][number % 2], format!("[{}", number / 2))).collect()
    }

    #[test]
    fn a_filter_takes_an_ordinary_expression_but_no_costly_one() {
        assert!(NameFilter::regex(r"^(orders|billing)\.[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$").is_ok());
        assert!(NameFilter::regex("(?:a?){1000}b").is_err() && NameFilter::regex("(?=a)(?:a?){500}b").is_err());
    }

    fn page(query: &Query) -> Page<Object> {
        let mut selector = Selector::new(query).unwrap();
        for object in objects() {
            selector.offer(Key { measure: object.0, ..Key::within(object.1, &object.2) }, object.clone());
            assert!(selector.kept.len() <= 2 * (query.skip + query.limit) + SLACK);
        }
        selector.finish()
    }

    #[test]
    fn cursors_and_skips_walk_the_filtered_and_sorted_list_in_bounded_memory() {
        for (descending, limit) in [(false, 7), (true, 7), (false, 133), (true, 500)] {
            let mut expected = objects();
            expected.retain(|object| object.2.contains('1'));
            expected.sort();
            if descending {
                expected.reverse();
            }
            let filter = NameFilter::Contains("1".into());
            let sort = Sort::Measure(QueueMeasure::Ready);
            let mut query = Query { filter, sort, descending, limit, ..Query::default() };
            for (number, chunk) in expected.chunks(limit).enumerate() {
                let found = page(&query);
                assert_eq!((found.total, found.matched, &found.rows[..]), (500, expected.len() as u64, chunk));
                assert_eq!(page(&Query { after: None, skip: number * limit, ..query.clone() }), found);
                query.after = found.next_after;
            }
            assert_eq!(query.after, None);
        }
    }

    #[test]
    fn a_malformed_cursor_is_refused() {
        assert!(Selector::<()>::new(&Query { after: Some("[1".into()), ..Query::default() }).is_err());
    }
}
