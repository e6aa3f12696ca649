// SPDX-License-Identifier: Apache-2.0
//! DescribeUserScramCredentials and AlterUserScramCredentials, on the users that all protocols share.
//!
//! Each user succeeds or fails alone. As in Apache Kafka, a request may name a user only once. Source: KIP-554.

use super::context::Cx;
use super::outcome::{Outcome, first_error};
use super::task::{self, Finish, VerbTask};
use crate::map;
use crate::wire::messages::alter_user_scram_credentials::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, AlterUserScramCredentialsResult,
    ScramCredentialUpsertion,
};
use crate::wire::messages::describe_user_scram_credentials::{
    CredentialInfo, DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
    DescribeUserScramCredentialsResult,
};
use crate::wire::{ErrorCode, Text};
use contract::login::{DriverReply, DriverRequest, Mechanism, Secret};
use contract::users::{self, Edit, EditError, EditUser};
use kernel::auth::Action;
use std::collections::BTreeMap;

/// The mechanisms with their numbers on the wire.
const MECHANISMS: [(i8, Mechanism); 2] = [(1, Mechanism::ScramSha256), (2, Mechanism::ScramSha512)];

type Failure = (ErrorCode, &'static str);

const DENIED: Failure = (ErrorCode::ClusterAuthorizationFailed, "only an administrator may manage credentials");
const MISSING: Failure = (ErrorCode::ResourceNotFound, "the user has no such credential");
const REPEATED: Failure = (ErrorCode::DuplicateResource, "the request names the user twice");

pub fn describe(cx: &mut Cx<'_>, request: DescribeUserScramCredentialsRequest) -> Outcome {
    let (failure, found) = match request.users.filter(|users| !users.is_empty()) {
        _ if !map::may(cx.who, Action::Describe) => (Some(DENIED), BTreeMap::new()),
        Some(users) => (None, by_user(users.into_iter().map(|user| credentials(cx, user.name)))),
        None => {
            let all = cx.catalog.access.users().map(|(name, _)| credentials(cx, Text::from(&**name)));
            (None, all.filter(|(_, found)| found.is_ok()).collect())
        }
    };
    let results = found.into_iter().map(|(user, found)| {
        let (error_code, error_message) = error_fields(found.as_ref().err().copied());
        DescribeUserScramCredentialsResult {
            user,
            error_code,
            error_message,
            credential_infos: found.unwrap_or_default(),
        }
    });
    let (error_code, error_message) = error_fields(failure);
    let results = results.collect();
    cx.answer(
        &DescribeUserScramCredentialsResponse { throttle_time_ms: 0, error_code, error_message, results },
        error_code,
    )
}

/// Edits one user at a time.
pub async fn alter(task: VerbTask, request: AlterUserScramCredentialsRequest) -> Finish {
    let deletions =
        request.deletions.into_iter().map(|one| (one.name, mechanism(one.mechanism).map(Edit::RemoveScram)));
    let upsertions = request.upsertions.into_iter().map(|one| (one.name.clone(), upsertion(one)));
    let edits = by_user(deletions.chain(upsertions));
    let is_allowed = map::may(&task.who(), Action::Alter);
    let mut results = Vec::new();
    for (user, edit) in edits {
        let failure = match edit {
            _ if !is_allowed => Some(DENIED),
            Ok(edit) => {
                let edit = EditUser { by: task.who(), user: user.as_str().into(), edits: vec![edit] };
                let DriverReply::Edited(result) = task.ask_driver(DriverRequest::EditUser(edit)).await else {
                    return task::unexpected_reply();
                };
                result.err().map(failure_of)
            }
            Err(failure) => Some(failure),
        };
        let (error_code, error_message) = error_fields(failure);
        results.push(AlterUserScramCredentialsResult { user, error_code, error_message });
    }
    let error_code = first_error(results.iter().map(|result| result.error_code));
    task::answer(AlterUserScramCredentialsResponse { throttle_time_ms: 0, results }, error_code)
}

fn failure_of(error: EditError) -> Failure {
    match error {
        EditError::NotAllowed => DENIED,
        EditError::NotFound => MISSING,
        EditError::Invalid => (ErrorCode::UnacceptableCredential, "the name or the credential is not acceptable"),
        EditError::Unavailable => (ErrorCode::RequestTimedOut, "the change may or may not take effect"),
    }
}

fn credentials(cx: &Cx<'_>, user: Text) -> (Text, Result<Vec<CredentialInfo>, Failure>) {
    let account = cx.catalog.access.user(user.as_str());
    let info = |(number, mechanism)| {
        Some(CredentialInfo { mechanism: number, iterations: users::scram_rounds(account?, mechanism)? as i32 })
    };
    let infos: Vec<_> = MECHANISMS.into_iter().filter_map(info).collect();
    (user, if infos.is_empty() { Err(MISSING) } else { Ok(infos) })
}

fn upsertion(upsertion: ScramCredentialUpsertion) -> Result<Edit, Failure> {
    let mechanism = mechanism(upsertion.mechanism)?;
    let Ok(rounds @ 4096..=16384) = u32::try_from(upsertion.iterations) else {
        return Err((ErrorCode::UnacceptableCredential, "the iterations must be between 4096 and 16384"));
    };
    Ok(Edit::SetScram {
        mechanism,
        rounds,
        salt: Secret(upsertion.salt),
        salted_password: Secret(upsertion.salted_password),
    })
}

fn mechanism(number: i8) -> Result<Mechanism, Failure> {
    let known = MECHANISMS.iter().find(|(known, _)| *known == number);
    known.map(|(_, mechanism)| *mechanism).ok_or((ErrorCode::UnsupportedSaslMechanism, "unknown SCRAM mechanism"))
}

fn by_user<T>(items: impl Iterator<Item = (Text, Result<T, Failure>)>) -> BTreeMap<Text, Result<T, Failure>> {
    let mut users = BTreeMap::new();
    for (user, item) in items {
        users.entry(user).and_modify(|earlier| *earlier = Err(REPEATED)).or_insert(item);
    }
    users
}

fn error_fields(failure: Option<Failure>) -> (i16, Option<Text>) {
    failure.map_or((0, None), |(code, text)| (code.number(), Some(text.into())))
}
