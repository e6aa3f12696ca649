// SPDX-License-Identifier: Apache-2.0
//! Single sign-on: the authorization code flow with PKCE, and the refresh of its tokens.
//!
//! The ID token names the user. An access token for the broker's audience adds its scopes and roles, because Keycloak
//! puts roles only there.
//!
//! Must not know: cookies, pages, or where a refresh token is kept.
//! Source: OpenID Connect Core 1.0, sections 3.1 and 12; RFC 7636.

use super::{ANSWER_BYTES_MAX, Provider, REQUEST_TIMEOUT};
use crate::access::attempt::Verified;
use crate::access::failures::LoginFailure;
use crate::access::login_queue::LoginQueue;
use crate::settings::Settings;
use oauth2::basic::{
    BasicErrorResponse, BasicErrorResponseType, BasicRevocationErrorResponse, BasicTokenIntrospectionResponse,
    BasicTokenType,
};
use oauth2::{
    AuthUrl, AuthorizationCode, ClientId, ClientSecret, CsrfToken, ExtraTokenFields, HttpRequest, HttpResponse,
    PkceCodeChallenge, PkceCodeVerifier, RedirectUrl, RefreshToken, RequestTokenError, Scope, StandardRevocableToken,
    StandardTokenResponse, TokenResponse, TokenUrl,
};
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, Ipv4Addr};

/// Each request blocks a thread. Further requests wait, and addresses take turns.
const CONCURRENT_REQUESTS_MAX: usize = 4;

type Tokens = StandardTokenResponse<IdToken, BasicTokenType>;
type OauthClient = oauth2::Client<
    BasicErrorResponse,
    Tokens,
    BasicTokenIntrospectionResponse,
    StandardRevocableToken,
    BasicRevocationErrorResponse,
>;

/// The console as the provider knows it.
pub struct Client {
    oauth: OauthClient,
    scopes: String,
    queue: LoginQueue,
}

/// A login between its two redirects. The browser keeps this state, so any node can finish the login.
#[derive(Serialize, Deserialize)]
pub struct PendingLogin {
    /// The provider sends this value back.
    pub state: String,
    nonce: String,
    verifier: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct IdToken {
    id_token: Option<String>,
}

impl ExtraTokenFields for IdToken {}

enum Grant {
    Code { code: AuthorizationCode, verifier: PkceCodeVerifier, redirect: RedirectUrl },
    Refresh(RefreshToken),
}

impl Client {
    pub fn read(settings: &Settings) -> Result<Option<Client>, String> {
        if settings.oauth_client_id.is_empty() {
            return Ok(None);
        }
        let mut oauth = OauthClient::new(ClientId::new(settings.oauth_client_id.clone()));
        let file = &settings.oauth_client_secret_file;
        if !file.is_empty() {
            let secret = std::fs::read_to_string(file).map_err(|error| format!("cannot read {file}: {error}"))?;
            oauth = oauth.set_client_secret(ClientSecret::new(secret.trim().to_owned()));
        }
        Ok(Some(Client {
            oauth,
            scopes: settings.oauth_scopes.clone(),
            queue: LoginQueue::new(CONCURRENT_REQUESTS_MAX),
        }))
    }
}

impl Provider {
    pub fn has_single_sign_on(&self) -> bool {
        self.client.is_some()
    }

    /// Returns the provider's address for the browser, which will come back to `redirect`.
    ///
    /// # Errors
    /// Discovery has not succeeded yet.
    pub async fn begin_login(&self, redirect: &str) -> Result<(String, PendingLogin), LoginFailure> {
        let Client { oauth, scopes, .. } = self.client().await?;
        let endpoint = AuthUrl::new(self.endpoint("authorization_endpoint").map_err(down)?).map_err(down)?;
        let redirect = RedirectUrl::new(redirect.to_owned()).map_err(down)?;
        let oauth = oauth.clone().set_auth_uri(endpoint).set_redirect_uri(redirect);
        let (challenge, verifier) = PkceCodeChallenge::new_random_sha256();
        let nonce = secrets::random::secret();
        let scopes = ["openid"].into_iter().chain(scopes.split_whitespace().filter(|scope| *scope != "openid"));
        let request = oauth.authorize_url(CsrfToken::new_random).set_pkce_challenge(challenge);
        let (url, state) =
            request.add_scopes(scopes.map(|it| Scope::new(it.into()))).add_extra_param("nonce", &nonce).url();
        Ok((url.into(), PendingLogin { state: state.into_secret(), nonce, verifier: verifier.into_secret() }))
    }

    /// Exchanges the code of the browser at `address`. Returns the user and the refresh token.
    ///
    /// # Errors
    /// The provider is down or refuses the code, or the ID token belongs to another login.
    pub async fn finish_login(
        &self,
        pending: PendingLogin,
        code: &str,
        redirect: &str,
        address: IpAddr,
        now_ms: u64,
    ) -> Result<(Verified, Option<String>), LoginFailure> {
        let grant = Grant::Code {
            code: AuthorizationCode::new(code.to_owned()),
            verifier: PkceCodeVerifier::new(pending.verifier),
            redirect: RedirectUrl::new(redirect.to_owned()).map_err(down)?,
        };
        self.read_tokens(self.request_tokens(grant, address).await?, Some(&pending.nonce), now_ms).await
    }

    /// Returns the user's present rights, and the next refresh token if the provider rotates them.
    pub(in crate::access) async fn refresh(
        &self,
        token: String,
        now_ms: u64,
    ) -> Result<(Verified, Option<String>), LoginFailure> {
        let tokens =
            self.request_tokens(Grant::Refresh(RefreshToken::new(token)), Ipv4Addr::UNSPECIFIED.into()).await?;
        self.read_tokens(tokens, None, now_ms).await
    }

    async fn client(&self) -> Result<&Client, LoginFailure> {
        let client = self.client.as_ref().ok_or(LoginFailure::SessionEnded)?;
        let is_undiscovered = self.metadata.load().is_null();
        let problem = if is_undiscovered { self.await_refresh().await } else { None };
        problem.map_or(Ok(client), |problem| Err(down(problem)))
    }

    async fn request_tokens(&self, grant: Grant, address: IpAddr) -> Result<Tokens, LoginFailure> {
        let client = self.client().await?;
        let endpoint = TokenUrl::new(self.endpoint("token_endpoint").map_err(down)?).map_err(down)?;
        let oauth = client.oauth.clone().set_token_uri(endpoint);
        let turn = tokio::time::timeout(REQUEST_TIMEOUT, client.queue.turn(contract::memory::network(address)));
        let turn = turn.await.map_err(|_| LoginFailure::Overloaded)??;
        let agent = self.http.clone();
        let send = move |request: HttpRequest| -> Result<HttpResponse, ureq::Error> {
            let (head, mut body) = agent.run(request)?.into_parts();
            Ok(HttpResponse::from_parts(head, body.with_config().limit(ANSWER_BYTES_MAX).read_to_vec()?))
        };
        let request = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            let answer = match grant {
                Grant::Code { code, verifier, redirect } => {
                    oauth.set_redirect_uri(redirect).exchange_code(code).set_pkce_verifier(verifier).request(&send)
                }
                Grant::Refresh(token) => oauth.exchange_refresh_token(&token).request(&send),
            };
            answer.map_err(|error| match error {
                RequestTokenError::ServerResponse(refusal)
                    if *refusal.error() == BasicErrorResponseType::InvalidGrant =>
                {
                    LoginFailure::Token(format!("the provider answers {refusal}"))
                }
                RequestTokenError::Request(error) => down(error),
                other => down(other),
            })
        });
        request.await.map_err(down)?
    }

    async fn read_tokens(
        &self,
        tokens: Tokens,
        nonce: Option<&str>,
        now_ms: u64,
    ) -> Result<(Verified, Option<String>), LoginFailure> {
        let client_id = self.client().await?.oauth.client_id().as_str();
        let mut claims = Vec::new();
        if let Some(id_token) = &tokens.extra_fields().id_token {
            claims.push(self.claims(id_token, client_id).await?);
        }
        let id = claims.first().unwrap_or_default();
        if nonce.is_some_and(|nonce| id["nonce"] != nonce) || id.get("azp").is_some_and(|party| party != client_id) {
            return Err(LoginFailure::Token("the ID token is missing, or belongs to another login".to_owned()));
        }
        // Many providers issue an opaque access token, or one for their own API. Such a token gives no right here.
        claims.extend(self.claims(tokens.access_token().secret(), &self.audience).await.ok());
        Ok((self.login_of(&claims, now_ms)?, tokens.refresh_token().map(|token| token.secret().clone())))
    }
}

fn down(why: impl ToString) -> LoginFailure {
    LoginFailure::ProviderDown(why.to_string())
}
