// SPDX-License-Identifier: Apache-2.0
//! A caller's rights in one namespace, asked in advance, so that the console offers only actions that can work.
//!
//! These answers guard nothing, and leave no refusal in the log: every operation checks its caller itself.
//! An operation without a row here is offered to everybody who may change something, and never to a viewer.

use super::{Admin, Right, Scope};
use kernel::auth::{Action, Kind, Resource};
use service_events::definitions::Kind as DefinitionKind;

/// A snapshot of one caller's permissions.
pub struct Capabilities {
    admin: Admin,
    /// `None` if the caller may not enter the namespace.
    scope: Option<Scope>,
}

impl Admin {
    pub fn capabilities(self, namespace: &str) -> Capabilities {
        let scope = Scope::system(&self.host, namespace).ok().and_then(|scope| self.admitted(scope));
        Capabilities { admin: self, scope }
    }
}

impl Capabilities {
    /// False if the caller's permissions may hide an object. An empty list then does not mean that nothing exists.
    pub fn sees_all(&self) -> bool {
        let kinds = [Kind::Topic, Kind::Group, Kind::Transaction];
        let sees = |scope: &Scope| kinds.iter().all(|kind| scope.ctx.principal.may_use_all(*kind, Action::Describe));
        self.scope.as_ref().is_some_and(sees)
    }

    /// True if the caller may run the operation of `/v1` with this id, which demands `right`.
    ///
    /// `fields` describe the object as far as it is known: `name`, `owner`, and the operation's own parameters.
    /// Without a name, the answer says whether the operation is allowed on any object.
    pub fn permits(&self, operation: &str, right: Right, fields: &[(&str, &str)]) -> bool {
        let admin = &self.admin;
        let field = |wanted: &str| fields.iter().find(|(name, _)| *name == wanted).map(|(_, value)| *value);
        let is_owner = field("owner") == Some(&admin.user);
        match (operation, &self.scope) {
            _ if !admin.has(right) => false,
            _ if matches!(right, Right::Operate | Right::Administer) => true,
            ("close_connection", _) => is_owner || admin.has(Right::Operate),
            ("start_trace" | "stop_trace", _) if field("connection").is_some() => admin.has(Right::Administer),
            ("set_policy" | "delete_policy", _) if field("operator") == Some("true") => admin.has(Right::Operate),
            (_, None) => false,
            ("set_policy" | "delete_policy", Some(scope)) => admin.is_policymaker_in(scope),
            ("pause_sql_job" | "resume_sql_job" | "replay_sql_job" | "replace_sql_object" | "drop_sql_object", _)
            | ("pause_table" | "resume_table" | "disable_table", _) => is_owner || admin.administers_sql(),
            ("change_schema_config", Some(scope)) if field("subject").is_none() => {
                scope.ctx.allows(Resource::Namespace, Action::AlterSettings)
            }
            ("tail", Some(Scope { ctx, .. })) => field("exchange")
                .is_none_or(|name| ctx.allows(Resource::Route { namespace: ctx.namespace, name }, Action::Read)),
            (_, Some(scope)) => has_permission(scope, operation, field("name").or(field("queue"))),
        }
    }
}

fn has_permission(scope: &Scope, operation: &str, name: Option<&str>) -> bool {
    let ctx = &scope.ctx;
    let namespace = ctx.namespace;
    let on = |resource: Option<Resource>, action| ctx.allows(resource.unwrap_or(Resource::SomeTopic), action);
    let topic = name.map(|name| Resource::Topic { namespace, name });
    let queue = name.map(|name| Resource::Queue { namespace, name });
    let exchange = name.map(|name| Resource::Route { namespace, name });
    let group = name.map(|name| Resource::Group { namespace, name });
    match operation {
        "create_topic" | "declare_queue" | "declare_exchange" | "restore_topic" => on(None, Action::Create),
        "alter_topic" => on(topic, Action::AlterSettings) || on(topic, Action::Alter),
        "enable_table" => on(topic, Action::AlterSettings) && on(topic, Action::Read),
        "delete_topic" | "trim_topic" | "discard_topic" => on(topic, Action::Delete),
        "append" => on(topic, Action::Write),
        "publish" | "copy_record" | "copy_message" | "add_schema" => on(None, Action::Write),
        "purge_queue" | "start_trace" | "stop_trace" => on(queue, Action::Read),
        "move_messages" => on(queue, Action::Read) && on(None, Action::Write),
        "delete_queue" => on(queue, Action::Delete),
        "delete_exchange" => on(exchange, Action::Delete),
        "bind" | "unbind" => on(exchange, Action::Read) && on(None, Action::Write),
        "reset_group" => on(group, Action::Read),
        "delete_group" => on(group, Action::Delete),
        "redrive" | "discard" | "test_trigger" => on(None, Action::Read),
        "delete_subject" | "delete_subject_version" => on(None, Action::Delete),
        "change_schema_config" => on(None, Action::AlterSettings),
        "abort_transaction" => {
            on(name.map(|name| Resource::Transaction { namespace, name }), Action::Write)
                || ctx.allows(Resource::Namespace, Action::Alter)
        }
        _ if operation.ends_with("_owner") => ctx.allows(Resource::Node, Action::Alter),
        _ => match definition_change(operation) {
            Some((kind, action)) => {
                let queue = name.map(|name| kind.queue(name));
                on(queue.as_deref().map(|name| Resource::Queue { namespace, name }), action)
            }
            None => [Action::Create, Action::Write, Action::Read].into_iter().any(|action| on(None, action)),
        },
    }
}

/// The rights on a trigger, a webhook or a schedule are the rights on its queue.
fn definition_change(operation: &str) -> Option<(DefinitionKind, Action)> {
    let (verb, noun) = operation.split_once('_')?;
    let kind = match noun {
        "trigger" => DefinitionKind::Trigger,
        "webhook" => DefinitionKind::Webhook,
        "inbound_webhook" => DefinitionKind::InboundWebhook,
        "schedule" => DefinitionKind::Schedule,
        _ => return None,
    };
    let action = match verb {
        "save" => Action::Create,
        "delete" => Action::Delete,
        "test" => Action::Write,
        _ => Action::AlterSettings,
    };
    Some((kind, action))
}
