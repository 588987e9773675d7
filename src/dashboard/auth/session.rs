//! Sessions: a random id and an expiry, signed with the operator's token.
//!
//! Every process that has the token can verify a session, so sessions work behind a load balancer, after a restart,
//! and while the database is unavailable.

use std::{
    collections::HashMap,
    fmt,
    time::{Duration, SystemTime},
};

use hmac::{Hmac, KeyInit, Mac};
use parking_lot::Mutex;
use sha2::Sha256;
use subtle::ConstantTimeEq;
use uuid::Uuid;

use super::access::{Account, Operator};

pub(super) const LIFETIME: Duration = Duration::from_hours(8);

/// The value of a session cookie. A parsed one is not verified yet.
#[derive(Clone)]
pub(super) struct Session {
    id: Uuid,
    /// Seconds since 1970.
    expires: u64,
    signature: String,
}

impl Session {
    pub(super) fn new(account: &Account) -> Self {
        let (id, expires) = (Uuid::new_v4(), now() + LIFETIME.as_secs());
        Self {
            id,
            expires,
            signature: signature(account, id, expires),
        }
    }

    /// Returns `None` for an expired session, too.
    pub(super) fn parse(cookie: &str) -> Option<Self> {
        let (id, rest) = cookie.split_once('.')?;
        let (expires, signature) = rest.split_once('.')?;
        Some(Self {
            id: id.parse().ok()?,
            expires: expires.parse().ok().filter(|expires| *expires > now())?,
            signature: signature.to_owned(),
        })
    }

    pub(super) fn is_signed_by(&self, account: &Account) -> bool {
        secrets_match(&self.signature, &signature(account, self.id, self.expires))
    }

    /// The value that the forms of this session carry. It does not reveal the cookie.
    pub(super) fn csrf_token(&self) -> String {
        hmac(&self.signature, "csrf")
    }
}

impl fmt::Display for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let id = self.id.simple();
        write!(f, "{id}.{}.{}", self.expires, self.signature)
    }
}

/// The sessions that this process has verified. Only an unknown session has to wait for the throttle.
#[derive(Default)]
pub(super) struct Sessions(Mutex<HashMap<Uuid, (Session, Status)>>);

#[derive(Clone)]
pub(super) enum Status {
    Active(Operator),
    SignedOut,
}

impl Sessions {
    pub(super) fn status(&self, session: &Session) -> Option<Status> {
        let sessions = self.0.lock();
        let (known, status) = sessions.get(&session.id)?;
        let same =
            known.expires == session.expires && secrets_match(&known.signature, &session.signature);
        same.then(|| status.clone())
    }

    /// Remembers a verified session. A session that was signed out meanwhile stays signed out.
    pub(super) fn activate(&self, session: &Session, operator: &Operator) {
        let (mut sessions, now) = (self.0.lock(), now());
        sessions.retain(|_, (session, _)| session.expires > now);
        let active = (session.clone(), Status::Active(operator.clone()));
        sessions.entry(session.id).or_insert(active);
    }

    pub(super) fn sign_out(&self, session: &Session) {
        let signed_out = (session.clone(), Status::SignedOut);
        self.0.lock().insert(session.id, signed_out);
    }
}

/// Compares in constant time.
pub(super) fn secrets_match(a: &str, b: &str) -> bool {
    a.as_bytes().ct_eq(b.as_bytes()).into()
}

fn signature(account: &Account, id: Uuid, expires: u64) -> String {
    let name = &account.operator.name;
    hmac(&account.token, &format!("session {id} {expires} {name}"))
}

fn hmac(key: &str, text: &str) -> String {
    // HMAC takes keys of any length. A random value matches nothing.
    let Ok(mac) = Hmac::<Sha256>::new_from_slice(key.as_bytes()) else {
        return Uuid::new_v4().to_string();
    };
    let bytes = mac.chain_update(text).finalize().into_bytes();
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn now() -> u64 {
    let since_1970 = SystemTime::UNIX_EPOCH.elapsed();
    since_1970.unwrap_or_default().as_secs()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expired_session_is_refused() {
        let cookie = |expires| format!("{}.{expires}.signature", Uuid::new_v4());
        assert!(Session::parse(&cookie(now() + 60)).is_some());
        assert!(Session::parse(&cookie(now())).is_none());
    }
}
