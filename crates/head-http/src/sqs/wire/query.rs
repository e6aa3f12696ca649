// SPDX-License-Identifier: Apache-2.0
//! Turns the parameters of the Query protocol into the JSON document of the same request.
//!
//! A parameter's name is a path, such as `MessageAttribute.1.Value.DataType`. The paths first form a tree of texts, and
//! `spelling.rs` then says which branches are lists and maps.
//! Must not know: which parameters an operation has.
//! Source: Amazon SQS Developer Guide, "Making query API requests using AWS query protocol".

use super::error::{Code, SqsError};
use super::spelling::{Collection, IN_REQUESTS, NUMBERS};
use super::{DEPTH_MAX, VALUES_MAX, too_complex};
use model::percent::form_pairs;
use serde_json::{Map, Value};

/// Reads the parameters of the query and of the body, and returns the action and its document.
pub(super) fn read(query: &str, body: &[u8]) -> Result<(String, Map<String, Value>), SqsError> {
    let (action, tree) = tree(query, body)?;
    let document = structure(tree, &action)?;
    Ok((action, document))
}

/// Returns the action, and the other parameters as a tree of texts.
pub(crate) fn tree(query: &str, body: &[u8]) -> Result<(String, Map<String, Value>), SqsError> {
    let malformed = || Code::MalformedInput.because("A parameter is not percent-encoded UTF-8.");
    let body = str::from_utf8(body).map_err(|_| malformed())?;
    let mut tree = Map::new();
    let mut value_count = 0;
    for pair in form_pairs(query).chain(form_pairs(body)) {
        let (name, value) = pair.ok_or_else(malformed)?;
        let depth = name.split('.').count();
        // Each step of a path can make a branch.
        value_count += depth;
        if depth > DEPTH_MAX || value_count > VALUES_MAX {
            return Err(too_complex());
        }
        insert(&mut tree, &name, value).ok_or_else(|| repeated(&name))?;
    }
    if tree.contains_key("X-Amz-Signature") || tree.contains_key("Signature") {
        return Err(Code::IncompleteSignature.because("Polylog takes a signature only in the Authorization header."));
    }
    let Some(Value::String(action)) = tree.remove("Action") else {
        return Err(Code::MissingAction.because("The request must contain the parameter Action."));
    };
    Ok((action, tree))
}

/// `None` if the path is taken.
fn insert(tree: &mut Map<String, Value>, path: &str, value: String) -> Option<()> {
    let mut steps = path.split('.');
    let last = steps.next_back()?;
    let branch =
        steps.try_fold(tree, |branch, step| branch.entry(step).or_insert(Map::new().into()).as_object_mut())?;
    branch.insert(last.to_owned(), value.into()).is_none().then_some(())
}

fn repeated(name: &str) -> SqsError {
    Code::InvalidParameterValue.because(format!("The request repeats the parameter {name}."))
}

/// The recursion follows the tree, which has at most [`DEPTH_MAX`] levels.
fn structure(branch: Map<String, Value>, action: &str) -> Result<Map<String, Value>, SqsError> {
    let mut members = Map::new();
    for (name, node) in branch {
        // kombu numbers the plural name, and botocore sends the plural name for an empty list.
        let collection = IN_REQUESTS.iter().find(|it| it.plural == name || it.singular(action) == name);
        let (name, value) = match (collection, node) {
            (Some(collection), node) => (collection.plural.to_owned(), collect(collection, node, action)?),
            (None, Value::String(text)) if NUMBERS.contains(&&*name) => {
                let wrong = |_| Code::InvalidParameterValue.because(format!("{name} must be a whole number."));
                let number: i64 = text.parse().map_err(wrong)?;
                (name, number.into())
            }
            (None, node) => (name, member(node, action)?),
        };
        if members.contains_key(&name) {
            return Err(repeated(&name));
        }
        members.insert(name, value);
    }
    Ok(members)
}

fn member(node: Value, action: &str) -> Result<Value, SqsError> {
    match node {
        Value::Object(branch) => structure(branch, action).map(Value::Object),
        text => Ok(text),
    }
}

fn collect(collection: &Collection, node: Value, action: &str) -> Result<Value, SqsError> {
    let items = items(node).into_iter().map(|item| member(item, action));
    let Some(key_name) = collection.key else { return items.collect() };
    let mut map = Map::new();
    for item in items {
        let mut item = item?;
        let mut take = |name| item.get_mut(name).map(Value::take);
        let Some(Value::String(key)) = take(key_name) else {
            return Err(SqsError::missing(&format!("{}.N.{key_name}", collection.singular(action))));
        };
        if map.contains_key(&key) {
            return Err(repeated(&key));
        }
        map.insert(key, take("Value").unwrap_or("".into()));
    }
    Ok(map.into())
}

/// Sorts the items by their numbers. A single item needs no number.
pub(crate) fn items(node: Value) -> Vec<Value> {
    match node {
        Value::Object(branch) if branch.keys().all(|step| step.parse::<u32>().is_ok()) => {
            let mut items = Vec::from_iter(branch);
            items.sort_by_key(|(step, _)| step.parse::<u32>().ok());
            items.into_iter().map(|(_, item)| item).collect()
        }
        Value::String(text) if text.is_empty() => Vec::new(),
        item => vec![item],
    }
}
