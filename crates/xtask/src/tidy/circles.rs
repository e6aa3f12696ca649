// SPDX-License-Identifier: Apache-2.0
//! Import circles: sets of one crate's files in which every file depends on every other, directly or not.
//!
//! A file depends on the file that defines an item which it names, in a `use` or in a path. Re-exports are followed to
//! the definition, so a `pub use` hides nothing. Tests, `mod` lines and re-exports that a file does not use itself are
//! no dependencies. A method call names no file and is not seen.

use super::source::{code_only, without_tests};
use super::{Findings, Text};
use std::collections::{BTreeMap, BTreeSet};

/// The kernel's top-level modules form layers.
const LAYERED: &str = "crates/kernel/src/";
/// The size of the largest circle. Lower this number when the circle shrinks.
const CIRCLE_FILES_MAX: usize = 13;
/// Resolution follows this many re-exports. Only code that does not compile has an endless chain.
const HOPS_MAX: usize = 16;

type Path<'a> = Vec<&'a str>;
type Modules<'a> = BTreeMap<Path<'a>, Module<'a>>;

#[derive(Default)]
struct Module<'a> {
    file: &'a str,
    /// The names that `use` brings into scope; a glob is named `*`.
    imports: Vec<(&'a str, Path<'a>)>,
    /// The paths that the file depends on, as written.
    paths: Vec<Path<'a>>,
}

/// Fails if a circle in any crate is too large, or if a circle in the kernel joins two top-level modules.
pub fn check(texts: &[Text]) -> Findings {
    let roots = texts.iter().filter_map(|text| Some(text.path.strip_suffix("/Cargo.toml")?.to_owned() + "/src/"));
    let mut findings = Vec::new();
    for root in roots {
        for circle in circles(&root, texts) {
            let count = circle.len();
            let files = circle.join(" ");
            if count > CIRCLE_FILES_MAX {
                findings
                    .push(format!("{root}: {count} files import each other, at most {CIRCLE_FILES_MAX} may: {files}"));
            }
            let is_across =
                circle.windows(2).any(|pair| module_path(&pair[0]).first() != module_path(&pair[1]).first());
            if is_across && root == LAYERED {
                findings.push(format!("{root}: files of different top-level modules import each other: {files}"));
            }
        }
    }
    findings
}

fn circles(root: &str, texts: &[Text]) -> BTreeSet<Vec<String>> {
    let sources: Vec<(&str, String)> = texts
        .iter()
        .filter_map(|text| Some((text.path.strip_prefix(root)?, &text.text)))
        .filter(|(file, _)| file.ends_with(".rs") && !module_path(file).contains(&"tests"))
        .map(|(file, text)| (file, without_tests(&code_only(text))))
        .collect();
    let modules: Modules<'_> = sources.iter().map(|(file, code)| (module_path(file), parse(file, code))).collect();
    let mut edges = BTreeMap::new();
    for (from, module) in &modules {
        let targets =
            module.paths.iter().flat_map(|path| resolve(&modules, from.clone(), path, HOPS_MAX, &mut BTreeSet::new()));
        edges.insert(module.file, targets.collect());
    }
    let reach: BTreeMap<_, _> = edges.keys().map(|file| (*file, reachable(&edges, file))).collect();
    let circles = reach.iter().map(|(file, reached)| {
        reached.iter().filter(|other| reach[*other].contains(file)).map(ToString::to_string).collect::<Vec<_>>()
    });
    circles.filter(|circle| circle.len() > 1).collect()
}

fn reachable<'a>(edges: &BTreeMap<&'a str, BTreeSet<&'a str>>, from: &'a str) -> BTreeSet<&'a str> {
    let mut reached = BTreeSet::new();
    let mut next = vec![from];
    while let Some(file) = next.pop() {
        next.extend(edges[file].iter().filter(|target| reached.insert(**target)));
    }
    reached
}

fn module_path(file: &str) -> Path<'_> {
    file.trim_end_matches(".rs").split('/').filter(|part| !matches!(*part, "mod" | "lib" | "main")).collect()
}

/// The files that may define `path` as seen from the module `at`: one file, or several behind a glob.
///
/// `globbed` lists the modules whose globs this search has followed already, because globs may form a circle.
fn resolve<'a>(
    modules: &Modules<'a>,
    mut at: Path<'a>,
    path: &[&'a str],
    hops: usize,
    globbed: &mut BTreeSet<Path<'a>>,
) -> Vec<&'a str> {
    let Some(module) = modules.get(&at).filter(|_| hops > 0) else { return Vec::new() };
    let Some((first, rest)) = path.split_first() else { return vec![module.file] };
    match *first {
        "crate" => at.clear(),
        "super" => at.truncate(at.len().saturating_sub(1)),
        "self" => {}
        name if modules.contains_key(&[&at[..], &[name]].concat()) => at.push(name),
        name => {
            let import = module.imports.iter().find(|(imported, _)| *imported == name);
            let follows_globs = import.is_none() && globbed.insert(at.clone());
            let mut follow = |import: &Path<'a>, rest| {
                resolve(modules, at.clone(), &[&import[..], rest].concat(), hops - 1, globbed)
            };
            if let Some((_, import)) = import {
                return follow(import, rest);
            }
            let globs = module.imports.iter().filter(|(imported, _)| follows_globs && *imported == "*");
            return globs.flat_map(|(_, glob)| follow(glob, path)).chain([module.file]).collect();
        }
    }
    resolve(modules, at, rest, hops, globbed)
}

fn parse<'a>(file: &'a str, code: &'a str) -> Module<'a> {
    let mut module = Module { file, ..Module::default() };
    let tokens = tokens(code);
    let mut rest = &tokens[..];
    let mut is_public = false;
    loop {
        match rest {
            [] => return module,
            ["pub", after @ ..] => {
                let scope_end = after.iter().position(|token| *token == ")").filter(|_| after[0] == "(");
                rest = &after[scope_end.map_or(0, |end| end + 1)..];
                is_public = rest.first() == Some(&"use");
            }
            ["use", after @ ..] => {
                let known = module.imports.len();
                rest = use_tree(after, Vec::new(), &mut module.imports);
                if !std::mem::take(&mut is_public) {
                    module.paths.extend(module.imports[known..].iter().map(|(_, path)| path.clone()));
                }
            }
            ["mod", _, after @ ..] => rest = after,
            [first, after @ ..] => {
                let mut path = vec![*first];
                rest = after;
                while let ["::", next, after @ ..] = rest {
                    path.push(next);
                    rest = after;
                }
                if path.len() > 1 || module.imports.iter().any(|(name, _)| name == first) {
                    module.paths.push(path);
                }
            }
        }
    }
}

/// Adds the leaves of one `use` tree to `imports`, and returns the tokens after the tree.
fn use_tree<'a, 'b>(
    mut rest: &'b [&'a str],
    mut path: Path<'a>,
    imports: &mut Vec<(&'a str, Path<'a>)>,
) -> &'b [&'a str] {
    while let [name, "::", after @ ..] = rest {
        path.push(name);
        rest = after;
    }
    let (leaf, alias, after) = match rest {
        [] | ["}", ..] => return rest,
        ["{", ..] => {
            while let ["{" | ",", after @ ..] = rest {
                rest = use_tree(after, path.clone(), imports);
            }
            return rest.get(1..).unwrap_or_default();
        }
        [leaf, "as", alias, after @ ..] => (*leaf, Some(*alias), after),
        [leaf, after @ ..] => (*leaf, (*leaf == "*").then_some("*"), after),
    };
    if !matches!(leaf, "self" | "*") {
        path.push(leaf);
    }
    imports.push((alias.or(path.last().copied()).unwrap_or(leaf), path));
    after
}

/// Splits code into words, `::` and single signs.
fn tokens(mut code: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    loop {
        code = code.trim_start();
        let Some(first) = code.chars().next() else { return tokens };
        let word = code.find(|letter: char| !letter.is_alphanumeric() && letter != '_').unwrap_or(code.len());
        let (token, rest) = code.split_at(if code.starts_with("::") { 2 } else { word.max(first.len_utf8()) });
        tokens.push(token);
        code = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tidy::made_up;

    const ROOT: &str = "crates/any/src/";

    /// The circle when the module `b` depends on the module `a`, which has this code.
    fn circle_with(code: &str) -> Vec<String> {
        let files = [
            ("lib.rs", "mod a; mod b; pub use b::B as Renamed;"),
            ("a.rs", code),
            ("b.rs", "use crate::a::A;"),
            ("c/mod.rs", "pub(crate) use crate::{Renamed, b::{self as inner}};"),
            ("d.rs", "pub use crate::b::*;"),
        ];
        circles(ROOT, &files.map(|(file, code)| made_up(&format!("{ROOT}{file}"), code)))
            .pop_first()
            .unwrap_or_default()
    }

    #[test]
    fn every_way_to_name_an_item_leads_to_its_definition() {
        for code in [
            "use crate::b::B;",
            "use crate::{c, b::{B, C,},};",
            "fn f() { super::b::g() }",
            "use crate::c::Renamed;",
            "use crate::c; struct A(c::inner::B);",
            "use crate::d::B;",
            "pub use crate::b::B; struct A(B);",
        ] {
            assert_eq!(circle_with(code), ["a.rs", "b.rs"], "{code}");
        }
    }

    #[test]
    fn comments_tests_and_bare_re_exports_are_no_dependencies() {
        for code in ["// crate::b::B", "#[cfg(test)] use crate::b::B;", "pub use crate::b::B;", "use other::b::B;"] {
            assert!(circle_with(code).is_empty(), "{code}");
        }
    }

    #[test]
    fn globs_of_other_crates_end_the_search() {
        assert!(
            circle_with("use one::*; use two::*; use three::*; use four::*; use five::*; fn f() { x::y() }").is_empty()
        );
    }

    /// The number of findings for `count` files in `folder` that form a ring.
    fn ring_findings(root: &str, folder: &str, count: usize) -> usize {
        let code = |at: usize| format!("use super::m{}::A as B;", (at + 1) % count);
        let mut texts: Vec<_> = (0..count).map(|at| made_up(&format!("{root}{folder}m{at}.rs"), &code(at))).collect();
        texts.push(made_up(&format!("{root}{folder}mod.rs"), ""));
        texts.push(made_up(&root.replace("src/", "Cargo.toml"), ""));
        check(&texts).len()
    }

    #[test]
    fn a_circle_that_grows_fails_in_every_crate() {
        for root in [LAYERED, ROOT, "bench/src/"] {
            assert_eq!([CIRCLE_FILES_MAX, CIRCLE_FILES_MAX + 1].map(|count| ring_findings(root, "a/", count)), [0, 1]);
        }
    }

    #[test]
    fn a_circle_between_the_kernels_layers_fails() {
        assert_eq!(ring_findings(LAYERED, "", 2), 1);
    }
}
