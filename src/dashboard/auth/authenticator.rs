//! Finds the operator of a request, and starts a session for a valid token or sign-in link.

use std::net::IpAddr;

use axum::http::{HeaderMap, header::COOKIE};
use cookie::{Cookie, SameSite};
use parking_lot::Mutex;
use uuid::Uuid;

use super::{
    access::{Access, Operator, OperatorAccount, Role},
    session::{SessionStatus, SignedSession, VerifiedSessions, secrets_match},
    sign_outs::SignOuts,
    throttle::Throttle,
};
use crate::{admin::Admin, dashboard::urls::Urls};

const COOKIE_NAME: &str = "outbox-session";

/// The sender of a request that passed authentication.
#[derive(Clone)]
pub(in crate::dashboard) struct Authenticated {
    pub(in crate::dashboard) operator: Operator,
    pub(in crate::dashboard) urls: Urls,
    /// The operator's session. `None` if the function of [`Access::from_fn`] has admitted the operator.
    pub(super) session: Option<SignedSession>,
}

impl Authenticated {
    pub(in crate::dashboard) fn has(&self, role: Role) -> bool {
        self.operator.role >= role
    }

    pub(in crate::dashboard) fn can_sign_out(&self) -> bool {
        self.session.is_some()
    }

    /// Returns the token that the operator's forms must carry. An operator without a session has no token, and only
    /// the check of the `Origin` header protects that operator's forms.
    pub(in crate::dashboard) fn csrf_token(&self) -> Option<String> {
        self.session.as_ref().map(SignedSession::csrf_token)
    }
}

/// The secret with which operators sign in.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum SignInMethod {
    /// Each operator enters a token in the sign-in form.
    Token,
    /// The only operator of a local dashboard opens a link that works once.
    OneTimeLink,
}

/// The accounts and the sessions of one dashboard.
pub(in crate::dashboard) struct Authenticator {
    pub(super) access: Access,
    pub(super) sessions: VerifiedSessions,
    /// `None` for a local dashboard, whose session is valid in no other process.
    pub(super) sign_outs: Option<SignOuts>,
    pub(super) method: SignInMethod,
    /// The secret code of the one-time sign-in link. `None` once the link has been used, or if there is no link.
    code: Mutex<Option<String>>,
    throttle: Throttle,
}

impl Authenticator {
    pub(in crate::dashboard) fn new(access: Access, admin: Admin) -> Self {
        Self {
            sign_outs: Some(SignOuts(admin)),
            ..Self::for_one_process(access)
        }
    }

    fn for_one_process(access: Access) -> Self {
        Self {
            access,
            sign_outs: None,
            sessions: VerifiedSessions::default(),
            method: SignInMethod::Token,
            code: Mutex::default(),
            throttle: Throttle::default(),
        }
    }

    /// Creates an authenticator that admits only the first browser that sends `code`.
    pub(in crate::dashboard) fn local(operator: Operator, code: &str) -> Self {
        // A session is signed with its account's token, so the account needs one. The token is never shown.
        let token = Uuid::new_v4().to_string();
        let access = Access {
            accounts: vec![OperatorAccount { operator, token }],
            ..Access::default()
        };
        Self {
            method: SignInMethod::OneTimeLink,
            code: Mutex::new(Some(code.to_owned())),
            ..Self::for_one_process(access)
        }
    }

    /// Finds the operator of a request: first with the application's own function, then from the session cookie.
    pub(super) async fn authenticate(
        &self,
        headers: &HeaderMap,
        client: Option<IpAddr>,
        urls: &Urls,
    ) -> Option<Authenticated> {
        if let Some(authenticate) = &self.access.authenticate
            && let Some(operator) = authenticate(headers)
        {
            return Some(Authenticated {
                operator,
                urls: urls.clone(),
                session: None,
            });
        }
        let session = session_of(headers)?;
        if self.sessions.status(&session).is_none() {
            // An attacker can test a guessed token by signing a cookie with it, so this check is rate-limited like a
            // sign-in.
            let mut accounts = self.access.accounts.iter();
            let verify = || accounts.find(|account| session.is_signed_by(account));
            let account = self
                .throttle
                .check(client, "session cookie", verify)
                .await?;
            self.sessions.activate(&session, &account.operator);
        }
        match self.sessions.status(&session)? {
            SessionStatus::Active(operator) => Some(Authenticated {
                operator,
                urls: urls.clone(),
                session: Some(session),
            }),
            SessionStatus::SignedOut => None,
        }
    }

    /// Starts a session if `token` belongs to an operator.
    pub(super) async fn sign_in(
        &self,
        token: &str,
        client: Option<IpAddr>,
    ) -> Option<SignedSession> {
        let mut accounts = self.access.accounts.iter();
        let verify = || accounts.find(|account| secrets_match(&account.token, token));
        let account = self.throttle.check(client, "token", verify).await?;
        Some(self.start_session(account, client))
    }

    /// Starts a session if `code` is the unused code of the sign-in link. The link then no longer works.
    pub(super) async fn redeem(&self, code: &str, client: Option<IpAddr>) -> Option<SignedSession> {
        let verify = || {
            self.code
                .lock()
                .take_if(|expected| secrets_match(expected, code))
        };
        self.throttle.check(client, "sign-in link", verify).await?;
        Some(self.start_session(self.access.accounts.first()?, client))
    }

    fn start_session(&self, account: &OperatorAccount, client: Option<IpAddr>) -> SignedSession {
        let session = SignedSession::new(account);
        self.sessions.activate(&session, &account.operator);
        let operator = &account.operator.name;
        let client = client.map(tracing::field::display);
        tracing::info!(operator, client, "an operator signed in to the dashboard");
        session
    }
}

/// Parses the request's session cookie, without verifying its signature.
pub(super) fn session_of(headers: &HeaderMap) -> Option<SignedSession> {
    let cookie = headers
        .get_all(COOKIE)
        .iter()
        .filter_map(|header| header.to_str().ok())
        .flat_map(Cookie::split_parse)
        .flatten()
        .find(|cookie| cookie.name() == COOKIE_NAME)?;
    SignedSession::parse(cookie.value())
}

/// Builds the session cookie. With `SameSite=Lax`, unlike `Strict`, the browser also sends the cookie when the operator
/// follows a link from an alert or a chat, so no new sign-in is needed. That is safe, because no `GET` request makes a
/// change.
pub(super) fn session_cookie(urls: &Urls, value: String) -> cookie::CookieBuilder<'static> {
    Cookie::build((COOKIE_NAME, value))
        .path(urls.cookie_path().to_owned())
        .http_only(true)
        .same_site(SameSite::Lax)
}
