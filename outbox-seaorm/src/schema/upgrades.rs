//! Lists the changes of the tables after version 1.
//!
//! An upgrade only adds, so that processes of an older release continue to work. Such a process writes NULL into a new
//! column, also when it moves a row to another table.
#![cfg_attr(
    not(feature = "testing"),
    allow(
        unreachable_pub,
        reason = "only the feature `testing` exports these types"
    )
)]

use crate::db::{
    dialect::{ColumnType, Dialect, StepSql},
    tables::{Table, Tables},
};

/// The upgrades of this release, in the order of their versions.
pub(crate) const UPGRADES: &[Upgrade] = &[
    LIMITS,
    LETTER_SEARCH,
    LAST_RUN,
    RETRY_SEARCH,
    PROGRESS,
    ADVANCES,
    ENTITY_KINDS,
    UNREAD_EVENTS,
    EXEMPT_SUBJECTS,
    REWINDS,
    SOURCE_POSITIONS,
    PAST_FAILURES,
    CANCELLED_TIMERS,
    STEP_MESSAGES,
    tenant_of("outbox_inbox", &[tenant_column("inbox_tenant")]),
    tenant_of("outbox_attempt", &[tenant_column("attempt_tenant")]),
    tenant_of("outbox_job", &[tenant_column("job_tenant")]),
    tenant_of("outbox_entity_version", &[tenant_column("entity_tenant")]),
    tenant_of("outbox_saga", &[tenant_column("request_tenant")]),
    SCHEDULE_SALT,
    MARK_RETENTION,
];

/// The columns for `latest_per_key` and the concurrency limits. `queue/delivery/key_limit` describes their use.
const LIMITS: Upgrade = Upgrade {
    table: "outbox_queue_claim",
    version: 2,
    changes: &[
        Change::AddColumn {
            name: "job_hash",
            postgres: "BIGINT",
            mysql: "BIGINT",
            sqlite: "INTEGER",
        },
        Change::AddColumn {
            name: "running_until",
            postgres: "TIMESTAMPTZ(6)",
            mysql: "DATETIME(6)",
            sqlite: "INTEGER",
        },
        Change::AddIndex {
            suffix: "running",
            columns: "running_until",
            condition: Some("running_until IS NOT NULL"),
        },
    ],
};

/// The indexes that find the dead letters of one message, and those of a missing handler.
const LETTER_SEARCH: Upgrade = Upgrade {
    table: "outbox_dead_letter",
    version: 2,
    changes: &[
        Change::AddIndex {
            suffix: "message",
            columns: "message_id",
            condition: None,
        },
        Change::AddIndex {
            suffix: "reason",
            columns: "reason",
            condition: None,
        },
    ],
};

/// The time at which a schedule has last run, for operators.
const LAST_RUN: Upgrade = Upgrade {
    table: "outbox_schedule",
    version: 2,
    changes: &[Change::AddColumn {
        name: "last_run_at",
        postgres: "TIMESTAMPTZ(6)",
        mysql: "DATETIME(6)",
        sqlite: "INTEGER",
    }],
};

/// The index that finds the retries of one message, for its status and its cancellation.
const RETRY_SEARCH: Upgrade = Upgrade {
    table: "outbox_attempt",
    version: 2,
    changes: &[Change::AddIndex {
        suffix: "event",
        columns: "event_id",
        condition: Some("event_id IS NOT NULL"),
    }],
};

/// The highest number that a job has saved with its checkpoint, and the message to which the checkpoint belongs.
const PROGRESS: Upgrade = Upgrade {
    table: "outbox_job",
    version: 3,
    changes: &[
        Change::AddColumn {
            name: "progress_number",
            postgres: "BIGINT",
            mysql: "BIGINT",
            sqlite: "INTEGER",
        },
        Change::AddColumn {
            name: "checkpoint_of",
            postgres: "UUID",
            mysql: "BINARY(16)",
            sqlite: "BLOB",
        },
    ],
};

/// The number of the checkpoint for which a job's failures and crashes were last forgiven, the number of
/// messages that an early message waits for, and the message to which the attempts belong.
const ADVANCES: Upgrade = Upgrade {
    table: "outbox_attempt",
    version: 3,
    changes: &[
        Change::AddColumn {
            name: "forgiven_number",
            postgres: "BIGINT",
            mysql: "BIGINT",
            sqlite: "INTEGER",
        },
        Change::AddColumn {
            name: "missing_messages",
            postgres: "BIGINT",
            mysql: "BIGINT",
            sqlite: "INTEGER",
        },
        Change::AddColumn {
            name: "attempt_of",
            postgres: "UUID",
            mysql: "BINARY(16)",
            sqlite: "BLOB",
        },
    ],
};

/// The kind of an entity, and the last version that was written with it. `handler/entity.rs` in the core describes their use.
const ENTITY_KINDS: Upgrade = Upgrade {
    table: "outbox_entity_version",
    version: 3,
    changes: &[
        Change::AddColumn {
            name: "entity_kind",
            postgres: "TEXT",
            mysql: "VARCHAR(64)",
            sqlite: "TEXT",
        },
        Change::AddColumn {
            name: "kind_version",
            postgres: "BIGINT",
            mysql: "BIGINT",
            sqlite: "INTEGER",
        },
    ],
};

/// The marks of the events that no consumer has taken. `queue/stream/unread.rs` describes their use.
const UNREAD_EVENTS: Upgrade = Upgrade {
    table: "outbox_stream_message",
    version: 3,
    changes: &[
        Change::AddColumn {
            name: "is_unread",
            postgres: "INTEGER",
            mysql: "INT",
            sqlite: "INTEGER",
        },
        Change::AddColumn {
            name: "unread_source",
            postgres: "TEXT",
            mysql: "VARCHAR(255)",
            sqlite: "TEXT",
        },
        Change::AddIndex {
            suffix: "unread",
            columns: "is_unread, seq",
            condition: Some("is_unread IS NOT NULL"),
        },
    ],
};

/// The subjects whose events need no queue, one per line.
const EXEMPT_SUBJECTS: Upgrade = Upgrade {
    table: "outbox_stream",
    version: 3,
    changes: &[
        Change::AddColumn {
            name: "accepted_subjects",
            postgres: "TEXT",
            mysql: "MEDIUMTEXT",
            sqlite: "TEXT",
        },
        Change::AddColumn {
            name: "instance_subjects",
            postgres: "TEXT",
            mysql: "MEDIUMTEXT",
            sqlite: "TEXT",
        },
    ],
};

/// The server on which a consumer's position was recorded, and a due return to that position. `position` in the core describes
/// their use.
const REWINDS: Upgrade = Upgrade {
    table: "outbox_loss",
    version: 3,
    changes: &[
        Change::AddColumn {
            name: "server_identity",
            postgres: "TEXT",
            mysql: "TEXT",
            sqlite: "TEXT",
        },
        Change::AddColumn {
            name: "server_started",
            postgres: "TEXT",
            mysql: "TEXT",
            sqlite: "TEXT",
        },
        Change::AddColumn {
            name: "rewind_id",
            postgres: "UUID",
            mysql: "BINARY(16)",
            sqlite: "BLOB",
        },
        Change::AddColumn {
            name: "rewind_paused",
            postgres: "INTEGER",
            mysql: "INT",
            sqlite: "INTEGER",
        },
    ],
};

/// The offsets in Kafka after the queue's last message.
const SOURCE_POSITIONS: Upgrade = Upgrade {
    table: "outbox_queue",
    version: 3,
    changes: &[Change::AddColumn {
        name: "source_position",
        postgres: "TEXT",
        mysql: "MEDIUMTEXT",
        sqlite: "TEXT",
    }],
};

/// The failures of a message before its success, for its history.
const PAST_FAILURES: Upgrade = Upgrade {
    table: "outbox_inbox",
    version: 3,
    changes: &[
        Change::AddColumn {
            name: "failed_attempts",
            postgres: "BIGINT",
            mysql: "BIGINT",
            sqlite: "INTEGER",
        },
        Change::AddColumn {
            name: "last_failure",
            postgres: "TEXT",
            mysql: "TEXT",
            sqlite: "TEXT",
        },
    ],
};

/// The time at which a cancelled timer was due, for its restore.
const CANCELLED_TIMERS: Upgrade = Upgrade {
    table: "outbox_held",
    version: 3,
    changes: &[Change::AddColumn {
        name: "scheduled_for",
        postgres: "TIMESTAMPTZ(6)",
        mysql: "DATETIME(6)",
        sqlite: "INTEGER",
    }],
};

/// The id of a request's message, for the link from a saga's open step.
const STEP_MESSAGES: Upgrade = Upgrade {
    table: "outbox_saga",
    version: 3,
    changes: &[Change::AddColumn {
        name: "request_message",
        postgres: "UUID",
        mysql: "BINARY(16)",
        sqlite: "BLOB",
    }],
};

/// The random value that the ids of a schedule's events include, so that two databases give different ids.
const SCHEDULE_SALT: Upgrade = Upgrade {
    table: "outbox_schedule",
    version: 4,
    changes: &[Change::AddColumn {
        name: "id_salt",
        postgres: "UUID",
        mysql: "BINARY(16)",
        sqlite: "BLOB",
    }],
};

/// The time at which the message of a cancellation is due.
const MARK_RETENTION: Upgrade = Upgrade {
    table: "outbox_job",
    version: 4,
    changes: &[Change::AddColumn {
        name: "message_due_at",
        postgres: "TIMESTAMPTZ(6)",
        mysql: "DATETIME(6)",
        sqlite: "INTEGER",
    }],
};

/// The hash of the tenant to which a row belongs. `db/tenant.rs` describes its use.
const fn tenant_of(table: &'static str, changes: &'static [Change]) -> Upgrade {
    Upgrade {
        table,
        version: 3,
        changes,
    }
}

const fn tenant_column(name: &'static str) -> Change {
    Change::AddColumn {
        name,
        postgres: "UUID",
        mysql: "BINARY(16)",
        sqlite: "BLOB",
    }
}

/// The changes that bring one table to one version.
#[doc(hidden)]
#[derive(Debug, Clone, Copy)]
pub struct Upgrade {
    /// The table's name without prefix and target, such as `outbox_event`.
    pub table: &'static str,
    pub version: i64,
    pub changes: &'static [Change],
}

/// A part of an [`Upgrade`].
#[doc(hidden)]
#[derive(Debug, Clone, Copy)]
pub enum Change {
    /// Adds a column that can be NULL, with a type per database. No other table of outbox may have a column of this
    /// name. Otherwise the name could become ambiguous in a join that an older release still runs.
    AddColumn {
        name: &'static str,
        postgres: &'static str,
        mysql: &'static str,
        sqlite: &'static str,
    },
    /// Adds the index `{table}_{suffix}`. The suffix has at most 14 bytes.
    AddIndex {
        suffix: &'static str,
        columns: &'static str,
        /// The condition of a partial index. MySQL has no partial indexes, and indexes all rows.
        condition: Option<&'static str>,
    },
}

impl Change {
    /// Returns the statements that apply this change to `table`.
    pub(super) fn sql(self, dialect: &dyn Dialect, tables: &Tables, table: &Table) -> StepSql {
        match self {
            Self::AddColumn {
                name,
                postgres,
                mysql,
                sqlite,
            } => {
                let column_type = ColumnType {
                    postgres,
                    mysql,
                    sqlite,
                };
                dialect.add_column(tables, table, name, column_type)
            }
            Self::AddIndex {
                suffix,
                columns,
                condition,
            } => {
                let name = format!("{}_{suffix}", table.name);
                dialect.add_index(tables, table, &name, columns, condition)
            }
        }
    }
}
