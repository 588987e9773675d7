//! Handles signing in with a token or a one-time link, and signing out.

use std::{net::IpAddr, sync::Arc};

use axum::{
    Extension, Form,
    extract::{Query, State},
    http::{HeaderMap, StatusCode, header::SET_COOKIE},
    response::{IntoResponse, Redirect, Response},
};
use maud::{Html, html};
use serde::Deserialize;

use super::{
    authenticator::{Authenticator, SignInMethod, session_cookie, session_of},
    form::VerifiedForm,
    origin::BrowserConnection,
    session::{LIFETIME, SignedSession},
};
use crate::dashboard::{
    document::{refusal_with, simple_page},
    text::prose,
    urls::Urls,
};

pub(super) const NEEDS_HTTPS: &str = "Signing in needs HTTPS, because plain HTTP shows the token to the network. Open the \
    dashboard by an `https` address, or on `localhost`. To allow plain HTTP, give `Access::public_url` an `http` address.";
const NOT_RECORDED: &str = "You are signed out here. The database has not recorded that yet, so a copy of your cookie \
    works in other processes until it has.";
const LINK_USED: &str =
    "A sign-in link works once. Run `outbox dashboard` again, and open the new link.";

/// The sender of a request that needs no authentication.
#[derive(Clone)]
pub(in crate::dashboard) struct Client {
    pub(super) urls: Urls,
    pub(super) address: Option<IpAddr>,
    pub(super) connection: BrowserConnection,
}

#[derive(Deserialize)]
pub(in crate::dashboard) struct Credentials {
    token: String,
    /// The page that the operator wanted to see.
    #[serde(default)]
    next: String,
}

pub(in crate::dashboard) async fn with_token(
    State(auth): State<Arc<Authenticator>>,
    Extension(client): Extension<Client>,
    Form(Credentials { token, next }): Form<Credentials>,
) -> Response {
    match auth.sign_in(token.trim(), client.address).await {
        Some(session) => signed_in(&client, &session, &next),
        None => page(
            &auth,
            &client.urls,
            &next,
            Some("This token is wrong."),
            &html! {},
        ),
    }
}

#[derive(Deserialize)]
pub(in crate::dashboard) struct LinkQuery {
    code: Option<String>,
}

pub(in crate::dashboard) async fn with_link(
    State(auth): State<Arc<Authenticator>>,
    Extension(client): Extension<Client>,
    Query(link): Query<LinkQuery>,
) -> Response {
    if let Some(code) = link.code
        && let Some(session) = auth.redeem(&code, client.address).await
    {
        return signed_in(&client, &session, "/");
    }
    page(&auth, &client.urls, "/", None, &html! {})
}

pub(in crate::dashboard) async fn sign_out(
    State(auth): State<Arc<Authenticator>>,
    form: VerifiedForm,
) -> Response {
    let urls = &form.user.urls;
    if let Some(session) = &form.user.session {
        auth.sessions.sign_out(session);
        if let Some(sign_outs) = &auth.sign_outs
            && !sign_outs
                .record(session.id, form.user.operator.name.clone())
                .await
        {
            return without_cookie(urls, page(&auth, urls, "/", Some(NOT_RECORDED), &html! {}));
        }
    }
    without_cookie(urls, Redirect::to(&urls.to("/")).into_response())
}

/// Answers a request that has no valid session with the sign-in page. `wanted` is the page to open afterwards.
/// `typed` shows the texts of a refused form.
pub(super) fn required(
    auth: &Authenticator,
    urls: &Urls,
    wanted: &str,
    headers: &HeaderMap,
    typed: &Html,
) -> Response {
    if session_of(headers).is_none() {
        return page(auth, urls, wanted, None, typed);
    }
    // The refused cookie is removed. Otherwise a page that is still open would send the cookie with each reload, and
    // each request would count as a wrong guess, which delays the sign-ins of all operators.
    let ended = Some("Your session has ended.");
    without_cookie(urls, page(auth, urls, wanted, ended, typed))
}

fn signed_in(client: &Client, session: &SignedSession, next: &str) -> Response {
    let cookie = session_cookie(&client.urls, session.to_string())
        .secure(client.connection == BrowserConnection::Https)
        .max_age(LIFETIME.try_into().unwrap_or_default());
    let redirect = Redirect::to(&client.urls.to_untrusted(next));
    ([(SET_COOKIE, cookie.to_string())], redirect).into_response()
}

fn without_cookie(urls: &Urls, response: Response) -> Response {
    let removal = session_cookie(urls, String::new()).removal();
    ([(SET_COOKIE, removal.to_string())], response).into_response()
}

/// Renders the sign-in form, or a refusal if no operator can sign in with a token.
fn page(
    auth: &Authenticator,
    urls: &Urls,
    next: &str,
    error: Option<&str>,
    typed: &Html,
) -> Response {
    if auth.method == SignInMethod::OneTimeLink {
        return refusal_with(urls, StatusCode::UNAUTHORIZED, LINK_USED, typed);
    }
    if auth.access.accounts.is_empty() {
        let text = "You may not see this dashboard.";
        return refusal_with(urls, StatusCode::FORBIDDEN, text, typed);
    }
    let public_url = auth.access.public_url.as_ref();
    let allows_http = public_url.is_some_and(|url| url.scheme() == "http");
    let content = html! {
        @if let Some(error) = error { p.need role="alert" { (error) } }
        // The script `live.js` shows this warning on plain HTTP, before the operator sends the token. The server cannot
        // tell here whether the browser uses HTTPS: it learns that from the `Origin` header, which a `GET` lacks.
        @if !allows_http { p #insecure.need hidden { (prose(NEEDS_HTTPS)) } }
        form.filter method="post" action=(urls.to("/sign-in")) {
            input type="hidden" name="next" value=(next);
            label.long {
                "Token"
                input name="token" type="password" autocomplete="current-password" required autofocus;
            }
            button.main { "Sign in" }
        }
        (typed)
    };
    let page = simple_page(urls, "Sign in", &content);
    (StatusCode::UNAUTHORIZED, page).into_response()
}
