// SPDX-License-Identifier: Apache-2.0
//! Runs the endpoints of `/v1` for the console, within the process and as the user who is logged in.
//!
//! Invariant: the console can do nothing that the same user cannot do through `/v1`. Must not know: the pages.

use crate::pages::Pages;
use crate::v1::call::Call;
use crate::v1::table::Endpoint;
use axum::http::request::Parts;
use console::{Backend, Request};
use ops::admin::capabilities::Capabilities;
use ops::admin::host::{Host, Pending};
use ops::admin::loss::Loss;
use ops::admin::{Admin, AdminError, Result, Right};
use ops::api::operation::Login;
use serde_json::Value;
use std::sync::Arc;

pub struct Endpoints<'a> {
    pub pages: &'a Pages,
    pub table: &'a [&'static Endpoint],
    pub host: &'a Arc<dyn Host>,
    pub head: &'a Parts,
    pub login: &'a super::cookie::Login,
}

impl Endpoints<'_> {
    pub fn admin(&self) -> Admin {
        Pages::on_connection(self.login.admin(self.host, crate::login::peer(self.head)), self.head)
    }

    fn find(&self, id: &str) -> Option<(&Endpoint, Right)> {
        let endpoint = self.table.iter().find(|endpoint| endpoint.operation.id == id)?;
        let Login::Needs(right) = endpoint.operation.login else { return None };
        Some((endpoint, right))
    }
}

impl Backend for Endpoints<'_> {
    fn allows(&self, operation: &str) -> bool {
        self.find(operation).is_some_and(|(_, right)| self.admin().has(right))
    }

    fn right(&self, operation: &str) -> Option<Right> {
        self.find(operation).map(|(_, right)| right)
    }

    fn capabilities(&self, namespace: &str) -> Capabilities {
        self.admin().capabilities(namespace)
    }

    fn loss(&self, request: Request) -> Pending<'_, Result<Loss>> {
        Box::pin(async move {
            let Some((Endpoint { loss: Some(count), .. }, right)) = self.find(request.operation) else {
                return Ok(Loss::default());
            };
            let admin = self.admin();
            admin.require(right)?;
            count(&Call::of_console(self.pages, admin, request)).await
        })
    }

    fn call(&self, request: Request) -> Pending<'_, Result<Value>> {
        Box::pin(async move { crate::body::parse(&self.download(request).await?) })
    }

    fn download(&self, request: Request) -> Pending<'_, Result<Vec<u8>>> {
        Box::pin(async move {
            let id = request.operation;
            let (endpoint, right) = self.find(id).ok_or_else(|| AdminError::not_found("operation", id))?;
            let admin = self.admin();
            admin.require(right)?;
            let answer = (endpoint.run)(&Call::of_console(self.pages, admin, request)).await?;
            let body = axum::body::to_bytes(answer.into_body(), usize::MAX).await;
            body.map(Vec::from).map_err(|_| AdminError::wrong_reply())
        })
    }
}
