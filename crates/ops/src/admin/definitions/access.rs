// SPDX-License-Identifier: Apache-2.0
//! The sections of namespaces, users, their rights and quotas.
//!
//! Invariant: no file locks the operators out. A prune spares every administrator with its grants, and the caller
//! stays an administrator.

use super::{Effect, Found, Level, Object, Role, Section, Shape, picked, without};
use crate::admin::limits::{QuotaChange, no_limits};
use crate::admin::namespaces::NamespaceChange;
use crate::admin::permissions::{NewKeyPermission, NewPermission};
use crate::admin::rules::{ALL_USERS, NewRule, Rule};
use crate::admin::users::UserChange;
use crate::admin::{Admin, AdminError, Query, Result, roles};
use kernel::auth::access::{is_administrator, is_disabled};
use kernel::auth::entries::UserDefinition;
use kernel::auth::registry::DEFAULT_NAMESPACE;
use kernel::auth::roles::Authority;
use serde_json::json;

pub static NAMESPACES: Section = Section {
    shape: Shape { defaults: || json!({ "description": "", "tags": [], "tracing": false }), ..Shape::OF_BROKER },
    check: Section::parses::<NamespaceChange>,
    list: pending!(|admin, _| {
        let all = admin.namespaces(&Query::all())?.map(|it| Found {
            role: if it.name == DEFAULT_NAMESPACE { Role::Protected("it is the default") } else { Role::Declared },
            row: picked(&it, &["name", "description", "tags", "default_queue_type", "tracing", "pool"]),
        });
        Ok(all.rows)
    }),
    compare: pending!(|it| {
        // An export names no shard, but a person may.
        if !it.is_new() {
            it.current["shard"] = it.admin.namespace(it.name())?.shard.into();
        }
        Ok(Effect::Safe)
    }),
    put: pending!(|it| it.admin.store_namespace(it.name(), &it.request()?).await.map(|_| None)),
    loss: pending!(|it| it.admin.namespace_loss(it.name()).await),
    delete: pending!(|it| it.admin.delete_namespace(it.name()).await),
};

pub static USERS: Section = Section {
    shape: Shape {
        defaults: || json!({ "tags": [], "roles": [], "namespace": DEFAULT_NAMESPACE }),
        secrets: &["password", "password_hash"],
        ..Shape::OF_BROKER
    },
    check: Section::parses::<UserChange>,
    list: pending!(|admin, _| {
        let all = admin.users(&Query::all())?;
        Ok(all
            .map(|it| Found {
                role: role_of(admin, &it.name),
                row: picked(&it, &["name", "tags", "roles", "namespace"]),
            })
            .rows)
    }),
    compare: pending!(|it| compare_user(it)),
    put: pending!(|it| {
        let mut change: UserChange = it.request()?;
        change.namespace.take_if(|name| name == DEFAULT_NAMESPACE && (it.is_new() || !it.differs("namespace")));
        if it.differs("password") {
            change.password = it.secret("password")?;
            change.password_hash = it.secret("password_hash")?;
        }
        it.admin.change_user(it.name(), change).await?;
        let is_local = !kernel::auth::entitlements::is_external(it.name());
        Ok((it.is_new() && is_local && it.secrets.is_empty()).then_some("the user has no password yet"))
    }),
    loss: Section::no_loss,
    delete: pending!(|it| it.admin.delete_user(it.name()).await),
};

const RULE_FIELDS: &[&str] = &["user", "effect", "action", "resource", "name", "prefix", "keys", "source"];

pub static RULES: Section = Section {
    shape: Shape { level: Level::Grant, identity: RULE_FIELDS, extra: &[], ..Shape::NAMED },
    // A prune would take a rule in another spelling for a rule that the file lacks, and delete it.
    check: |it| {
        let given: NewRule = it.request()?;
        let listed = Rule::show("", &it.admin.parse_rule(&given)?).reworded(it.admin.key_dialects());
        match picked(&listed, RULE_FIELDS) {
            listed if listed == json!(given) => Ok(()),
            listed => Err(AdminError::invalid(format!("write this rule as {listed}"))),
        }
    },
    list: pending!(|admin, namespace| {
        let stored = admin.rules(Some(namespace), None, &Query::all())?.rows.into_iter().filter(|rule| rule.stored);
        let role = |rule: &Rule| match rule.user.as_str() {
            user if rule.effect == "allow" => role_of(admin, user),
            user if user == ALL_USERS || admin.account(user).is_ok() => Role::Declared,
            _ => Role::Protected("it may stop the delayed messages and routes of a deleted user"),
        };
        Ok(stored.map(|rule| Found { role: role(&rule), row: picked(&rule, RULE_FIELDS) }).collect())
    }),
    compare: Section::safe,
    put: pending!(|it| it.admin.add_rule(&it.namespace, &it.request()?).await.map(|_| None)),
    loss: Section::no_loss,
    delete: pending!(|it| it.admin.remove_rule(&it.namespace, &it.request()?).await),
};

pub static KEY_PERMISSIONS: Section = Section {
    shape: Shape { level: Level::Grant, identity: &["user", "exchange"], extra: &["user"], ..Shape::NAMED },
    check: Section::parses::<NewKeyPermission>,
    list: pending!(|admin, namespace| {
        let all = admin.key_permissions(Some(namespace), None, &Query::all())?;
        Ok(all.map(|it| Found::declared(without(json!(it), &["namespace"]))).rows)
    }),
    compare: Section::safe,
    put: pending!(|it| it.admin.set_key_permission(&it.namespace, it.text("user"), &it.request()?).await.map(|_| None)),
    loss: Section::no_loss,
    delete: pending!(|it| {
        it.admin.clear_key_permissions(&it.namespace, it.text("user"), Some(it.text("exchange"))).await
    }),
};

pub static PERMISSIONS: Section = Section {
    shape: Shape { level: Level::Grant, identity: &["user"], extra: &["user"], ..Shape::NAMED },
    check: Section::parses::<NewPermission>,
    list: pending!(|admin, namespace| {
        let stored = admin.permissions(Some(namespace), None, &Query::all())?.rows.into_iter().filter(|it| it.stored);
        let fields = ["user", "configure", "write", "read"];
        Ok(stored.map(|it| Found { role: role_of(admin, &it.user), row: picked(&it, &fields) }).collect())
    }),
    compare: Section::safe,
    put: pending!(|it| it.admin.set_permission(&it.namespace, it.text("user"), &it.request()?).await.map(|_| None)),
    loss: Section::no_loss,
    delete: pending!(|it| it.admin.clear_permission(&it.namespace, it.text("user")).await),
};

pub static QUOTAS: Section = Section {
    shape: Shape { identity: &["user", "client_id", "namespace", "address"], extra: &[], ..Shape::OF_BROKER },
    check: Section::parses::<QuotaChange>,
    list: pending!(|admin, _| {
        let all = admin.quotas(&Query::all()).await?;
        Ok(all.map(|it| Found::declared(without(json!(it), &["usage", "uses"]))).rows)
    }),
    compare: Section::safe,
    put: pending!(|it| {
        it.admin.change_quota(&QuotaChange { limits: it.replacing("limits")?, ..it.request()? }).await.map(|()| None)
    }),
    loss: Section::no_loss,
    delete: pending!(|it| it.admin.change_quota(&QuotaChange { limits: no_limits(), ..it.request()? }).await),
};

fn can_administer(account: &UserDefinition) -> bool {
    is_administrator(account) && !is_disabled(account)
}

fn role_of(admin: &Admin, user: &str) -> Role {
    match admin.account(user).is_ok_and(|account| can_administer(&account)) {
        true => Role::Protected("a prune spares administrators and their grants"),
        false => Role::Declared,
    }
}

fn compare_user(user: &mut Object) -> Result<Effect> {
    // The secrets give a first password, and never replace one that its user may have changed since.
    if !user.secrets.is_empty() && (user.is_new() || user.admin.credentials(user.name())?.is_empty()) {
        user.row["password"] = "…".into();
    }
    let change: UserChange = user.request()?;
    let tags = change.tags.into_iter().flatten().map(Into::into).collect();
    let mut account = UserDefinition { tags, ..UserDefinition::default() };
    let mut roles = change.roles.unwrap_or_default();
    roles::put(&mut account, &roles::parse(&roles)?);
    // The broker lists roles in this order.
    roles.sort();
    user.row["roles"] = roles.into();
    let is_entitled = Authority { account: None, entitlements: user.admin.entitlements.clone() }.is_administrator();
    if **user.admin.caller() == *user.name() && (is_disabled(&account) || !(is_entitled || is_administrator(&account)))
    {
        return Ok(Effect::Refused("the caller would no longer be an administrator"));
    }
    Ok(Effect::Safe)
}
