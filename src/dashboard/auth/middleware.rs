//! Guards every request: checks its `Origin`, authenticates its operator, and adds security headers to the response.

use std::{net::IpAddr, sync::Arc};

use axum::{
    extract::{OriginalUri, Request, State},
    http::{
        HeaderName, HeaderValue, StatusCode,
        header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS},
    },
    middleware::Next,
    response::{IntoResponse, Response},
};

use super::{
    authenticator::Authenticator,
    form::typed_into,
    origin::{self, BrowserConnection},
    sign_in::{self, Client},
    sign_outs::SessionRecord,
};
use crate::dashboard::{
    document::{explain_rejection, refusal, refusal_with},
    urls::Urls,
};

const SECURITY_HEADERS: [(HeaderName, &str); 4] = [
    (
        CONTENT_SECURITY_POLICY,
        "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; connect-src 'self'; form-action 'self'; \
         frame-ancestors 'none'; base-uri 'none'",
    ),
    (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    // The stricter `no-referrer` is not used. Browsers would then send `Origin: null` with the dashboard's own forms,
    // and the check of the origin would refuse these forms.
    (REFERRER_POLICY, "same-origin"),
    (CACHE_CONTROL, "no-store"),
];

/// The paths that need no authentication, because the sign-in page uses them.
const PUBLIC_PATHS: [&str; 4] = ["/style.css", "/live.js", "/outbox.svg", "/sign-in"];

pub(in crate::dashboard) async fn protect(
    State(auth): State<Arc<Authenticator>>,
    OriginalUri(original): OriginalUri,
    request: Request,
    next: Next,
) -> Response {
    let public_url = auth.access.public_url.as_ref();
    let urls = Urls::new(public_url, &original, request.uri());
    let address = origin::client(&request, public_url);
    // PostgreSQL takes no text with a NUL character.
    let response = match request.uri().query() {
        Some(query) if query.contains("%00") => StatusCode::BAD_REQUEST.into_response(),
        _ => admit(&auth, urls.clone(), address, request, next).await,
    };
    let mut response = explain_rejection(&urls, response).await;
    for (name, value) in SECURITY_HEADERS {
        let value = HeaderValue::from_static(value);
        response.headers_mut().insert(name, value);
    }
    response
}

/// Passes the request to its handler, or answers with a refusal or the sign-in page.
async fn admit(
    auth: &Authenticator,
    urls: Urls,
    address: Option<IpAddr>,
    mut request: Request,
    next: Next,
) -> Response {
    let public_url = auth.access.public_url.as_ref();
    let connection = origin::browser_connection(request.headers(), public_url);
    let is_safe = request.method().is_safe();
    if connection == BrowserConnection::Http && request.uri().path() == "/sign-in" {
        return refusal(&urls, StatusCode::FORBIDDEN, sign_in::NEEDS_HTTPS);
    }
    if !is_safe && !origin::is_same_origin(request.headers(), public_url) {
        let text = "This form was not sent from the dashboard's own address, so nothing was changed. If the dashboard is \
                    behind a proxy, set its address with `Access::public_url`.";
        return refusal(&urls, StatusCode::FORBIDDEN, text);
    }
    if PUBLIC_PATHS.contains(&request.uri().path()) {
        request.extensions_mut().insert(Client {
            urls,
            address,
            connection,
        });
        return next.run(request).await;
    }
    let mut user = auth.authenticate(request.headers(), address, &urls).await;
    if let Some(session) = user.as_ref().and_then(|user| user.session.as_ref())
        && let Some(sign_outs) = &auth.sign_outs
        && request.uri().path() != "/sign-out"
    {
        let record = if is_safe {
            sign_outs.look_up_briefly(session.id).await
        } else {
            sign_outs.look_up_for_form(session.id).await
        };
        match record {
            SessionRecord::SignedOut => {
                auth.sessions.sign_out(session);
                user = None;
            }
            // Only a form changes something or shows a payload.
            SessionRecord::Unknown if !is_safe => {
                let text = "The database cannot be read, so your session cannot be checked. Nothing was changed.";
                return refusal_with(
                    &urls,
                    StatusCode::SERVICE_UNAVAILABLE,
                    text,
                    &typed_into(request).await,
                );
            }
            SessionRecord::Active | SessionRecord::Unknown => {}
        }
    }
    let Some(user) = user else {
        // After the sign-in, the browser is redirected to `wanted` with a `GET`. The address of a `POST` does not
        // answer a `GET`, so a refused `POST` leads to the overview instead.
        let wanted = if is_safe { urls.current() } else { "/" };
        let headers = request.headers().clone();
        return sign_in::required(auth, &urls, wanted, &headers, &typed_into(request).await);
    };
    request.extensions_mut().insert(user);
    next.run(request).await
}
