// SPDX-License-Identifier: Apache-2.0
//! DescribeUserScramCredentials and AlterUserScramCredentials, on the users that all protocols share.
//!
//! Each user succeeds or fails alone. As in Apache Kafka, a request may name a user only once. Source: KIP-554.

use super::context::Cx;
use super::outcome::{Outcome, Started, first_error};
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
use contract::login::{DriverRequest, Mechanism, Secret};
use contract::users::{self, Edit, EditError, EditUser};
use kernel::auth::Action;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The mechanisms with their numbers on the wire.
const MECHANISMS: [(i8, Mechanism); 2] = [(1, Mechanism::ScramSha256), (2, Mechanism::ScramSha512)];

type Failure = (ErrorCode, &'static str);

const DENIED: Failure = (ErrorCode::ClusterAuthorizationFailed, "only an administrator may manage credentials");
const MISSING: Failure = (ErrorCode::ResourceNotFound, "the user has no such credential");
const REPEATED: Failure = (ErrorCode::DuplicateResource, "the request names the user twice");

/// An AlterUserScramCredentials request, which edits one user at a time.
pub struct Running {
    /// The driver is working on the first entry.
    waiting: BTreeMap<Text, Result<Edit, Failure>>,
    results: Vec<AlterUserScramCredentialsResult>,
}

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

pub fn alter(cx: &mut Cx<'_>, request: AlterUserScramCredentialsRequest) -> Started<Running> {
    let deletions =
        request.deletions.into_iter().map(|one| (one.name, mechanism(one.mechanism).map(Edit::RemoveScram)));
    let upsertions = request.upsertions.into_iter().map(|one| (one.name.clone(), upsertion(one)));
    let mut running = Running { waiting: by_user(deletions.chain(upsertions)), results: Vec::new() };
    if !map::may(cx.who, Action::Alter) {
        running.waiting.values_mut().for_each(|edit| *edit = Err(DENIED));
    }
    match running.advance(cx) {
        None => Started::Running(running),
        Some(outcome) => Started::Done(outcome),
    }
}

impl Running {
    pub fn edited(&mut self, cx: &mut Cx<'_>, result: Result<(), EditError>) -> Option<Outcome> {
        self.finish_first(result.err().map(|error| match error {
            EditError::NotAllowed => DENIED,
            EditError::NotFound => MISSING,
            EditError::Invalid => (ErrorCode::UnacceptableCredential, "the name or the credential is not acceptable"),
            EditError::Unavailable => (ErrorCode::RequestTimedOut, "the change may or may not take effect"),
        }));
        self.advance(cx)
    }

    /// Asks for the next valid edit, or answers the request.
    fn advance(&mut self, cx: &mut Cx<'_>) -> Option<Outcome> {
        while let Some((user, edit)) = self.waiting.first_key_value() {
            match edit.clone() {
                Ok(edit) => {
                    let request =
                        EditUser { by: Arc::new(cx.who.clone()), user: user.as_str().into(), edits: vec![edit] };
                    cx.login.driver_request = Some(DriverRequest::EditUser(request));
                    return None;
                }
                Err(failure) => self.finish_first(Some(failure)),
            }
        }
        let results = std::mem::take(&mut self.results);
        let error_code = first_error(results.iter().map(|result| result.error_code));
        Some(cx.answer(&AlterUserScramCredentialsResponse { throttle_time_ms: 0, results }, error_code))
    }

    fn finish_first(&mut self, failure: Option<Failure>) {
        if let Some((user, _)) = self.waiting.pop_first() {
            let (error_code, error_message) = error_fields(failure);
            self.results.push(AlterUserScramCredentialsResult { user, error_code, error_message });
        }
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
