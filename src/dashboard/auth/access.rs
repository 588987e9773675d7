//! Defines who may use the dashboard: the operators, their roles and their tokens.

use std::{collections::HashSet, fmt, sync::Arc};

use axum::http::HeaderMap;
use url::Url;

/// The length of the shortest token. `openssl rand -hex 16` prints a token of this length.
const MIN_TOKEN_LENGTH: usize = 32;
/// The fewest distinct patterns that a token must have to count as random. A pattern is the pair of differences between
/// three neighbouring bytes, so `abc` and `xyz` are one pattern. A random token of the shortest length has about 29
/// patterns.
const MIN_PATTERNS: usize = 18;

/// The permissions of an operator. Each role includes the roles before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Role {
    /// Sees everything except payloads and headers.
    Viewer,
    /// Also opens payloads and headers, which can contain personal data.
    Inspector,
    /// Also makes changes, such as pausing, replaying and discarding.
    Admin,
}

/// A user of the dashboard.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Operator {
    /// The name in the audit log.
    pub name: String,
    /// The operator's permissions.
    pub role: Role,
}

impl Operator {
    /// Creates an operator with this name and role.
    pub fn new(name: impl Into<String>, role: Role) -> Self {
        Self {
            name: name.into(),
            role,
        }
    }
}

/// The error for an invalid setting of [`Access`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AccessError {
    /// The token is too short, or consists of repetitions or sequences.
    #[error(
        "a dashboard token must be random and have at least {MIN_TOKEN_LENGTH} characters: create one with \
         `openssl rand -hex 16`"
    )]
    WeakToken,
    /// Two operators have the same token, so the sign-in could not tell them apart.
    #[error(
        "two operators of the dashboard have the same token: create one for each with `openssl rand -hex 16`"
    )]
    SharedToken,
    /// The public URL is not the address of a web page.
    #[error(
        "the dashboard's public URL must have a scheme, a host and at most a path, such as \
         `https://ops.example.com/outbox`"
    )]
    InvalidPublicUrl,
}

type Authenticate = dyn Fn(&HeaderMap) -> Option<Operator> + Send + Sync;

/// The operators of a dashboard, and its public address. The default refuses every request.
#[derive(Clone, Default)]
pub struct Access {
    pub(super) accounts: Vec<OperatorAccount>,
    pub(super) authenticate: Option<Arc<Authenticate>>,
    pub(super) public_url: Option<Url>,
}

#[derive(Clone)]
pub(super) struct OperatorAccount {
    pub(super) operator: Operator,
    pub(super) token: String,
}

impl Access {
    /// Admits one operator, who signs in with `token`.
    ///
    /// # Errors
    ///
    /// The token has fewer than 32 characters, or consists of repetitions or sequences.
    pub fn token(name: &str, token: &str, role: Role) -> Result<Self, AccessError> {
        Self::default().and_token(name, token, role)
    }

    /// Admits another operator, with another token.
    ///
    /// # Errors
    ///
    /// The token has fewer than 32 characters, consists of repetitions or sequences, or is that of another operator.
    pub fn and_token(mut self, name: &str, token: &str, role: Role) -> Result<Self, AccessError> {
        // A token from a file ends with a line break, and the sign-in trims what is typed.
        let token = token.trim();
        if self.accounts.iter().any(|account| account.token == token) {
            return Err(AccessError::SharedToken);
        }
        if is_weak(token) {
            return Err(AccessError::WeakToken);
        }
        self.accounts.push(OperatorAccount {
            operator: Operator::new(name, role),
            token: token.to_owned(),
        });
        Ok(self)
    }

    /// Admits the operator that `authenticate` finds in a request's headers. Use this function behind your own
    /// sign-in. If `authenticate` returns `None`, the operators of [`and_token`](Self::and_token) can still sign in.
    ///
    /// If you trust a header that a proxy adds, make sure that requests can reach the service only through this proxy.
    pub fn from_fn(
        authenticate: impl Fn(&HeaderMap) -> Option<Operator> + Send + Sync + 'static,
    ) -> Self {
        Self {
            authenticate: Some(Arc::new(authenticate)),
            ..Self::default()
        }
    }

    /// Sets the address at which browsers see the overview, such as `https://ops.example.com/outbox`. Set it behind a
    /// proxy.
    ///
    /// Links, redirects and the cookie then use the path of `url`, and forms are accepted only from the origin of
    /// `url`. The last address in `X-Forwarded-For` counts as the client's address. An `http` URL allows signing in
    /// without encryption.
    ///
    /// # Errors
    ///
    /// `url` is not an `http` or `https` URL, or has a user, a query or a fragment.
    pub fn public_url(mut self, url: &str) -> Result<Self, AccessError> {
        let url = Url::parse(url).map_err(|_| AccessError::InvalidPublicUrl)?;
        let is_http = matches!(url.scheme(), "http" | "https");
        let origin_and_path = url.origin().ascii_serialization() + url.path();
        if !is_http || url.as_str() != origin_and_path {
            return Err(AccessError::InvalidPublicUrl);
        }
        self.public_url = Some(url);
        Ok(self)
    }
}

impl fmt::Debug for Access {
    /// Omits all fields, so that no token reaches a log.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Access").finish_non_exhaustive()
    }
}

/// Returns whether a token is short, or has few distinct patterns. A pattern is the pair of differences between three
/// neighbouring bytes. Tokens such as `aaaa…`, `abcd…` and a repeated word have few distinct patterns.
fn is_weak(token: &str) -> bool {
    let triples = token.as_bytes().windows(3);
    let patterns = triples.map(|c| (c[1].wrapping_sub(c[0]), c[2].wrapping_sub(c[1])));
    token.len() < MIN_TOKEN_LENGTH || patterns.collect::<HashSet<_>>().len() < MIN_PATTERNS
}
