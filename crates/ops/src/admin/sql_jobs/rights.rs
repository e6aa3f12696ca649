// SPDX-License-Identifier: Apache-2.0
//! The rights on sources, jobs and tables. All of them follow from the rights on topics, and from ownership.
//!
//! | verb | needs |
//! |---|---|
//! | create | the rights that the job will use, and the right to configure a topic of the object's name |
//! | see | ownership, or the right to read every input and to describe the output |
//! | control | ownership |
//!
//! An administrator sees and controls every object. Must not know: how an object is stored.

use super::noun;
use crate::admin::{Admin, AdminError, Result, Scope, registry};
use kernel::auth::entries::UserDefinition;
use kernel::auth::{Action, Resource};
use service_sql::message::{OWNER_MARK, Owner, Shown, errors_topic, state_topic};
use sql_api::job::{Definition, Kind};

/// Refuses an object that its creator could not run, or that would change how another user's topic reads.
pub(super) fn check_creation(scope: &Scope, name: &str, definition: &Definition) -> Result<()> {
    let Definition { kind, topic, inputs, .. } = definition;
    let namespace = scope.ctx.namespace;
    let need = |resource: Resource<'_>, action: Action| match scope.ctx.may(resource, action) {
        true => Ok(()),
        false => {
            Err(AdminError::forbidden(format!("the {} needs the right {action:?} on the {resource}", noun(*kind))))
        }
    };
    let need_topic = |name: &str, action| need(Resource::Topic { namespace, name }, action);
    // A plain view reads nothing by itself: each query of the view needs its own user's rights on the topics.
    let on_input = if *kind == Kind::PlainView { Action::Describe } else { Action::Read };
    inputs.iter().try_for_each(|input| need_topic(input, on_input))?;
    // SQL finds a source or a view before a topic of the same name, even a topic that is created later.
    if *kind != Kind::Sink || name != topic {
        need_topic(name, Action::AlterSettings)?;
    }
    if matches!(kind, Kind::Source | Kind::Table | Kind::PlainView) {
        return need_topic(topic, Action::Read);
    }
    let state = state_topic(name);
    let job = format!("{name}.job");
    for written in [topic, &errors_topic(name), &state] {
        need_topic(written, Action::Write)?;
        match scope.catalog().by_name(&scope.ctx, written) {
            None => need_topic(written, Action::Create)?,
            Some(copy) if written != topic && !copy.may_add_sources(&scope.ctx) => {
                return need_topic(written, Action::AlterSettings);
            }
            Some(_) => {}
        }
    }
    need_topic(&state, Action::Read)?;
    // An administrator who drops the job deletes this topic, which therefore must be the creator's to lose.
    need_topic(&state, Action::Delete)?;
    need(Resource::Group { namespace, name: &job }, Action::Read)?;
    need(Resource::Transaction { namespace, name: &job }, Action::Write)
}

/// True if the caller may read the topic that a sink or view writes.
pub(super) fn reads_output(scope: &Scope, shown: &Shown) -> bool {
    let Definition { kind, topic, .. } = &shown.object.definition;
    matches!(kind, Kind::Sink | Kind::View)
        && scope.ctx.allows_topic(&shown.object.name, Action::Describe)
        && scope.ctx.allows_topic(topic, Action::Read)
}

impl Admin {
    /// True for an administrator, also inside a SQL session.
    pub(in crate::admin) fn administers_sql(&self) -> bool {
        let access = &self.host.catalog().access;
        self.is_operator()
            || access.authority(&self.user, self.entitlements.as_ref()).is_some_and(|it| it.is_administrator())
    }

    fn controls(&self, shown: &Shown) -> bool {
        (*self.user == shown.object.owner && !shown.is_orphan) || self.administers_sql()
    }

    /// A statement names its inputs, and a failure can quote a record.
    pub(super) fn sees(&self, scope: &Scope, shown: &Shown) -> bool {
        let Definition { kind, topic, inputs, .. } = &shown.object.definition;
        let on_topic = if matches!(kind, Kind::Sink | Kind::View) { Action::Describe } else { Action::Browse };
        let on_input = if *kind == Kind::PlainView { Action::Describe } else { Action::Browse };
        self.controls(shown)
            || (scope.ctx.allows_topic(&shown.object.name, Action::Describe)
                && scope.ctx.allows_topic(topic, on_topic)
                && inputs.iter().all(|input| scope.ctx.allows_topic(input, on_input)))
    }

    pub(super) fn check_control(&self, scope: &Scope, shown: &Shown) -> Result<()> {
        if self.controls(shown) {
            return Ok(());
        }
        let noun = noun(shown.object.definition.kind);
        let name = &shown.object.name;
        let outcome = "access denied: the user is neither the owner nor an administrator";
        self.trusted(&scope.name).requester().refused(format_args!("SQL {noun} {name}"), "permission", outcome);
        Err(AdminError::forbidden(format!("only the owner and administrators change the {noun} {name:?}")))
    }

    /// The user who will own a new object, inside the object's namespace. The operator acts as [`Admin::sql_user`].
    pub(super) fn author(&self, namespace: &str, named: Option<&str>) -> Result<(Admin, Scope)> {
        self.check_changeable(&self.enter_as_client(namespace)?)?;
        let author = Admin::new(self.host.clone(), self.sql_user(namespace, named)?, self.address);
        let author = Admin { proof: self.proof.clone(), entitlements: self.entitlements_as(&author.user), ..author };
        author.account_or_external(&author.user)?;
        author.enter_as_client(namespace).map(|scope| (author, scope))
    }

    /// The caller as an owner. The first call marks the account, so that no later user of this name is the owner.
    pub(super) async fn as_owner(&self) -> Result<Owner> {
        let name = self.user.to_string();
        let stored =
            || Ok::<_, AdminError>(self.account_or_external(&name)?.settings.get(OWNER_MARK).map(ToString::to_string));
        if stored()?.is_none() {
            let mark = format!("{:x}", self.new_sql_id());
            let edit = |account: &mut UserDefinition| {
                account.settings.entry(OWNER_MARK.into()).or_insert_with(|| mark.as_str().into());
                Ok(())
            };
            registry::update_own_account(self, edit).await?;
        }
        let mark = stored()?.ok_or_else(|| AdminError::unavailable("this node lacks the newest users; try again"))?;
        Ok(Owner { name, mark })
    }
}
