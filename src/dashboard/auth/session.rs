//! Creates and verifies sessions. A session is a random id and an expiry, signed with the operator's token.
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

use super::access::{Operator, OperatorAccount};

pub(super) const LIFETIME: Duration = Duration::from_hours(8);

/// The value of a session cookie. Parsing a cookie does not verify its signature: [`is_signed_by`](Self::is_signed_by)
/// does.
#[derive(Clone)]
pub(super) struct SignedSession {
    pub(super) id: Uuid,
    /// The time at which the session expires, in seconds since 1970.
    expires: u64,
    signature: String,
}

impl SignedSession {
    pub(super) fn new(account: &OperatorAccount) -> Self {
        let id = Uuid::new_v4();
        let expires = now() + LIFETIME.as_secs();
        Self {
            id,
            expires,
            signature: signature(account, id, expires),
        }
    }

    /// Parses the value of a cookie. Returns `None` if the value is malformed, or if the session has expired.
    pub(super) fn parse(cookie: &str) -> Option<Self> {
        let (id, rest) = cookie.split_once('.')?;
        let (expires, signature) = rest.split_once('.')?;
        Some(Self {
            id: id.parse().ok()?,
            expires: expires.parse().ok().filter(|expires| *expires > now())?,
            signature: signature.to_owned(),
        })
    }

    pub(super) fn is_signed_by(&self, account: &OperatorAccount) -> bool {
        secrets_match(&self.signature, &signature(account, self.id, self.expires))
    }

    /// Returns the token that the forms of this session carry. The token is a hash, so it does not reveal the cookie.
    pub(super) fn csrf_token(&self) -> String {
        hmac(&self.signature, "csrf")
    }
}

impl fmt::Display for SignedSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let id = self.id.simple();
        write!(f, "{id}.{}.{}", self.expires, self.signature)
    }
}

/// The sessions that this process has verified. Their requests skip the rate limit on guesses, which applies to the
/// first check of a cookie's signature.
#[derive(Default)]
pub(super) struct VerifiedSessions(Mutex<HashMap<Uuid, KnownSession>>);

struct KnownSession {
    session: SignedSession,
    status: SessionStatus,
}

#[derive(Clone)]
pub(super) enum SessionStatus {
    Active(Operator),
    /// The operator has signed out. The cookie's signature stays valid, so this process must remember to refuse it.
    SignedOut,
}

impl VerifiedSessions {
    /// Returns the status of a session that this process has verified before, and `None` for any other cookie.
    pub(super) fn status(&self, session: &SignedSession) -> Option<SessionStatus> {
        let sessions = self.0.lock();
        let known = sessions.get(&session.id)?;
        let is_same_cookie = known.session.expires == session.expires
            && secrets_match(&known.session.signature, &session.signature);
        is_same_cookie.then(|| known.status.clone())
    }

    /// Remembers a verified session, and forgets expired sessions. A session that was signed out meanwhile stays
    /// signed out.
    pub(super) fn activate(&self, session: &SignedSession, operator: &Operator) {
        let mut sessions = self.0.lock();
        let now = now();
        sessions.retain(|_, known| known.session.expires > now);
        let active = KnownSession {
            session: session.clone(),
            status: SessionStatus::Active(operator.clone()),
        };
        sessions.entry(session.id).or_insert(active);
    }

    pub(super) fn sign_out(&self, session: &SignedSession) {
        let signed_out = KnownSession {
            session: session.clone(),
            status: SessionStatus::SignedOut,
        };
        self.0.lock().insert(session.id, signed_out);
    }
}

/// Compares two secrets in constant time, so that the duration does not reveal how much of a guess is right.
pub(super) fn secrets_match(a: &str, b: &str) -> bool {
    a.as_bytes().ct_eq(b.as_bytes()).into()
}

fn signature(account: &OperatorAccount, id: Uuid, expires: u64) -> String {
    let name = &account.operator.name;
    hmac(&account.token, &format!("session {id} {expires} {name}"))
}

fn hmac(key: &str, text: &str) -> String {
    // HMAC takes keys of any length, so this call does not fail. The fallback avoids a panic, and is random so that it
    // matches no signature.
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
        assert!(SignedSession::parse(&cookie(now() + 60)).is_some());
        assert!(SignedSession::parse(&cookie(now())).is_none());
    }
}
