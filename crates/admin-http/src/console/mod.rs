// SPDX-License-Identifier: Apache-2.0
//! Serves the crate `console` below `/console`.
//!
//! Owns: logging in and out, the check of a form's token, cookies, and the headers that confine a page.
//! Must not know: the contents of a page.
//!
//! Invariants: except for single sign-on, GET changes nothing and a redirect stays below `/console`. No answer asks for
//! HTTP authentication, because a browser would open its own dialog.

mod backend;
mod cookie;
mod single_sign_on;

use crate::answer::Refused;
use crate::listener::Client;
use crate::login;
use crate::pages::Pages;
use crate::v1::table::Endpoint;
use axum::Router;
use axum::body::Body;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, Method, StatusCode, header};
use axum::response::{AppendHeaders, Html, IntoResponse, Redirect, Response};
use axum::routing::any;
use backend::Endpoints;
use console::{Fields, LoginOffers, LoginProblem, Look, Outcome, ROOT, Visit};
use contract::users::GUEST;
use cookie::{Login, Proof};
use kernel::auth::entries::UserDefinition;
use kernel::telemetry::refusal::Requester;
use node::Node;
use node::access::attempt::{Attempt, Validity, Verified};
use node::access::failures::LoginFailure;
use node::access::sessions;
use ops::admin::host::Host;
use ops::admin::{Admin, AdminError, ErrorKind, Result, Right};
use ops::text::query;
use secrets::passwords;
use std::sync::Arc;
use std::time::Duration;

const LOGIN: &str = "/console/login";
const ENTER: &str = "/console/enter";
const LOOK_COOKIE: &str = "polylog-look";
/// The console's script stores the browser's time zone here.
const ZONE_COOKIE: &str = "polylog-zone";
const LOOK_LIFETIME_S: u64 = 365 * 24 * 3600;
/// Nobody pays for a form before the login, so such a form is small and must arrive soon.
const OPEN_FORM_BYTES_MAX: usize = 8 * 1024;
const OPEN_FORM_WAIT_MAX: Duration = Duration::from_secs(10);

const HEADERS: [(&str, &str); 3] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    // `no-referrer` would turn a form's `Origin` into `null`, which the guard refuses.
    ("referrer-policy", "same-origin"),
];

pub fn router(endpoints: Vec<&'static Endpoint>) -> Router<Arc<Pages>> {
    let table: Arc<[_]> = endpoints.into();
    let serve = any(move |State(pages): State<Arc<Pages>>, request: Request| async move {
        let (head, body) = request.into_parts();
        let look = Look::choose(cookies(&head, LOOK_COOKIE).next(), text(&head, "accept-language"));
        let exchange = HttpExchange { pages: &pages, table: &table, head: &head, look };
        let mut response = exchange.answer(body).await.unwrap_or_else(|error| {
            let page = console::failure_page(look, &error);
            (status_of(error), Html(page)).into_response()
        });
        response.headers_mut().entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
        (HEADERS, response)
    });
    Router::new().route(ROOT, serve.clone()).route("/console/", serve.clone()).route("/console/{*page}", serve)
}

pub fn owns(path: &str) -> bool {
    path.strip_prefix(ROOT).is_some_and(|rest| rest.is_empty() || rest.starts_with(['/', '?']))
}

pub fn is_login(request: &Request) -> bool {
    let path = request.uri().path();
    path == single_sign_on::CALLBACK || (request.method() == Method::POST && matches!(path, LOGIN | ENTER))
}

/// Returns the path of a login address. Opening the path spends nothing, so a link preview cannot use the code up.
pub fn login_path(node: &Node, user: &str, account: &UserDefinition, expires_at_ms: u64) -> String {
    format!("{ENTER}?code={}", query::encoded(&Login::issue(node, Proof::Code, user, account, expires_at_ms)))
}

/// One request to the console.
struct HttpExchange<'a> {
    pages: &'a Pages,
    table: &'a [&'static Endpoint],
    head: &'a Parts,
    look: Look,
}

impl HttpExchange<'_> {
    async fn answer(&self, body: Body) -> Result<Response> {
        let HttpExchange { pages, table, head, look } = *self;
        let path = head.uri.path();
        let is_post = head.method == Method::POST;
        if !is_post && !matches!(head.method, Method::GET | Method::HEAD) {
            return Ok((StatusCode::METHOD_NOT_ALLOWED, [(header::ALLOW, "GET, POST")]).into_response());
        }
        if let Some((media_type, text)) = console::asset(path) {
            // The address of an asset names its contents.
            return Ok(([("content-type", media_type), ("cache-control", "max-age=31536000")], text).into_response());
        }
        if is_post && path == "/console/look" {
            let form = open_form(body).await?;
            let chosen = Look::choose(Some(form.get("look")), "").to_string();
            return Ok(self.redirect_with(form.get("next"), LOOK_COOKIE, &chosen, LOOK_LIFETIME_S));
        }
        let Some((node, host)) = pages.node.get().zip(pages.host.get()) else {
            return Err(AdminError::unavailable(pages.health.phase().to_string()));
        };
        let query = Fields::read(head.uri.query().unwrap_or_default())?;
        if path == LOGIN {
            return match is_post {
                true => self.log_in(node, host, &open_form(body).await?).await,
                false => Ok(self.login_page(node, &query, None).await),
            };
        }
        if path == ENTER {
            let given = if is_post { open_form(body).await? } else { query };
            return self.enter(node, host, given.get("code")).await;
        }
        if path == single_sign_on::START {
            return self.start_sign_on(node, &query).await;
        }
        if path == single_sign_on::CALLBACK {
            return self.finish_sign_on(node, host, &query).await;
        }
        let name = self.cookie_name();
        let login = cookies(head, &name).find_map(|cookie| Login::of_cookie(node, cookie));
        let Some(login) = login.filter(|login| self.may_enter(node, &login.admin(host, login::peer(head)))) else {
            let here = head.uri.path_and_query().map_or(ROOT, |here| here.as_str());
            let after = if is_post { "&after=form" } else { "" };
            return Ok(Redirect::to(&format!("{LOGIN}?next={}{after}", query::encoded(here))).into_response());
        };
        let backend = Endpoints { pages, table, host, head, login: &login };
        let admin = backend.admin();
        let token = login.form_token(node);
        // The bytes keep their charge until the answer is ready.
        let sent = if is_post { Some(crate::body::read(&pages.memory_of(&admin, head), body).await?) } else { None };
        let form = sent.as_ref().map(|sent| Fields::read(&String::from_utf8_lossy(sent))).transpose()?;
        if form.as_ref().is_some_and(|form| !passwords::is_same(form.get("token").as_bytes(), token.as_bytes())) {
            return Err(AdminError::forbidden("the form belongs to another login; open the page again"));
        }
        if is_post && path == "/console/logout" {
            // The browser forgets the cookie even while the cluster can store nothing.
            let ended = login.end(node, &admin).await;
            let next = if ended.is_ok() { LOGIN.to_owned() } else { format!("{LOGIN}?after=unstored-logout") };
            return Ok(self.redirect_with(&next, &name, "", 0));
        }
        let cluster_name = backend.host.outlet().cluster_name();
        let visit = Visit {
            backend: &backend,
            look,
            user: &login.user,
            token: &token,
            path,
            query,
            form,
            zone: ops::text::moment::Zone::named(cookies(head, ZONE_COOKIE).next().unwrap_or_default()),
            now_ms: node.clock.now().wall_ms,
            listeners: pages.listeners.get().map_or(&[], Vec::as_slice),
            cluster_name: &cluster_name,
        };
        Ok(match pages.turn(head).await?.run(console::serve(visit)).await {
            Outcome::Page { html, error } => (error.map_or(StatusCode::OK, status_of), Html(html)).into_response(),
            Outcome::Download { name, bytes } => {
                let disposition = format!("attachment; filename=\"{name}\"");
                ([("content-type", "application/octet-stream"), ("content-disposition", &disposition)], bytes)
                    .into_response()
            }
            Outcome::Redirect(address) => Redirect::to(&address).into_response(),
        })
    }

    async fn log_in(&self, node: &Arc<Node>, host: &Arc<dyn Host>, form: &Fields) -> Result<Response> {
        let user = form.get("user");
        let password = form.get("password");
        let peer = login::peer(self.head);
        node.check_logins(peer, "http").map_err(AdminError::unavailable)?;
        let login = match login::verify(node, self.head, user, password).await? {
            Some(login @ Verified { validity: Validity::Password, .. }) => login,
            Some(login) if login.user.starts_with(kernel::auth::entitlements::BACKEND_PREFIX) => login,
            // A cookie would outlive the revocation of a key or a token, so only a password counts here.
            other => {
                if other.is_some() {
                    Attempt::new(user, "", peer, "http").report(&LoginFailure::Wrong);
                }
                return Ok(self.login_page(node, form, Some(LoginProblem::Wrong)).await);
            }
        };
        if !self.may_enter(node, &self.admin_of(host, &login)) {
            return Ok(self.login_page(node, form, Some(LoginProblem::NoTag)).await);
        }
        if login.entitlements.is_some() {
            return self.begin_session(node, &login, Some(password), form.get("next")).await;
        }
        node::access::grants::await_upgrade(node, user).await;
        self.begin_login(node, Proof::Password, user, form.get("next"))
    }

    fn admin_of(&self, host: &Arc<dyn Host>, login: &Verified) -> Admin {
        Admin::new(host.clone(), login.user.clone(), login::peer(self.head)).entitled(login.entitlements.clone())
    }

    /// Like [`HttpExchange::begin_login`], for an external user whose rights `secret` renews.
    async fn begin_session(
        &self,
        node: &Arc<Node>,
        login: &Verified,
        secret: Option<&str>,
        next: &str,
    ) -> Result<Response> {
        let cookie = sessions::begin(node, login, secret, login::peer(self.head), "").await?;
        self.requester(Some(&login.user)).logged_in();
        Ok(self.redirect_with(next, &self.cookie_name(), &cookie, sessions::LOGIN_LIFETIME_MS / 1000))
    }

    fn requester<'a>(&self, user: Option<&'a str>) -> Requester<'a> {
        Requester { user, vhost: None, address: Some(login::peer(self.head)), protocol: Some("http") }
    }

    /// A GET shows the button that sends `code`, and a POST spends `code`.
    async fn enter(&self, node: &Arc<Node>, host: &Arc<dyn Host>, code: &str) -> Result<Response> {
        let peer = login::peer(self.head);
        let nothing = Fields::default();
        node.check_logins(peer, "http").map_err(AdminError::unavailable)?;
        let Some(login) =
            Login::verify(node, Proof::Code, code).filter(|it| self.may_enter(node, &it.admin(host, peer)))
        else {
            LoginFailure::Wrong.report(self.requester(None));
            return Ok(self.login_page(node, &nothing, Some(LoginProblem::Spent)).await);
        };
        if self.head.method != Method::POST {
            return Ok(Html(console::enter_page(self.look, &login.user, code)).into_response());
        }
        match login.end(node, &login.admin(host, peer)).await {
            Ok(()) => self.begin_login(node, Proof::SpentCode, &login.user, ROOT),
            Err(error) if error.kind == ErrorKind::Conflict => {
                Ok(self.login_page(node, &nothing, Some(LoginProblem::Spent)).await)
            }
            Err(error) => Err(error),
        }
    }

    fn begin_login(&self, node: &Node, proof: Proof, user: &str, next: &str) -> Result<Response> {
        // A full disk must not lock the operator out.
        if let Err(error) = tokio::task::block_in_place(|| node.logins.keyring.save()) {
            tracing::warn!(%error, "logins to the console end with this process");
        }
        let account = node.catalog.load().access.user(user).cloned();
        let account = account.ok_or_else(|| AdminError::not_found("user", user))?;
        let lifetime_s = proof.cookie_lifetime_s();
        let cookie = Login::issue(node, proof, user, &account, node.clock.now().wall_ms + lifetime_s * 1000);
        self.requester(Some(user)).logged_in();
        Ok(self.redirect_with(next, &self.cookie_name(), &cookie, lifetime_s))
    }

    async fn login_page(&self, node: &Arc<Node>, given: &Fields, problem: Option<LoginProblem>) -> Response {
        // The node caches a right password, and the queue of logins bounds the cost of a wrong one.
        let guest = Attempt::new(GUEST, GUEST, login::peer(self.head), "http");
        let has_guest = node.catalog.load().access.user(GUEST).is_some();
        let offers = LoginOffers {
            guest: has_guest && login::verify_quietly(node, self.head, &guest).await.is_ok(),
            single_sign_on: single_sign_on::provider(node).is_ok(),
        };
        let status = if problem.is_some() { StatusCode::UNAUTHORIZED } else { StatusCode::OK };
        (status, Html(console::login_page(self.look, given, offers, problem))).into_response()
    }

    fn may_enter(&self, node: &Node, admin: &Admin) -> bool {
        node.logins.admits(admin.caller(), login::trusted_peer(self.head)) && admin.has(Right::Manage)
    }

    /// Browsers send a cookie to every port of a host, so the name tells clusters apart.
    fn cookie_name(&self) -> String {
        format!("polylog-{}", query::encoded(&self.pages.about.cluster_id))
    }

    /// Sets a cookie, and leads to `next` if that address belongs to the console.
    fn redirect_with(&self, next: &str, name: &str, value: &str, lifetime_s: u64) -> Response {
        let path = next.split('?').next().unwrap_or_default();
        let is_own = owns(next)
            && path.bytes().all(|byte| byte.is_ascii_lowercase() || b"/-".contains(&byte))
            && next.bytes().all(|byte| byte.is_ascii_graphic());
        (self.cookie(name, value, lifetime_s), Redirect::to(if is_own { next } else { ROOT })).into_response()
    }

    fn cookie(&self, name: &str, value: &str, lifetime_s: u64) -> AppendHeaders<[(HeaderName, String); 1]> {
        // Behind a proxy that ends the TLS, only the browser's `Origin` names the scheme. A redirect has no `Origin`.
        let is_sign_on = self.head.uri.path().starts_with(single_sign_on::START);
        let origin = if is_sign_on { &self.pages.about.public_url } else { text(self.head, "origin") };
        let secure = if self.is_tls() || origin.starts_with("https://") { "; Secure" } else { "" };
        let cookie = format!("{name}={value}; Path={ROOT}; Max-Age={lifetime_s}; HttpOnly; SameSite=Lax{secure}");
        AppendHeaders([(header::SET_COOKIE, cookie)])
    }

    fn is_tls(&self) -> bool {
        self.head.extensions.get::<ConnectInfo<Client>>().is_some_and(|client| client.0.is_tls)
    }
}

async fn open_form(body: Body) -> Result<Fields> {
    match tokio::time::timeout(OPEN_FORM_WAIT_MAX, axum::body::to_bytes(body, OPEN_FORM_BYTES_MAX)).await {
        Ok(Ok(bytes)) => Fields::read(&String::from_utf8_lossy(&bytes)),
        _ => Err(AdminError::invalid(format!("the form is incomplete or exceeds {OPEN_FORM_BYTES_MAX} bytes"))),
    }
}

fn status_of(error: AdminError) -> StatusCode {
    Refused::from(error).status
}

fn text<'a>(head: &'a Parts, name: &str) -> &'a str {
    head.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// Another program on the same host may have set cookies that are not text.
fn cookies<'a>(head: &'a Parts, name: &'a str) -> impl Iterator<Item = &'a str> {
    let lines = head.headers.get_all(header::COOKIE).iter();
    let pairs = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    pairs.filter_map(move |pair| str::from_utf8(pair).ok()?.trim().strip_prefix(name)?.strip_prefix('='))
}
