//! Defines the names that the macros parse and generate.

/// The names of a crate that the generated code uses.
#[derive(Clone, Copy)]
pub(crate) struct CrateName {
    /// The name in paths.
    pub(crate) ident: &'static str,
    /// The name in `Cargo.toml`.
    pub(crate) package: &'static str,
}

pub(crate) const OUTBOX: CrateName = CrateName {
    ident: "outbox",
    package: "outbox",
};
pub(crate) const CORE: CrateName = CrateName {
    ident: "outbox_core",
    package: "outbox-core",
};

/// The attribute of the derive.
pub(crate) const EVENT: &str = "event";

pub(crate) const SUBJECT: &str = "subject";
pub(crate) const TYPE: &str = "type";
pub(crate) const VERSION: &str = "version";
pub(crate) const ISOLATION: &str = "isolation";
pub(crate) const KEY: &str = "key";
pub(crate) const CODEC: &str = "codec";
pub(crate) const UPCAST_FROM: &str = "upcast_from";
pub(crate) const REPLY: &str = "reply";
pub(crate) const DEAD_SUBJECT: &str = "dead_subject";
pub(crate) const MAY_GO_UNREAD: &str = "may_go_unread";
pub(crate) const LOSSY: &str = "lossy";
pub(crate) const CRATE: &str = "crate";

/// All options of `#[event(..)]`.
pub(crate) const EVENT_OPTIONS: &[&str] = &[
    SUBJECT,
    TYPE,
    VERSION,
    KEY,
    CODEC,
    UPCAST_FROM,
    REPLY,
    DEAD_SUBJECT,
    MAY_GO_UNREAD,
    LOSSY,
    CRATE,
];

/// The attribute of `#[derive(SagaState)]`.
pub(crate) const SAGA: &str = "saga";

pub(crate) const NAME: &str = "name";
pub(crate) const RENAMED_FROM: &str = "renamed_from";
pub(crate) const IGNORE_SUBJECT_FIELDS: &str = "ignore_subject_fields";

/// All options of `#[saga(..)]`.
pub(crate) const SAGA_OPTIONS: &[&str] = &[NAME, RENAMED_FROM, IGNORE_SUBJECT_FIELDS, LOSSY, CRATE];

/// The attribute of a handler.
pub(crate) const HANDLER: &str = "handler";

pub(crate) const CONSUMER: &str = "consumer";
pub(crate) const MOVED_FROM: &str = "moved_from";
pub(crate) const ID: &str = "id";
pub(crate) const SAGA_KEY: &str = "saga_key";
pub(crate) const OBSERVES_REPLIES: &str = "observes_replies";
pub(crate) const MAX_ATTEMPTS: &str = "max_attempts";
pub(crate) const MAX_CRASHES: &str = "max_crashes";
pub(crate) const MAX_WAIT: &str = "max_wait";
pub(crate) const BACKOFF: &str = "backoff";
pub(crate) const TIMEOUT: &str = "timeout";

/// All options of `#[handler(..)]`.
pub(crate) const HANDLER_OPTIONS: &[&str] = &[
    CONSUMER,
    MOVED_FROM,
    SUBJECT,
    ID,
    KEY,
    SAGA_KEY,
    OBSERVES_REPLIES,
    MAX_ATTEMPTS,
    MAX_CRASHES,
    MAX_WAIT,
    BACKOFF,
    TIMEOUT,
    ISOLATION,
    CRATE,
];

/// The options of a whole consumer. They are methods of `Consumer`, and `#[handler]` refuses them with a hint.
pub(crate) const CONSUMER_OPTIONS: &[&str] = &[
    "concurrency",
    "batch_size",
    "linger",
    "ack_wait",
    "start_at",
    "unsupported_retry_delay",
    "announce_dead_letters",
    "latest_per_key",
];

/// The types of a handler's arguments that the macro recognises, by the last segment of their path.
pub(crate) const ENVELOPE_ARGUMENT: &str = "Envelope";
pub(crate) const BATCH_ARGUMENT: &str = "Vec";
pub(crate) const CONTEXT_ARGUMENT: &str = "Context";
pub(crate) const BATCH_CONTEXT_ARGUMENT: &str = "BatchContext";
pub(crate) const STATE_ARGUMENT: &str = "State";
pub(crate) const SAGA_ARGUMENTS: [&str; 4] = ["Saga", "NewSaga", "MaybeEnded", "SagaEntry"];

/// SeaORM's name for a transaction.
pub(crate) const TRANSACTION_ARGUMENT: &str = "DatabaseTransaction";

/// SeaORM's names for a connection.
pub(crate) const CONNECTION_ARGUMENTS: &[&str] = &["DatabaseConnection", "DbConn"];

/// The names of the connections and transactions of sqlx.
pub(crate) const SQLX_TRANSACTIONS: &[&str] = &[
    "PgConnection",
    "PgTransaction",
    "MySqlConnection",
    "MySqlTransaction",
    "SqliteConnection",
    "SqliteTransaction",
];

/// The names of the pools of sqlx, and of their connections.
pub(crate) const SQLX_POOLS: &[&str] = &["PgPool", "MySqlPool", "SqlitePool", "PoolConnection"];
