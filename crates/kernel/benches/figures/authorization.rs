// SPDX-License-Identifier: Apache-2.0
//! Measures the two decisions of one publish. The goal is 100 ns, and `docs/benchmarks/fairness.md` has the results.

use kernel::auth::entries::{AuthEntry, AuthEntryKey, Grant, NameGrant, UserDefinition};
use kernel::auth::{Access, Action, AuthDecision, EVERYONE, Kind, Names, Principal, Resource, Rule, decide};
use model::NamespaceId;
use std::hint::black_box;
use std::sync::Arc;
use std::time::Instant;

const HERE: NamespaceId = NamespaceId::DEFAULT;
const REQUESTS: usize = 1_000_000;

pub fn measure() {
    let names: Vec<String> = (0..1000).map(|number| format!("team-{number:03}.orders")).collect();
    let allow = |names| Rule::allow("ann", Action::Write, Kind::Topic, names);
    let literals: Vec<Rule> = names.iter().map(|name| allow(Names::Literal(name.as_str().into()))).collect();
    let prefixes: Vec<Rule> =
        names.iter().map(|name| allow(Names::Prefix(name.replace("orders", "").into()))).collect();
    let denial = Rule { user: EVERYONE.into(), verdict: AuthDecision::Deny, ..allow(Names::Prefix("secret".into())) };
    for (title, who) in [
        ("the expression .*", ann(".*", &[])),
        ("the expression ^team-", ann("^team-", &[])),
        ("a regular expression", ann(r"^team-\d+\.", &[])),
        ("1,000 literal rules", ann("", &literals)),
        ("1,000 prefix rules", ann("", &prefixes)),
        ("2,000 rules and a denial for everyone", ann("", &[&literals[..], &prefixes, &[denial]].concat())),
    ] {
        let may_write = |name: &str| {
            let topic = Resource::Topic { namespace: HERE, name: black_box(name) };
            decide(black_box(&who), HERE, topic, Action::Write) == AuthDecision::Allow
        };
        let run = |_| {
            let start = Instant::now();
            // A publish asks twice: in the head, and again in the shard.
            assert!(names.iter().cycle().take(REQUESTS).all(|name| (0..2).all(|_| may_write(name))));
            start.elapsed().as_nanos() as f64 / REQUESTS as f64
        };
        println!("{title}: {:.0} ns a request", (0..5).map(run).fold(f64::MAX, f64::min));
    }
}

/// A user with one expression for change, write and read, and with rules.
fn ann(expression: &str, rules: &[Rule]) -> Principal {
    let mut access = Access::default();
    access.apply(AuthEntryKey::User("ann".into()), Some(AuthEntry::User(UserDefinition::default())));
    let [change, write, read] = [expression; 3].map(Arc::from);
    let names = Some(NameGrant { change, write, read, nameless_topic: "the.default".into() });
    access.apply(AuthEntryKey::Grant(HERE, "ann".into()), Some(AuthEntry::Grant(Grant { names, ..Grant::default() })));
    for (key, fact) in rules.iter().map(|rule| rule.put(HERE)) {
        access.apply(key, fact);
    }
    access.principal(HERE, "ann").expect("the user exists")
}
