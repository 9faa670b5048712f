//! The code flow of OpenID Connect with PKCE. The browser keeps state, nonce and verifier in a
//! cookie, so a login costs no memory until it ends, and can end at another broker.

use std::fmt::Display;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use hyper::header::{ACCEPT, AUTHORIZATION};
use hyper::http::request::Parts;
use hyper::{Method, Request, StatusCode};
use maud::html;
use millrace_cluster::{Discovery, OidcEntry};
use millrace_front::{HttpClient, HttpError};
use oauth2::basic::{
    BasicErrorResponse, BasicRevocationErrorResponse, BasicTokenIntrospectionResponse,
    BasicTokenType,
};
use oauth2::{
    AccessToken, AsyncHttpClient, AuthType, AuthUrl, AuthorizationCode, ClientId, ClientSecret,
    CsrfToken, HttpRequest, HttpResponse, PkceCodeChallenge, PkceCodeVerifier, RedirectUrl,
    RefreshToken, RequestTokenError, Scope, StandardRevocableToken, TokenResponse, TokenUrl,
};
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use super::{cookie_name, cookies, form, secure, set_cookie};
use crate::layout;
use crate::query::Query;
use crate::reply::{Fault, Reply};
use crate::response::ExtraHeaders;
use crate::server::Browser;

/// Time that a person has at the provider.
const LOGIN_SECONDS: u32 = 900;
/// Upper bound for the calls to the provider at one time, which any visitor can cause.
const CALLS_MAX: usize = 32;

/// The calls of a listener to the provider. They take no turn of a page or of another login.
pub(crate) struct ProviderCalls {
    places: Semaphore,
    /// With the CAs that it was made for.
    client: Mutex<Option<(Option<String>, HttpClient)>>,
}

/// The parts of the token endpoint's reply that are used. Providers differ in the others: Entra ID
/// writes `expires_in` as a text.
#[derive(Debug, Deserialize, Serialize)]
struct Tokens {
    id_token: String,
    access_token: AccessToken,
}

impl TokenResponse for Tokens {
    type TokenType = BasicTokenType;

    fn access_token(&self) -> &AccessToken {
        &self.access_token
    }

    fn token_type(&self) -> &BasicTokenType {
        &BasicTokenType::Bearer
    }

    fn expires_in(&self) -> Option<Duration> {
        None
    }

    fn refresh_token(&self) -> Option<&RefreshToken> {
        None
    }

    fn scopes(&self) -> Option<&Vec<Scope>> {
        None
    }
}

type OAuthClient = oauth2::Client<
    BasicErrorResponse,
    Tokens,
    BasicTokenIntrospectionResponse,
    StandardRevocableToken,
    BasicRevocationErrorResponse,
>;

struct OAuthTransport(HttpClient);

impl<'c> AsyncHttpClient<'c> for OAuthTransport {
    type Error = HttpError;
    type Future = BoxFuture<'c, Result<HttpResponse, HttpError>>;

    fn call(&'c self, request: HttpRequest) -> Self::Future {
        self.0.send(request).boxed()
    }
}

impl ProviderCalls {
    pub(crate) fn new() -> Self {
        Self {
            places: Semaphore::new(CALLS_MAX),
            client: Mutex::default(),
        }
    }

    fn transport(&self, ca: Option<&str>) -> Result<OAuthTransport, HttpError> {
        // The value is only replaced as a whole, so a panic cannot damage it.
        let mut kept = self.client.lock().unwrap_or_else(PoisonError::into_inner);
        let client = match kept.take() {
            Some((trusted, client)) if trusted.as_deref() == ca => client,
            _ => HttpClient::new(ca)?,
        };
        *kept = Some((ca.map(str::to_owned), client.clone()));
        Ok(OAuthTransport(client))
    }
}

/// Sends a browser to the provider, or takes it back.
pub(crate) async fn serve(
    browser: &Browser,
    head: &Parts,
    query: &Query,
    extra: &mut ExtraHeaders,
) -> Reply {
    let name = format!("{}-oidc", cookie_name(&browser.site.cluster));
    // `Lax`, because the browser comes back from another site.
    let flags = format!("HttpOnly; SameSite=Lax{}", secure(browser, head));
    if ["code", "state", "error"]
        .iter()
        .all(|it| query.get(it).is_none())
    {
        let next = form::own_page(query.text("next"));
        return match begin(browser, next).await {
            Ok((reply, begun)) => {
                let cookie = format!("{name}={begun}; Max-Age={LOGIN_SECONDS}; {flags}");
                extra.push(("set-cookie", cookie));
                reply
            }
            Err(fault) => form::page(browser, next, Some(&fault)),
        };
    }
    let state = query.get("state").filter(|_| head.method == Method::GET);
    let begun = (cookies(&name, head).into_iter())
        .filter_map(|it| crate::body::fields(it.as_bytes()).ok())
        .find(|it| state.is_some() && it.get("state") == state);
    let Some(begun) = begun else {
        let text = "the state is not that of the last login that this browser has begun within \
                    15 minutes";
        return form::page(browser, "", Some(&refused(browser, query, text)));
    };
    extra.push(("set-cookie", format!("{name}=; Max-Age=0; {flags}")));
    let next = form::own_page(begun.text("next"));
    match finish(browser, query, &begun).await {
        Ok(cookie) => extra.push(set_cookie(browser, head, &cookie)),
        Err(fault) => return form::page(browser, next, Some(&fault)),
    }
    // A redirect would still count as coming from the provider, and lack the strict cookie.
    extra.push(("refresh", format!("0; url={next}")));
    let content = html! {
        header { div { h1 { "Logged in" } } }
        p { a.button href=(next) { "Continue" } }
    };
    layout::bare("Logged in", content)
}

/// The redirect to the provider, and the value of the cookie.
async fn begin(browser: &Browser, next: &str) -> Result<(Reply, String), Fault> {
    let (entry, discovery, client) = provider(browser).await?;
    let endpoint = AuthUrl::new(discovery.authorization_endpoint).map_err(unusable)?;
    let client = client.set_auth_uri(endpoint);
    let (challenge, verifier) = PkceCodeChallenge::new_random_sha256();
    let nonce = CsrfToken::new_random();
    let scopes = entry.provider.web_login.iter().flat_map(|it| &it.scopes);
    let (url, state) = client
        .authorize_url(CsrfToken::new_random)
        .add_scope(Scope::new("openid".to_owned()))
        .add_scopes(scopes.filter(|it| *it != "openid").cloned().map(Scope::new))
        .add_extra_param("nonce", nonce.secret().as_str())
        .set_pkce_challenge(challenge)
        .url();
    let begun = form_urlencoded::Serializer::new(String::new())
        .append_pair("state", state.secret())
        .append_pair("nonce", nonce.secret())
        .append_pair("verifier", verifier.secret())
        .append_pair("next", next)
        .finish();
    Ok((Reply::redirect(url), begun))
}

/// Trades the code for an ID token, and that for the value of the session's cookie.
async fn finish(browser: &Browser, query: &Query, begun: &Query) -> Result<String, Fault> {
    let (entry, discovery, client) = provider(browser).await?;
    let says = |error: &str| {
        refused(
            browser,
            query,
            &format!("the identity provider says {error:.300}"),
        )
    };
    if query.get("iss").is_some_and(|it| it != discovery.issuer) {
        return Err(refused(browser, query, "the reply has another issuer"));
    }
    if let Some(error) = query.get("error") {
        return Err(says(
            format!("{error} {}", query.text("error_description")).trim(),
        ));
    }
    let calls = &browser.site.provider_calls;
    let Ok(_place) = calls.places.try_acquire() else {
        return Err(unusable(format!("{CALLS_MAX} other logins wait for it")));
    };
    let transport = calls
        .transport(entry.provider.ca.as_deref())
        .map_err(unusable)?;
    let client = client.set_token_uri(TokenUrl::new(discovery.token_endpoint).map_err(unusable)?);
    let tokens = client
        .exchange_code(AuthorizationCode::new(query.required("code")?.to_owned()))
        .set_pkce_verifier(PkceCodeVerifier::new(
            begun.required("verifier")?.to_owned(),
        ))
        .request_async(&transport)
        .boxed();
    let tokens = match tokens.await {
        Ok(tokens) => tokens,
        Err(RequestTokenError::ServerResponse(error)) => return Err(says(&error.to_string())),
        Err(RequestTokenError::Request(error)) => return Err(unusable(error)),
        Err(RequestTokenError::Other(why)) => return Err(unusable(format!("{why:.300}"))),
        Err(RequestTokenError::Parse(..)) => {
            return Err(unusable("its reply has neither both tokens nor an error"));
        }
    };
    let (token, nonce) = (tokens.id_token.as_bytes(), begun.required("nonce")?);
    let cluster = &browser.site.cluster;
    let claims = match &discovery.userinfo_endpoint {
        Some(url) if cluster.access().needs_user_info(token) => {
            user_info(&transport.0, url, &tokens.access_token).await
        }
        _ => Ok(Vec::new()),
    };
    let client = browser.link.caller();
    Ok(cluster.oidc_cookie(client, token, claims, nonce).await?)
}

/// Fetches the claims about a person, as JSON.
async fn user_info(client: &HttpClient, url: &str, token: &AccessToken) -> Result<Vec<u8>, String> {
    let request = Request::get(url)
        .header(ACCEPT, "application/json")
        .header(AUTHORIZATION, format!("Bearer {}", token.secret()))
        .body(Vec::new());
    let reply = client.send(request.map_err(|it| it.to_string())?).await;
    let (head, body) = reply.map_err(|it| it.0)?.into_parts();
    match head.status {
        StatusCode::OK if body.trim_ascii_start().starts_with(b"{") => Ok(body),
        StatusCode::OK => Err("the reply is no JSON; turn off its signature".to_owned()),
        status => Err(format!("the reply has status {status}")),
    }
}

async fn provider(browser: &Browser) -> Result<(OidcEntry, Discovery, OAuthClient), Fault> {
    let access = browser.site.cluster.access();
    let none = || Fault::new(StatusCode::NOT_FOUND, "this cluster has no oidc.webLogin");
    let entry = OidcEntry::clone(&*access.oidc().ok_or_else(none)?);
    let web = entry.provider.web_login.clone().ok_or_else(none)?;
    if access.discovery().is_none() {
        access.newest_provider_keys().await.ok();
    }
    let discovery = access
        .discovery()
        .ok_or_else(|| unusable("the broker's log says why"))?;
    let mut client = OAuthClient::new(ClientId::new(web.client_id))
        .set_redirect_uri(RedirectUrl::new(web.redirect_url).map_err(unusable)?);
    if let Some(secret) = &entry.client_secret {
        client = client.set_client_secret(ClientSecret::new(secret.reveal().to_owned()));
    }
    let methods = &discovery.token_endpoint_auth_methods_supported;
    if !methods.is_empty() && methods.iter().all(|it| it != "client_secret_basic") {
        client = client.set_auth_type(AuthType::RequestBody);
    }
    Ok((entry, discovery, client))
}

fn refused(browser: &Browser, query: &Query, text: &str) -> Fault {
    let (cluster, client) = (&browser.site.cluster, browser.link.caller());
    cluster
        .unproven_browser(&client, query.text("code"), text)
        .into()
}

fn unusable(why: impl Display) -> Fault {
    let text = format!("the identity provider cannot be used: {why}");
    Fault::new(StatusCode::SERVICE_UNAVAILABLE, text)
}
