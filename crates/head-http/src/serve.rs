// SPDX-License-Identifier: Apache-2.0
//! The task of one request: the login, and then the plain API or one of AWS's.

use crate::api::{self, Answer};
use crate::errors::{Kind, Refusal};
use crate::login::{Credentials, CredentialsError};
use crate::{Call, Request, Response, eventbridge, inbound, sns, sqs};

/// `call` has the identity of the connection.
pub(crate) async fn serve(mut call: Call, request: Request) -> Answer {
    if inbound::is_inbound(&request) {
        return Answer::Whole(Box::pin(inbound::serve(&call, request)).await);
    }
    if sns::is_confirmation(&request) {
        return Answer::Whole(Box::pin(sns::serve(call, request)).await);
    }
    let credentials = match Credentials::of(&call, &request) {
        Ok(credentials) => credentials,
        Err(violation) => return Answer::Whole(flawed(&call, &request, violation).named("login")),
    };
    // With a box for each step, a waiting receiver holds the memory of only its own step.
    match Box::pin(credentials.check(&call)).await {
        Ok(ctx) => call.task.ctx = ctx,
        Err(why) => return Answer::Whole(refusal(&request, &why).named("login")),
    }
    // All of AWS's services share the paths, the signature, and the refusals of a login.
    if !sqs::is_sqs(&request) {
        Box::pin(api::serve(&call, request, credentials)).await
    } else if eventbridge::is_eventbridge(&request) {
        Answer::Whole(Box::pin(eventbridge::serve(call, request)).await)
    } else if sns::is_sns(&request) {
        Answer::Whole(Box::pin(sns::serve(call, request)).await)
    } else {
        Answer::Whole(Box::pin(sqs::serve(call, request)).await)
    }
}

/// Answers in the words of the API that the request is for.
pub(crate) fn refusal(request: &Request, why: &Refusal) -> Response {
    if sqs::is_sqs(request) { sqs::refusal(request, why) } else { why.to_response() }
}

fn flawed(call: &Call, request: &Request, violation: CredentialsError) -> Response {
    match violation {
        CredentialsError::Signature(error) if sqs::is_sqs(request) => {
            sqs::wire::encode_error(request, &(&error).into(), u128::from_le_bytes(call.random()))
        }
        CredentialsError::Signature(error) => Kind::Credentials.because(error.to_string()).to_response(),
        CredentialsError::Malformed => refusal(request, &Kind::Credentials.because("the credentials are malformed")),
    }
}
