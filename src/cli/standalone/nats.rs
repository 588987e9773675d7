//! Connects to NATS. Flags and environment variables override the settings that the service has recorded.
//!
//! Other users of a computer can read the flags of a process, so secrets come only from variables and files.

#![expect(
    clippy::doc_paragraphs_missing_punctuation,
    reason = "the doc comments of clap's types are the command's help"
)]

use std::{path::PathBuf, time::Duration};

use clap::{Args, builder::FalseyValueParser};

use outbox_core::{broker::BrokerInfo, internal::Chain};
use outbox_nats::{JetStream, JetStreamBuilder, Topology};

use crate::cli::{
    error::CommandError,
    input::{parse_duration, read_text},
    output::note,
    session::variable,
};

#[derive(Debug, Args)]
#[command(next_help_heading = "NATS")]
pub(super) struct NatsOptions {
    /// The user. The password is in NATS_PASSWORD, or in the password file
    #[arg(
        long,
        global = true,
        hide_short_help = true,
        env = "NATS_USER",
        value_name = "USER"
    )]
    nats_user: Option<String>,
    /// A file with the user's password
    #[arg(
        long,
        global = true,
        hide_short_help = true,
        env = "NATS_PASSWORD_FILE",
        value_name = "FILE"
    )]
    nats_password_file: Option<PathBuf>,
    /// A file with the seed of an NKey
    #[arg(
        long,
        global = true,
        hide_short_help = true,
        env = "NATS_NKEY",
        hide_env_values = true,
        value_name = "FILE"
    )]
    nats_nkey: Option<PathBuf>,
    /// A credentials file (.creds)
    #[arg(
        long,
        global = true,
        hide_short_help = true,
        env = "NATS_CREDS",
        hide_env_values = true,
        value_name = "FILE"
    )]
    nats_creds: Option<PathBuf>,
    /// Refuse connections without TLS
    #[arg(long, global = true, hide_short_help = true, env = "NATS_REQUIRE_TLS", value_parser = FalseyValueParser::new())]
    nats_require_tls: bool,
    /// Begin TLS before the server greets, for a server with `handshake_first`
    #[arg(long, global = true, hide_short_help = true, env = "NATS_TLS_FIRST", value_parser = FalseyValueParser::new())]
    nats_tls_first: bool,
    /// A file with trusted CA certificates. Can be repeated
    #[arg(
        long,
        global = true,
        hide_short_help = true,
        env = "NATS_CA",
        value_name = "FILE"
    )]
    nats_ca: Vec<PathBuf>,
    /// A file with the client certificate
    #[arg(
        long,
        global = true,
        hide_short_help = true,
        env = "NATS_CERT",
        value_name = "FILE"
    )]
    nats_cert: Option<PathBuf>,
    /// A file with the key of the client certificate
    #[arg(
        long,
        global = true,
        hide_short_help = true,
        env = "NATS_KEY",
        hide_env_values = true,
        value_name = "FILE"
    )]
    nats_key: Option<PathBuf>,
    /// The name of the connection in the server's monitoring
    #[arg(
        long,
        global = true,
        hide_short_help = true,
        env = "NATS_NAME",
        value_name = "NAME",
        default_value = "outbox-cli"
    )]
    nats_name: String,
    /// The time-out for connecting to one server, such as 5s
    #[arg(
        long,
        global = true,
        hide_short_help = true,
        env = "NATS_CONNECT_TIMEOUT",
        value_name = "TIME",
        value_parser = parse_duration
    )]
    nats_connect_timeout: Option<Duration>,
    /// The interval of pings
    #[arg(
        long,
        global = true,
        hide_short_help = true,
        env = "NATS_PING_INTERVAL",
        value_name = "TIME",
        value_parser = parse_duration
    )]
    nats_ping_interval: Option<Duration>,
    /// The time-out of requests to the JetStream API
    #[arg(
        long,
        global = true,
        hide_short_help = true,
        env = "NATS_REQUEST_TIMEOUT",
        value_name = "TIME",
        value_parser = parse_duration
    )]
    nats_request_timeout: Option<Duration>,
    /// The prefix of reply subjects. By default the prefix that the service has recorded in the database
    #[arg(
        long,
        global = true,
        hide_short_help = true,
        env = "NATS_INBOX_PREFIX",
        value_name = "PREFIX"
    )]
    nats_inbox_prefix: Option<String>,
    /// The JetStream domain. By default the domain that the service has recorded in the database
    #[arg(
        long,
        global = true,
        hide_short_help = true,
        env = "NATS_DOMAIN",
        value_name = "DOMAIN"
    )]
    nats_domain: Option<String>,
    /// The prefix that separates this system's subjects, streams and consumers from others in NATS, such as staging. By
    /// default the namespace that the service has recorded in the database
    #[arg(
        long,
        global = true,
        hide_short_help = true,
        env = "NATS_NAMESPACE",
        value_name = "NAMESPACE"
    )]
    nats_namespace: Option<String>,
    /// The name of the dead-letter stream, without the service's name at its end. By default the name that the service
    /// has recorded in the database
    #[arg(
        long,
        global = true,
        hide_short_help = true,
        env = "NATS_DEAD_LETTER_STREAM",
        value_name = "STREAM"
    )]
    nats_dead_letter_stream: Option<String>,
    /// The prefix of the dead letters' subjects. By default the prefix that the service has recorded in the database
    #[arg(
        long,
        global = true,
        hide_short_help = true,
        env = "NATS_DEAD_LETTER_PREFIX",
        value_name = "PREFIX"
    )]
    nats_dead_letter_prefix: Option<String>,
}

/// Returns `NATS_URL`, or else the servers of `recorded`, if that broker is NATS. `recorded` is the broker that the
/// service's processes have recorded in the database.
pub(super) fn url(recorded: Option<&BrokerInfo>) -> Option<String> {
    variable("NATS_URL").or_else(|| {
        let broker = recorded.filter(|broker| broker.kind.starts_with("NATS"))?;
        // A recorded address can end with `/` and its JetStream domain, which is no part of the URL.
        let servers = broker
            .addresses
            .iter()
            .filter_map(|address| address.split('/').next());
        Some(
            servers
                .map(|server| format!("{}://{server}", scheme(broker)))
                .collect::<Vec<_>>()
                .join(","),
        )
    })
}

/// Returns whether the operator has named the servers.
pub(super) fn has_url() -> bool {
    url(None).is_some()
}

/// Returns the scheme of the service's own connection.
fn scheme(recorded: &BrokerInfo) -> &str {
    recorded
        .settings
        .get("scheme")
        .map_or("nats", String::as_str)
}

impl NatsOptions {
    /// Connects to the servers of `url`. `Topology::Verify` ensures that the tool creates and changes nothing in NATS
    /// by connecting.
    pub(super) async fn connect(
        &self,
        url: &str,
        recorded: Option<&BrokerInfo>,
    ) -> Result<JetStream, CommandError> {
        let builder = self
            .names(JetStream::builder(), recorded)
            .topology(Topology::Verify);
        let nats = self.connection(builder, recorded)?.connect(url).await?;
        // Many commands work without NATS. The errors of the others only say that the connection is down.
        if let Some(error) = nats.connection_error() {
            note(Chain(&error).to_string());
        }
        Ok(nats)
    }

    /// Connects for a contract, and does not look at its streams. The names in the contract's `builder` come before the recorded ones.
    pub(super) async fn connect_for(
        &self,
        builder: Option<JetStreamBuilder>,
        recorded: Option<&BrokerInfo>,
        topology: Topology,
    ) -> Result<JetStream, CommandError> {
        let url = url(recorded)
            .ok_or_else(|| CommandError::usage("this command asks NATS: set NATS_URL"))?;
        let of_contract = builder.as_ref().map(JetStreamBuilder::names);
        let builder = self.names(
            builder.unwrap_or_default().without_names(),
            of_contract.as_ref().or(recorded),
        );
        let nats = self
            .connection(builder.topology(topology), recorded)?
            .connect_only(url)
            .await?;
        nats.connection_error()
            .map_or(Ok(nats), |error| Err(error.into()))
    }

    fn connection(
        &self,
        builder: JetStreamBuilder,
        recorded: Option<&BrokerInfo>,
    ) -> Result<JetStreamBuilder, CommandError> {
        let mut builder = self.credentials(builder.name(&self.nats_name))?;
        // A server can also accept a password without TLS.
        if recorded.is_some_and(|broker| matches!(scheme(broker), "tls" | "wss")) {
            builder = builder.require_tls();
        }
        Ok(self.timeouts(self.tls(builder)?))
    }

    fn credentials(&self, builder: JetStreamBuilder) -> Result<JetStreamBuilder, CommandError> {
        if let Some(user) = &self.nats_user {
            return match (&self.nats_password_file, variable("NATS_PASSWORD")) {
                (Some(file), _) => Ok(builder.user_and_password_file(user, file)),
                (None, Some(password)) => Ok(builder.user_and_password(user, password)),
                (None, None) => Err(CommandError::usage(
                    "the NATS user has no password: set NATS_PASSWORD or `--nats-password-file`",
                )),
            };
        }
        if let Some(file) = &self.nats_creds {
            return Ok(builder.credentials_file(file));
        }
        if let Some(file) = &self.nats_nkey {
            // The error does not quote the file's name, because the operator can have passed the seed itself by
            // mistake.
            let seed = read_text(file).map_err(|error| {
                CommandError::usage(format!("cannot read the file of `--nats-nkey`: {error}"))
            })?;
            return Ok(builder.nkey(seed.trim()));
        }
        Ok(if let Some(text) = variable("NATS_CREDS_TEXT") {
            builder.credentials(text)
        } else if let Some(seed) = variable("NATS_NKEY_SEED") {
            builder.nkey(seed)
        } else if let Some(token) = variable("NATS_TOKEN") {
            builder.token(token)
        } else {
            builder
        })
    }

    fn tls(&self, mut builder: JetStreamBuilder) -> Result<JetStreamBuilder, CommandError> {
        if self.nats_require_tls {
            builder = builder.require_tls();
        }
        if self.nats_tls_first {
            builder = builder.connect_options(|options| options.tls_first());
        }
        for file in &self.nats_ca {
            builder = builder.root_certificates(file);
        }
        match (&self.nats_cert, &self.nats_key) {
            (Some(certificate), Some(key)) => Ok(builder.client_certificate(certificate, key)),
            (None, None) => Ok(builder),
            _ => Err(CommandError::usage(
                "set both `--nats-cert` and `--nats-key`",
            )),
        }
    }

    fn timeouts(&self, mut builder: JetStreamBuilder) -> JetStreamBuilder {
        if let Some(timeout) = self.nats_connect_timeout {
            builder = builder.connect_timeout(timeout);
        }
        if let Some(interval) = self.nats_ping_interval {
            builder = builder.ping_interval(interval);
        }
        if let Some(timeout) = self.nats_request_timeout {
            builder = builder.request_timeout(timeout);
        }
        builder
    }

    /// Sets the namespace, the domain and the prefixes from the flags, or else from the settings that the service has
    /// recorded in the database. A flag with an empty value ignores the recorded setting, so that the default applies.
    fn names(
        &self,
        mut builder: JetStreamBuilder,
        recorded: Option<&BrokerInfo>,
    ) -> JetStreamBuilder {
        let choose = |flag: Option<&String>, recorded: Option<&String>| {
            flag.or(recorded).filter(|value| !value.is_empty()).cloned()
        };
        let setting = |name: &str| recorded.and_then(|broker| broker.settings.get(name));
        let namespace = recorded.and_then(|broker| broker.namespace.as_ref());
        if let Some(namespace) = choose(self.nats_namespace.as_ref(), namespace) {
            builder = builder.namespace(namespace);
        }
        if let Some(domain) = choose(self.nats_domain.as_ref(), setting("domain")) {
            builder = builder.domain(domain);
        }
        if let Some(prefix) = choose(self.nats_inbox_prefix.as_ref(), setting("inbox_prefix")) {
            builder = builder.inbox_prefix(prefix);
        }
        let stream = choose(
            self.nats_dead_letter_stream.as_ref(),
            setting("dead_letter_stream"),
        );
        let prefix = choose(
            self.nats_dead_letter_prefix.as_ref(),
            setting("dead_letter_prefix"),
        );
        builder.dead_letters(
            stream.as_deref().unwrap_or("OUTBOX_DLQ"),
            prefix.as_deref().unwrap_or("outbox.dlq"),
        )
    }
}
