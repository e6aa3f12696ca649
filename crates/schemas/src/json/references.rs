// SPDX-License-Identifier: Apache-2.0
//! Finds the target of a `$ref` among a schema and its references.
//!
//! Owns: `$id`, anchors, JSON pointers (RFC 6901) and relative URLs (RFC 3986, section 5).
//! Must not know: files or the network. A URL is only a name.

use crate::bounds::check_name;
use crate::document::Item;
use crate::errors::{ParseError, Short};
use std::collections::BTreeMap;
use std::rc::Rc;

/// The keywords that refer. The dynamic ones look at the outermost schema and at their own, and at none between.
pub(super) const REFERRING: [&str; 3] = ["$ref", "$dynamicRef", "$recursiveRef"];
/// The keys inside these keywords are names, not keywords.
const MAPS: [&str; 6] = ["properties", "patternProperties", "definitions", "$defs", "dependencies", "dependentSchemas"];
/// These keywords hold data, not schemas.
const DATA: [&str; 4] = ["enum", "const", "default", "examples"];

#[derive(Clone)]
struct Scope {
    url: Rc<str>,
    /// The address of the schema that has this URL.
    root: usize,
    /// Drafts 4 to 7 ignore the keywords beside a `$ref`.
    ignores_siblings: bool,
}

#[derive(Default)]
pub(super) struct Index<'a> {
    /// By URL. A referenced schema appears under its name and under its `$id`.
    targets: BTreeMap<String, Item<'a>>,
    /// By the root of their scope and by name.
    anchors: BTreeMap<(usize, String), Item<'a>>,
    /// The dynamic anchors of the outermost schema. `$recursiveAnchor` has the empty name.
    outermost: BTreeMap<&'a str, Item<'a>>,
    /// By the address of an object that refers.
    scopes: BTreeMap<usize, Scope>,
    /// The parts of the values that pointers have passed, by address.
    parts: BTreeMap<usize, BTreeMap<String, Item<'a>>>,
}

impl<'a> Index<'a> {
    /// Adds a referenced text under its name, or the schema itself without one.
    pub(super) fn add(&mut self, name: Option<&str>, root: Item<'a>) -> Result<(), ParseError> {
        let url = join("", name.unwrap_or_default())?;
        let draft = root.get("$schema").and_then(Item::as_text).unwrap_or_default();
        let ignores_siblings = ["draft-04", "draft-06", "draft-07"].iter().any(|old| draft.contains(old));
        self.targets.insert(url.clone(), root);
        let mut scope = Scope { url: url.into(), root: root.address(), ignores_siblings };
        self.enter(root, &mut scope)?;
        self.scan(root, &scope, name.is_none().then_some(scope.root))
    }

    /// Follows the `$id` of an object, which draft 4 calls `id`.
    fn enter(&mut self, item: Item<'a>, scope: &mut Scope) -> Result<(), ParseError> {
        let id = item.get("$id").or_else(|| item.get("id").filter(|_| scope.ignores_siblings));
        let Some(id) = id.and_then(Item::as_text) else { return Ok(()) };
        let (url, anchor) = id.split_once('#').unwrap_or((id, ""));
        if !url.is_empty() {
            scope.url = join(&scope.url, url)?.into();
            scope.root = self.targets.entry(scope.url.to_string()).or_insert(item).address();
        }
        if !anchor.is_empty() {
            self.anchors.insert((scope.root, anchor.to_owned()), item);
        }
        Ok(())
    }

    /// The depth of the JSON text bounds the recursion.
    fn scan(&mut self, item: Item<'a>, scope: &Scope, outermost: Option<usize>) -> Result<(), ParseError> {
        let mut inside: Vec<_> = item.items().collect();
        let is_outermost = outermost == Some(scope.root);
        for (key, value) in item.entries() {
            match (key, value.as_text()) {
                ("$anchor" | "$dynamicAnchor", Some(anchor)) => {
                    self.anchors.insert((scope.root, anchor.to_owned()), item);
                    if is_outermost && key == "$dynamicAnchor" {
                        self.outermost.insert(anchor, item);
                    }
                }
                ("$recursiveAnchor", _) if is_outermost => drop(self.outermost.entry("").or_insert(item)),
                _ if REFERRING.contains(&key) => drop(self.scopes.insert(item.address(), scope.clone())),
                _ if MAPS.contains(&key) => inside.extend(value.entries().map(|(_, schema)| schema)),
                _ if DATA.contains(&key) => {}
                _ => inside.push(value),
            }
        }
        for part in inside {
            let mut scope = scope.clone();
            self.enter(part, &mut scope)?;
            self.scan(part, &scope, outermost)?;
        }
        Ok(())
    }

    pub(super) fn ignores_siblings(&self, referrer: Item) -> bool {
        self.scopes.get(&referrer.address()).is_some_and(|scope| scope.ignores_siblings)
    }

    /// The target of `referrer`'s `keyword`, whose value is `reference`.
    pub(super) fn resolve(&mut self, referrer: Item, keyword: &str, reference: &str) -> Result<Item<'a>, ParseError> {
        let base = self.scopes.get(&referrer.address()).map_or("", |scope| &scope.url);
        let (name, fragment) = reference.split_once('#').unwrap_or((reference, ""));
        let mut url = join(base, name)?;
        // Clients name a reference as the `$ref` spells it, whatever the `$id` is.
        if !self.targets.contains_key(&url) {
            url = join("", name)?;
        }
        let fragment = unescape(fragment);
        let target = self.targets.get(&url).copied().and_then(|root| match fragment.strip_prefix('/') {
            Some(pointer) => self.follow(root, pointer),
            None if fragment.is_empty() => Some(root),
            None => self.anchors.get(&(root.address(), fragment.clone())).copied(),
        });
        let Some(target) = target else {
            let reason = format!("neither the schema nor one of its references has {}", Short(reference));
            return Err(ParseError::Unresolved(reason));
        };
        let is_dynamic = keyword != "$ref" && self.follow(target, &keyword.replace("Ref", "Anchor")).is_some();
        Ok(self.outermost.get(fragment.as_str()).copied().filter(|_| is_dynamic).unwrap_or(target))
    }

    fn follow(&mut self, root: Item<'a>, pointer: &str) -> Option<Item<'a>> {
        pointer.split('/').try_fold(root, |item, step| {
            let parts = self.parts.entry(item.address()).or_insert_with(|| {
                let items = item.items().enumerate().map(|(index, part)| (index.to_string(), part));
                items.chain(item.entries().map(|(key, part)| (key.to_owned(), part))).collect()
            });
            parts.get(&step.replace("~1", "/").replace("~0", "~")).copied()
        })
    }
}

/// Resolves `url`, which has no fragment, against `base`.
fn join(base: &str, url: &str) -> Result<String, ParseError> {
    check_name(url)?;
    let has_scheme = url.split('/').next().is_some_and(|first| first.contains(':'));
    let kept = if url.is_empty() {
        base.len()
    } else if has_scheme {
        0
    } else if url.starts_with('/') {
        base.find("://").map_or(0, |at| base[at + 3..].find('/').map_or(base.len(), |slash| at + 3 + slash))
    } else {
        base.rfind('/').map_or(0, |slash| slash + 1)
    };
    let whole = format!("{}{url}", &base[..kept]);
    check_name(&whole)?;
    let mut segments = Vec::new();
    for segment in whole.split('/') {
        match segment {
            "." => {}
            ".." if segments.last().is_some_and(|last| *last != "..") => drop(segments.pop()),
            _ => segments.push(segment),
        }
    }
    Ok(segments.join("/"))
}

/// Decodes percent escapes.
fn unescape(fragment: &str) -> String {
    let mut parts = fragment.split('%');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        match part.split_at_checked(2).and_then(|(hex, rest)| Some((u8::from_str_radix(hex, 16).ok()?, rest))) {
            Some((byte, rest)) => bytes.extend([byte].into_iter().chain(rest.bytes())),
            None => bytes.extend(std::iter::once(b'%').chain(part.bytes())),
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}
