//! How a NATS server is set up.

use std::{fmt::Write, path::Path};

/// The configuration of a [`NatsServer`](crate::NatsServer); JetStream is on by default.
#[derive(Clone, Debug, Default)]
pub struct NatsConfig {
    pub(crate) oldest: bool,
    without_jetstream: bool,
    domain: String,
    max_payload: Option<usize>,
    users: Vec<String>,
    extra: String,
}

impl NatsConfig {
    /// Takes the server of `tests/run`, usually 2.10, even if this run uses the newest one.
    #[must_use]
    pub fn oldest(mut self) -> Self {
        self.oldest = true;
        self
    }

    /// Switches JetStream off.
    #[must_use]
    pub fn without_jetstream(mut self) -> Self {
        self.without_jetstream = true;
        self
    }

    /// Gives JetStream a domain.
    #[must_use]
    pub fn domain(mut self, name: &str) -> Self {
        self.domain = format!(", domain: {name}");
        self
    }

    /// Returns whether the server waits for the client's TLS before it greets.
    pub(crate) fn is_silent(&self) -> bool {
        self.extra.contains("handshake_first")
    }

    /// Limits the size of a message in bytes, headers included.
    #[must_use]
    pub fn max_payload(mut self, bytes: usize) -> Self {
        self.max_payload = Some(bytes);
        self
    }

    /// Adds a user who may do everything; as soon as there are users, nobody else may connect.
    #[must_use]
    pub fn user(self, name: &str, password: &str) -> Self {
        self.user_with_permissions(name, password, r#"{ publish: ">", subscribe: ">" }"#)
    }

    /// Adds a user with permissions in the server's own syntax, such as
    /// `{ publish: ["orders.>"], subscribe: ["_INBOX.>"] }`.
    #[must_use]
    pub fn user_with_permissions(mut self, name: &str, password: &str, permissions: &str) -> Self {
        let user =
            format!("{{ user: {name:?}, password: {password:?}, permissions: {permissions} }}");
        self.users.push(user);
        self
    }

    /// Adds text to the server's configuration file.
    #[must_use]
    pub fn extra(mut self, text: &str) -> Self {
        self.extra.push_str(text);
        self.extra.push('\n');
        self
    }

    /// The configuration file.
    pub(crate) fn text(&self, port: u16, store: &Path) -> String {
        let mut text = format!("listen: \"127.0.0.1:{port}\"\n");
        if !self.without_jetstream {
            let _ = writeln!(text, "jetstream {{ store_dir: {store:?}{} }}", self.domain);
        }
        if let Some(bytes) = self.max_payload {
            let _ = writeln!(text, "max_payload: {bytes}");
        }
        if !self.users.is_empty() {
            let _ = writeln!(
                text,
                "authorization {{ users: [ {} ] }}",
                self.users.join(", ")
            );
        }
        text + &self.extra
    }
}
