// SPDX-License-Identifier: Apache-2.0
//! The card that answers "may this user do that?", and offers the rule that would allow the action.

use crate::actions::{RESOURCES, RULE_ACTIONS, button};
use crate::parts::query_form::{self, Entry};
use crate::parts::{self, Tone, text};
use crate::view::View;
use maud::{Html, html};
use ops::admin::Result;
use ops::admin::access_checks::{AccessAnswer, Ground};
use serde_json::{Map, Value};

pub async fn show(view: &View<'_>) -> Html {
    let actions: Vec<&str> = RULE_ACTIONS.into_iter().filter(|action| *action != "all").collect();
    let entries = [
        Entry::text("user", ("User", "用户"), "billing"),
        Entry::choice("action", ("Action", "操作"), &actions),
        Entry::choice("resource", ("Kind of object", "对象类型"), &RESOURCES),
        Entry::text("name", ("Name", "名称"), "orders"),
        Entry::text("address", ("Client's address", "客户端地址"), "10.0.0.7"),
    ];
    let answer = match view.query.find("action") {
        None => None,
        Some(_) => Some(answer(view, &entries).await),
    };
    query_form::card(view, ("May this user do that?", "该用户能否执行此操作？"), &entries, ("Check", "检查"), answer)
}

async fn answer(view: &View<'_>, entries: &[Entry<'_>]) -> Result<Html> {
    let given = entries.iter().map(|entry| (entry.name, view.query.get(entry.name)));
    let given: Vec<_> = given.filter(|(name, value)| !value.is_empty() || *name == "user").collect();
    let body: Map<_, _> = given.iter().map(|(name, value)| ((*name).to_owned(), Value::from(*value))).collect();
    let answer: AccessAnswer = view.ask("check_access").body(body.into()).get().await?;
    let ground = match answer.ground {
        Ground::Tag => ("The user's tag decides.", "由该用户的标签决定。"),
        Ground::Role => ("This role decides:", "由这个角色决定："),
        Ground::Scope => ("This scope decides:", "由这个 scope 决定："),
        Ground::Expired => ("The broker knows of no valid login of this user.", "该用户没有仍然有效的登录。"),
        Ground::Rule => ("This rule decides:", "由这条规则决定："),
        Ground::Permission => ("The user's permission matches the name.", "该用户的权限与此名称匹配。"),
        Ground::KeyPermission => ("The user's key permission withholds keys.", "该用户的路由键权限限制了部分路由键。"),
        Ground::Disabled => ("The user is disabled.", "该用户已被禁用。"),
        Ground::Copy => ("The name may hold copies from a denied topic.", "此名称可能包含被拒绝主题的副本。"),
        Ground::NoGrant => ("No rule and no permission allows the action.", "没有任何规则或权限允许此操作。"),
    };
    let (tone, verdict) =
        if answer.allowed { (Tone::Good, ("Allowed", "允许")) } else { (Tone::Bad, ("Denied", "拒绝")) };
    Ok(html! {
        (parts::state(tone, view.t(verdict))) span { (view.t(ground)) }
        @if let Some(rule) = &answer.rule { code { (text::long(&format!("{}: {}", rule.user, rule.sentence()))) } }
        @if let Some(source) = &answer.source { (text::code(source)) }
        @if answer.ground == Ground::NoGrant { (button(view, "add-rule", &given)) }
    })
}
