//! Finds the operator of a request.

use std::net::IpAddr;

use axum::http::{HeaderMap, header::COOKIE};
use cookie::{Cookie, SameSite};
use parking_lot::Mutex;
use uuid::Uuid;

use super::{
    access::{Access, Account, Operator, Role},
    session::{Session, Sessions, Status, secrets_match},
    throttle::Throttle,
};
use crate::dashboard::urls::Urls;

const COOKIE_NAME: &str = "outbox-session";

/// The sender of a request that passed authentication.
#[derive(Clone)]
pub(in crate::dashboard) struct Authenticated {
    pub(in crate::dashboard) operator: Operator,
    pub(in crate::dashboard) urls: Urls,
    /// `None` if the application's own sign-in has admitted the operator.
    pub(super) session: Option<Session>,
}

impl Authenticated {
    pub(in crate::dashboard) fn has(&self, role: Role) -> bool {
        self.operator.role >= role
    }

    pub(in crate::dashboard) fn can_sign_out(&self) -> bool {
        self.session.is_some()
    }

    /// Without a session there is no token, and the check of `Origin` protects the forms alone.
    pub(in crate::dashboard) fn csrf_token(&self) -> Option<String> {
        self.session.as_ref().map(Session::csrf_token)
    }
}

pub(in crate::dashboard) struct Authenticator {
    pub(super) access: Access,
    pub(super) sessions: Sessions,
    /// Whether operators sign in by a link, and not by a token.
    pub(super) is_local: bool,
    /// The code of the link, until it is used.
    code: Mutex<Option<String>>,
    throttle: Throttle,
}

impl Authenticator {
    pub(in crate::dashboard) fn new(access: Access) -> Self {
        Self {
            access,
            sessions: Sessions::default(),
            is_local: false,
            code: Mutex::default(),
            throttle: Throttle::default(),
        }
    }

    /// Admits the first browser that sends `code`.
    pub(in crate::dashboard) fn local(operator: Operator, code: &str) -> Self {
        // Nobody learns this token. It only signs the session.
        let token = Uuid::new_v4().to_string();
        let access = Access {
            accounts: vec![Account { operator, token }],
            ..Access::default()
        };
        Self {
            is_local: true,
            code: Mutex::new(Some(code.to_owned())),
            ..Self::new(access)
        }
    }

    pub(super) async fn authenticate(
        &self,
        headers: &HeaderMap,
        client: Option<IpAddr>,
    ) -> Option<(Operator, Option<Session>)> {
        let own = self.access.authenticate.as_ref();
        if let Some(operator) = own.and_then(|authenticate| authenticate(headers)) {
            return Some((operator, None));
        }
        let session = session_of(headers)?;
        if self.sessions.status(&session).is_none() {
            // A forged signature is a guess of a token.
            let mut accounts = self.access.accounts.iter();
            let verify = || accounts.find(|account| session.is_signed_by(account));
            let account = self.throttle.check(client, "session cookie", verify);
            self.sessions.activate(&session, &account.await?.operator);
        }
        match self.sessions.status(&session)? {
            Status::Active(operator) => Some((operator, Some(session))),
            Status::SignedOut => None,
        }
    }

    pub(super) async fn sign_in(&self, token: &str, client: Option<IpAddr>) -> Option<Session> {
        let mut accounts = self.access.accounts.iter();
        let verify = || accounts.find(|account| secrets_match(&account.token, token));
        let account = self.throttle.check(client, "token", verify).await?;
        Some(self.start_session(account, client))
    }

    pub(super) async fn redeem(&self, code: &str, client: Option<IpAddr>) -> Option<Session> {
        let verify = || self.code.lock().take_if(|own| secrets_match(own, code));
        self.throttle.check(client, "sign-in link", verify).await?;
        Some(self.start_session(self.access.accounts.first()?, client))
    }

    fn start_session(&self, account: &Account, client: Option<IpAddr>) -> Session {
        let session = Session::new(account);
        self.sessions.activate(&session, &account.operator);
        let (operator, client) = (&account.operator.name, client.map(tracing::field::display));
        tracing::info!(operator, client, "an operator signed in to the dashboard");
        session
    }
}

pub(super) fn session_of(headers: &HeaderMap) -> Option<Session> {
    let lists = headers.get_all(COOKIE).iter();
    let lists = lists.filter_map(|list| list.to_str().ok());
    let mut cookies = lists.flat_map(Cookie::split_parse).flatten();
    Session::parse(cookies.find(|cookie| cookie.name() == COOKIE_NAME)?.value())
}

/// `SameSite=Lax` lets a link from an alert or a chat open its page. No `GET` request changes anything.
pub(super) fn session_cookie(urls: &Urls, value: String) -> cookie::CookieBuilder<'static> {
    Cookie::build((COOKIE_NAME, value))
        .path(urls.cookie_path().to_owned())
        .http_only(true)
        .same_site(SameSite::Lax)
}
