// SPDX-License-Identifier: Apache-2.0
//! RabbitMQ's list parameters, translated into queries of `ops::admin`.
//!
//! A page that is sorted by name, vhost or a queue's size builds only its own rows. Any other column exists only in
//! finished rows, so such a sort walks the list in steps and keeps the best rows.
//!
//! Owns: `sort`, `sort_reverse`, `columns`, `page`, `page_size`, `name` and `use_regex`. Unknown parameters are
//! ignored, because tools send parameters that only shape RabbitMQ's graphs.

use super::request::Answer;
use crate::answer;
use crate::v1::lists::STEP_ROWS;
use axum::http::header;
use axum::response::IntoResponse;
use kernel::api::query::QueueMeasure;
use ops::admin::listing::{Key, NameFilter, Selector, Sort};
use ops::admin::{AdminError, Page, Query, Result};
use ops::text::query;
use serde_json::{Map, Value};
use std::future::ready;
use std::time::Duration;

const PAGE_SIZE_DEFAULT: usize = 100;
const PAGE_SIZE_MAX: usize = 500;

/// The query parameters of one request.
pub struct Listing(Vec<(String, String)>);

impl Listing {
    pub fn new(query: &str) -> Result<Listing> {
        query::all(query).map(Listing).map_err(AdminError::invalid)
    }

    pub fn flag(&self, name: &str) -> bool {
        self.get(name).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    pub fn seconds(&self, name: &str) -> Option<Duration> {
        self.get(name)?.parse().ok().map(Duration::from_secs)
    }

    /// The request selects this column, or sorts by it.
    pub fn names_column(&self, name: &str) -> bool {
        self.get("sort") == Some(name) || self.get("columns").is_some_and(|all| all.split(',').any(|one| one == name))
    }

    /// False if the request's columns leave out every rate.
    pub fn shows_rates(&self) -> bool {
        let is_rate = |text: &str| ["_details", "_stats", "_totals", "_rates"].iter().any(|end| text.contains(end));
        !self.flag("disable_stats")
            && (self.get("columns").is_none_or(is_rate) || self.get("sort").is_some_and(is_rate))
    }

    /// Answers with the requested columns of one row.
    pub fn one(&self, row: Value) -> Answer {
        Ok(answer::json(&self.project(row)))
    }

    /// Answers with the whole list, or with one page if the request names a page.
    pub async fn list<T, F: Future<Output = Result<Page<T>>>>(
        &self,
        measures: &[(&str, QueueMeasure)],
        fetch: impl Fn(Query) -> F,
        row: impl Fn(&T) -> Value,
    ) -> Answer {
        let (query, column) = self.query(measures)?;
        let Some(number) = self.number("page", usize::MAX / PAGE_SIZE_MAX)? else {
            let rows = self.walk(query, column, usize::MAX, fetch, row).await?.rows;
            return raw_json(format!("[{}]\n", rows.join(",")));
        };
        let size = self.number("page_size", PAGE_SIZE_MAX)?.unwrap_or(PAGE_SIZE_DEFAULT);
        let skip = (number - 1) * size;
        let (Page { total, matched, rows, .. }, first) = match column {
            Some(_) => (self.walk(query, column, skip + size, fetch, row).await?, skip),
            None => {
                let page = seek(Query { skip, limit: size, ..query }, fetch).await?;
                (page.map(|object| self.project(row(&object)).to_string()), 0)
            }
        };
        let page_count = (matched as usize).div_ceil(size).max(1);
        if number > page_count {
            return Err(AdminError::invalid(format!("page {number} is beyond the last page, {page_count}")));
        }
        let rows = rows.get(first..).unwrap_or_default();
        let counts = format!(r#""total_count":{total},"filtered_count":{matched},"item_count":{}"#, rows.len());
        let position = format!(r#""page":{number},"page_size":{size},"page_count":{page_count}"#);
        raw_json(format!("{{{counts},{position},\"items\":[{}]}}\n", rows.join(",")))
    }

    /// Answers like [`Listing::list`] for named objects that are already in memory and in their default order.
    pub async fn list_named<T>(&self, objects: &[(String, T)], row: impl Fn(&T) -> Value) -> Answer {
        let select = |query: Query| {
            let mut selector = Selector::new(&query)?;
            for (at, (name, _)) in objects.iter().enumerate() {
                selector.offer(Key { measure: at as u64, ..Key::named(name) }, at);
            }
            Ok(selector.finish())
        };
        self.list(&[], |query| ready(select(query)), |at: &usize| row(&objects[*at].1)).await
    }

    /// Builds every row and returns the first `count` rows as JSON text, which is far smaller than a tree of values.
    async fn walk<T, F: Future<Output = Result<Page<T>>>>(
        &self,
        mut query: Query,
        column: Option<&str>,
        count: usize,
        fetch: impl Fn(Query) -> F,
        row: impl Fn(&T) -> Value,
    ) -> Result<Page<String>> {
        let mut kept: Vec<(Value, String)> = Vec::new();
        loop {
            let Page { total, matched, rows, next_after, missing_nodes } = fetch(query.clone()).await?;
            for object in rows {
                let row = row(&object);
                kept.push((
                    column.and_then(|column| at(&row, column)).cloned().unwrap_or_default(),
                    self.project(row).to_string(),
                ));
            }
            kept.sort_by(|(one, _), (other, _)| {
                let order = ops::columns::compare(one, other);
                if query.descending { order.reverse() } else { order }
            });
            kept.truncate(count);
            if next_after.is_none() {
                return Ok(Page { total, matched, rows: kept, next_after, missing_nodes }.map(|(_, text)| text));
            }
            query.after = next_after;
        }
    }

    /// Returns the query, and the sort column if the query cannot express that order.
    fn query(&self, measures: &[(&str, QueueMeasure)]) -> Result<(Query, Option<&str>)> {
        let filter = match self.get("name") {
            None => NameFilter::Any,
            // RabbitMQ ignores case in both kinds of filter.
            Some(regex) if self.flag("use_regex") => NameFilter::regex(&format!("(?i){regex}"))?,
            Some(part) => NameFilter::ContainsInAnyCase(part.to_owned()),
        };
        let sort = match self.get("sort") {
            None | Some("vhost") => Some(Sort::Namespace),
            Some("name") => Some(Sort::Name),
            Some(column) => measures.iter().find(|(name, _)| *name == column).map(|(_, by)| Sort::Measure(*by)),
        };
        let descending = self.flag("sort_reverse");
        let query =
            Query { filter, sort: sort.unwrap_or_default(), descending, after: None, skip: 0, limit: STEP_ROWS };
        Ok((query, self.get("sort").filter(|_| sort.is_none())))
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(known, value)| known == name && !value.is_empty()).map(|(_, value)| value.as_str())
    }

    fn number(&self, name: &str, max: usize) -> Result<Option<usize>> {
        match self.get(name).map(str::parse).transpose() {
            Ok(number) if number.is_none_or(|number| (1..=max).contains(&number)) => Ok(number),
            _ => Err(AdminError::invalid(format!("{name} is 1 to {max}"))),
        }
    }

    fn project(&self, row: Value) -> Value {
        match self.get("columns") {
            Some(columns) => only(&row, &columns.split(',').collect::<Vec<_>>()),
            None => row,
        }
    }
}

/// Fetches a page. A long skip advances the cursor in steps, so a late page needs no more memory than an early page.
async fn seek<T, F: Future<Output = Result<Page<T>>>>(mut query: Query, fetch: impl Fn(Query) -> F) -> Result<Page<T>> {
    while query.skip > STEP_ROWS {
        let step = fetch(Query { skip: STEP_ROWS - 1, limit: 1, ..query.clone() }).await?;
        if step.next_after.is_none() {
            return Ok(Page { rows: Vec::new(), ..step });
        }
        (query.after, query.skip) = (step.next_after, query.skip - STEP_ROWS);
    }
    fetch(query).await
}

fn raw_json(text: String) -> Answer {
    Ok(([(header::CONTENT_TYPE, answer::JSON_TYPE)], text).into_response())
}

/// Looks up a dotted column, such as `message_stats.publish`.
fn at<'a>(row: &'a Value, column: &str) -> Option<&'a Value> {
    column.split('.').try_fold(row, |value, name| value.get(name))
}

fn only(row: &Value, columns: &[&str]) -> Value {
    let mut kept = Map::new();
    for column in columns {
        let Some(value) = at(row, column) else { continue };
        let mut names: Vec<&str> = column.split('.').collect();
        let Some(last) = names.pop() else { continue };
        let mut place = &mut kept;
        for name in names {
            let inside = place.entry(name).or_insert_with(|| Value::Object(Map::new()));
            let Value::Object(inside) = inside else { return Value::Null };
            place = inside;
        }
        place.insert(last.to_owned(), value.clone());
    }
    Value::Object(kept)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn rows() -> Vec<Value> {
        [("b", 10), ("a", 9), ("ab", 100)]
            .map(|(name, messages)| json!({ "name": name, "deep": { "m": messages, "n": 1 } }))
            .into()
    }

    fn list(rows: Vec<Value>, query: &str) -> Result<Value> {
        let named: Vec<_> = rows.into_iter().map(|row| (row["name"].as_str().unwrap().to_owned(), row)).collect();
        tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(async {
            let response = Listing::new(query)?.list_named(&named, Value::clone).await?;
            crate::body::parse(&crate::body::read(&Default::default(), response.into_body()).await?)
        })
    }

    #[test]
    fn lists_longer_than_one_step_lose_and_repeat_nothing() {
        let rows = || (0..STEP_ROWS + 2).map(|n| json!({ "name": n.to_string(), "n": n })).collect::<Vec<_>>();
        assert_eq!(list(rows(), "").unwrap(), Value::from(rows()));
        for query in [&format!("page={}&page_size=1", STEP_ROWS + 2), "page=1&page_size=1&sort=n&sort_reverse=true"] {
            assert_eq!(list(rows(), query).unwrap()["items"][0]["n"], STEP_ROWS + 1, "{query}");
        }
    }

    fn names(answer: &Value) -> Vec<&str> {
        answer.as_array().unwrap().iter().map(|row| row["name"].as_str().unwrap()).collect()
    }

    #[test]
    fn lists_are_sorted_and_filtered() {
        assert_eq!(names(&list(rows(), "").unwrap()), ["b", "a", "ab"]);
        assert_eq!(names(&list(rows(), "sort=name&lengths_age=60").unwrap()), ["a", "ab", "b"]);
        assert_eq!(names(&list(rows(), "sort=deep.m&sort_reverse=true").unwrap()), ["ab", "b", "a"]);
        assert_eq!(names(&list(rows(), "name=a").unwrap()), ["a", "ab"]);
        assert_eq!(names(&list(rows(), "name=%5Ea%24&use_regex=true").unwrap()), ["a"]);
        assert_eq!(names(&list(rows(), "name=A").unwrap()), ["a", "ab"]);
        assert_eq!(names(&list(rows(), "name=%5EA(%3F!b)&use_regex=true").unwrap()), ["a"]);
        assert!(list(rows(), "name=(&use_regex=true").is_err());
    }

    #[test]
    fn a_page_says_how_many_there_are() {
        let page = list(rows(), "page=2&page_size=1&name=a&columns=name,deep.m").unwrap();
        let expected = json!({
            "total_count": 3, "item_count": 1, "filtered_count": 2, "page": 2, "page_size": 1, "page_count": 2,
            "items": [{ "name": "ab", "deep": { "m": 100 } }],
        });
        assert_eq!(page, expected);
        assert_eq!(list(Vec::new(), "page=1").unwrap()["page_count"], 1);
        for wrong in ["page=0", "page=2", "page=x", "page=1&page_size=501"] {
            assert!(list(rows(), wrong).is_err(), "{wrong}");
        }
    }
}
