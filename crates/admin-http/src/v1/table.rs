// SPDX-License-Identifier: Apache-2.0
//! The form of a table of endpoints. The router and the OpenAPI document both come from such tables.
//!
//! A row reads `id: METHOD path, right, [query parameters] (body) -> answer = handler;`. A row without an answer
//! responds with 204. The compiler checks the handler against the body and answer types that the document publishes.
//! The right is an [`ops::admin::Right`], which the router checks before the handler runs, or `Ignored` or `Remote`.
//!
//! A row that can delete or skip messages ends with `, loss = count;`. The command line and the console then show that
//! count and ask, without any code of their own. A test demands a `loss` of every change that it does not know as safe.
//!
//! A row with the parameters `COLUMNS` is a list that filters, sorts and exports by every column. `LIST` includes them.
//!
//! Must not know: which endpoints exist.

use super::call::Call;
use crate::answer;
use axum::response::Response;
use ops::admin::Result;
use ops::admin::host::Pending;
use ops::admin::loss::Loss;
use ops::api::Operation;
use ops::api::operation::Content;
use schemars::JsonSchema;
use serde::Serialize;

/// Counts the messages that a call would cost, and changes nothing.
pub type CountLoss = for<'a> fn(&'a Call<'a>) -> Pending<'a, Result<Loss>>;

/// An operation's description and its handler.
pub struct Endpoint {
    pub operation: Operation,
    pub run: for<'a> fn(&'a Call<'a>) -> Pending<'a, Result<Response>>,
    pub loss: Option<CountLoss>,
}

/// A handler's result. The same type selects the response and the documented schema.
pub trait Answer {
    const CONTENT: Content;

    fn respond(self) -> Response;
}

impl<T: JsonSchema + Serialize> Answer for T {
    const CONTENT: Content = Content::of::<T>();

    fn respond(self) -> Response {
        answer::json(&self)
    }
}

/// A plain-text answer with its own status.
pub struct Text(pub Response);

impl Answer for Text {
    const CONTENT: Content = Content::Text;

    fn respond(self) -> Response {
        self.0
    }
}

/// Builds a `&[Endpoint]` from rows.
macro_rules! endpoints {
    (@login Ignored) => { ops::api::operation::Login::Ignored };
    (@login Remote) => { ops::api::operation::Login::Remote };
    (@login $right:ident) => { ops::api::operation::Login::Needs(ops::admin::Right::$right) };
    (@request) => { ops::api::operation::Content::Empty };
    (@request $request:ty) => { ops::api::operation::Content::of::<$request>() };
    (@answer) => { ops::api::operation::Content::Empty };
    (@answer $answer:ty) => { <$answer as $crate::v1::table::Answer>::CONTENT };
    (@respond $handler:expr) => {
        $handler.map(|()| axum::response::IntoResponse::into_response(axum::http::StatusCode::NO_CONTENT))
    };
    (@respond $handler:expr, $answer:ty) => { $handler.map(<$answer as $crate::v1::table::Answer>::respond) };
    (@run $call:ident [LIST $($group:ident)*] $($rest:tt)+) => { endpoints!(@run $call [COLUMNS] $($rest)+) };
    (@run $call:ident [COLUMNS $($group:ident)*] $handler:expr, $answer:ty) => {
        $crate::v1::lists::answer::<$answer>($call, |$call| Box::pin(async move { $handler })).await
    };
    (@run $call:ident [$other:ident $($group:ident)*] $($rest:tt)+) => {
        endpoints!(@run $call [$($group)*] $($rest)+)
    };
    (@run $call:ident [] $($rest:tt)+) => { endpoints!(@respond $($rest)+) };
    (@has) => { false };
    (@has $loss:expr) => { true };
    (@loss $call:ident) => { None };
    (@loss $call:ident $loss:expr) => { Some(|$call| Box::pin(async move { $loss })) };
    (|$call:ident| $(
        #[doc = $summary:literal]
        $id:ident: $method:ident $path:literal, $login:ident, [$($group:ident),*] $(($body:ident: $request:ty))?
            $(-> $answer:ty)? = $handler:expr $(, loss = $loss:expr)?;
    )+) => {
        &[$($crate::v1::table::Endpoint {
            operation: ops::api::Operation {
                id: stringify!($id),
                summary: $summary,
                method: stringify!($method),
                path: $path,
                login: endpoints!(@login $login),
                parameters: &[$($group),*],
                request: endpoints!(@request $($request)?),
                answer: endpoints!(@answer $($answer)?),
                has_loss: endpoints!(@has $($loss)?),
            },
            loss: endpoints!(@loss $call $($loss)?),
            run: |$call| Box::pin(async move {
                // Some handlers do not read the call.
                let _ = $call;
                $(let $body: $request = $call.body()?;)?
                endpoints!(@run $call [$($group)*] $handler $(, $answer)?)
            }),
        }),+]
    };
}

pub(crate) use endpoints;
