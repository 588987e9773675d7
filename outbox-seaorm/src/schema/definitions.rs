//! Defines the tables of version 1, which is frozen. A change of a table belongs in `upgrades.rs`.

use super::comments;
use crate::db::{
    dialect::{Dialect, IndexPlacement, TableComment, Types},
    tables::{Table, Tables},
};

/// A table with its columns and indexes.
pub(super) struct Definition<'a> {
    pub(super) table: &'a Table,
    /// The definitions of the columns, one per line.
    columns: String,
    constraint: Option<&'static str>,
    indexes: Vec<IndexDefinition>,
    options: &'static str,
}

struct IndexDefinition {
    /// The end of the index's name, after the table's name.
    suffix: &'static str,
    columns: &'static str,
    /// The condition of a partial index.
    condition: Option<&'static str>,
}

/// The statements that create one table. Each statement can be repeated.
pub(super) struct CreateStatements {
    pub(super) table: String,
    /// The statements for the indexes and the comment, unless `CREATE TABLE` includes those.
    pub(super) additions: Vec<String>,
}

impl<'a> Definition<'a> {
    fn new(table: &'a Table, options: &'static str, columns: String) -> Self {
        Self {
            table,
            columns,
            constraint: None,
            indexes: Vec::new(),
            options,
        }
    }

    fn constraint(mut self, constraint: &'static str) -> Self {
        self.constraint = Some(constraint);
        self
    }

    fn index(mut self, suffix: &'static str, columns: &'static str) -> Self {
        self.indexes.push(IndexDefinition {
            suffix,
            columns,
            condition: None,
        });
        self
    }

    /// Adds an index of the rows that match `condition`. MySQL has no partial indexes, and indexes all rows.
    fn partial_index(
        mut self,
        suffix: &'static str,
        columns: &'static str,
        condition: &'static str,
    ) -> Self {
        self.indexes.push(IndexDefinition {
            suffix,
            columns,
            condition: Some(condition),
        });
        self
    }

    pub(super) fn column_names(&self) -> impl Iterator<Item = &str> {
        let lines = self.columns.lines();
        lines.filter_map(|line| line.split_whitespace().next())
    }

    pub(super) fn statements(&self, dialect: &dyn Dialect) -> CreateStatements {
        let Self { table, options, .. } = self;
        let mut parts = vec![self.columns.clone()];
        parts.extend(self.constraint.map(str::to_owned));
        let mut additions = Vec::new();
        for IndexDefinition {
            suffix,
            columns,
            condition,
        } in &self.indexes
        {
            let name = dialect
                .name_rules()
                .quote(&format!("{}_{suffix}", table.name));
            let create = format!("CREATE INDEX IF NOT EXISTS {name} ON {table} ({columns})");
            match (dialect.index_placement(), condition) {
                (IndexPlacement::InCreateTable, _) => parts.push(format!("KEY {name} ({columns})")),
                (IndexPlacement::SeparateStatement, Some(condition)) => {
                    additions.push(format!("{create} WHERE {condition}"))
                }
                (IndexPlacement::SeparateStatement, None) => additions.push(create),
            }
        }
        let parts = parts.join(",\n    ");
        let mut create = format!("CREATE TABLE IF NOT EXISTS {table} (\n    {parts}\n){options}");
        match dialect.table_comment(table, &comments::of(table)) {
            Some(TableComment::Clause(clause)) => create.push_str(&clause),
            Some(TableComment::Statement(statement)) => additions.push(statement),
            None => {}
        }
        CreateStatements {
            table: create,
            additions,
        }
    }
}

/// Returns the definitions of all tables. `outbox_migration` comes first, because it records the version of each table.
pub(super) fn all<'a>(dialect: &dyn Dialect, tables: &'a Tables) -> Vec<Definition<'a>> {
    let types = dialect.types();
    let groups = [
        installation(types, tables),
        outbox(types, tables),
        timers(types, tables),
        relay(types, tables),
        inbox(types, tables),
        stream(types, tables),
        queues(dialect, tables),
        vec![dead_letters(types, tables)],
        administration(types, tables),
        vec![
            jobs(types, tables),
            consumers(types, tables),
            services(types, tables),
        ],
        Vec::from_iter(tables.has_sagas.then(|| sagas(types, tables))),
    ];
    groups.into_iter().flatten().collect()
}

#[rustfmt::skip]
fn installation<'a>(types: &Types, tables: &'a Tables) -> Vec<Definition<'a>> {
    let Types { count, id, time, name, .. } = types;
    vec![
        Definition::new(&tables.migration, types.keyed_table, format!(
   "table_name {name} NOT NULL,
    version {count} NOT NULL,
    applied_at {time} NOT NULL"
        ))
        .constraint("PRIMARY KEY (table_name, version)"),
        Definition::new(&tables.installation, types.table, format!(
   "singleton {count} NOT NULL PRIMARY KEY,
    id {id} NOT NULL"
        )),
        Definition::new(&tables.process, types.keyed_table, format!(
   "id {id} NOT NULL PRIMARY KEY,
    service {name} NOT NULL,
    description {0} NOT NULL,
    status {0} NOT NULL,
    pool_id {id},
    max_connections {1},
    started_at {time} NOT NULL,
    heartbeat_at {time} NOT NULL,
    stopped_at {time},
    last_error TEXT", types.headers, types.number
        )),
    ]
}

/// Returns the columns of an event in an outbox, in the held table, or in the table of confirmed events.
#[rustfmt::skip]
fn event(types: &Types) -> String {
    let Types { count, time, name, message_id, event_type, subject, key, headers, payload, .. } = types;
    format!(
   "message_id {message_id},
    event_type {event_type} NOT NULL,
    event_version {count} NOT NULL,
    subject {subject} NOT NULL,
    ordering_key {key},
    headers {headers} NOT NULL,
    payload {payload},
    occurred_at {time} NOT NULL,
    service {name}"
    )
}

#[rustfmt::skip]
fn outbox<'a>(types: &Types, tables: &'a Tables) -> Vec<Definition<'a>> {
    let Types { serial, number, count, time, name, state, key, .. } = types;
    let event = event(types);
    let outboxes = tables.outboxes().map(|(_, table)| {
        Definition::new(table, types.queue, format!(
   "seq {serial},
    {event},
    attempts {count},
    first_error TEXT"
        ))
    });
    // `seq` is the number that the event had in the outbox. A scheduled event has not been there yet. If `blocks_key`
    // is set, the event returns to the outbox with this `seq`, and later events of its ordering key wait for it. A
    // scheduled event has one row per target, and `copies` counts these rows. `entry` is the id, in the audit log, of
    // the operator's action that has discarded, edited or replayed the event.
    let held = Definition::new(&tables.held, types.table, format!(
   "id {serial},
    target {name} NOT NULL,
    seq {number},
    reason {state} NOT NULL,
    blocks_key {count} NOT NULL,
    due_at {time} NOT NULL,
    attempts {count} NOT NULL,
    first_error TEXT,
    last_error TEXT,
    held_at {time} NOT NULL,
    changed_at {time} NOT NULL,
    timer_name {key},
    copies {count} NOT NULL DEFAULT 1,
    entry {number},
    {event}"
        ))
        .index("due", "target, reason, due_at")
        .index("key", "target, blocks_key, ordering_key, seq")
        .partial_index("dead", "target, service, reason, id", "reason = 'dead'")
        .partial_index("message", "message_id", "reason = 'scheduled'");
    outboxes.chain([held]).collect()
}

#[rustfmt::skip]
fn timers<'a>(types: &Types, tables: &'a Tables) -> Vec<Definition<'a>> {
    let Types { number, id, time, name, state, .. } = types;
    vec![
        // `id` is a hash of the service, the target and the name of a scheduled event.
        Definition::new(&tables.timer, types.keyed_table, format!(
   "id {id} NOT NULL PRIMARY KEY,
    held_id {number} NOT NULL"
        )),
        // `definition` is a hash of the cron expression, the time zone and the event. `period_at` is the time of the
        // latest timer.
        Definition::new(&tables.schedule, types.keyed_table, format!(
   "service {name} NOT NULL,
    name {name} NOT NULL,
    definition {id} NOT NULL,
    period_at {time} NOT NULL,
    state {state} NOT NULL"
        ))
        .constraint("PRIMARY KEY (service, name)"),
    ]
}

#[rustfmt::skip]
fn relay<'a>(types: &Types, tables: &'a Tables) -> Vec<Definition<'a>> {
    let Types { serial, number, id, time, name, long_name, .. } = types;
    let event = event(types);
    vec![
        // The oldest events of a stream have the lowest `stream_seq`, so pruning needs no index on `confirmed_at`.
        Definition::new(&tables.confirmed, types.table, format!(
   "id {serial},
    target {name} NOT NULL,
    stream {long_name} NOT NULL,
    stream_seq {number} NOT NULL,
    confirmed_at {time} NOT NULL,
    seq {number} NOT NULL,
    {event}"
        ))
        .index("stream", "target, stream, stream_seq"),
        Definition::new(&tables.lease, types.table, format!(
   "name {long_name} NOT NULL PRIMARY KEY,
    owner {id},
    leased_until {time} NOT NULL,
    lease_ms {number} NOT NULL,
    holder {long_name},
    taken_at {time},
    per_minute {number} NOT NULL DEFAULT 0,
    first_seq {number} NOT NULL DEFAULT 0,
    times_caught_up {number} NOT NULL DEFAULT 0"
        )),
    ]
}

#[rustfmt::skip]
fn inbox<'a>(types: &Types, tables: &'a Tables) -> Vec<Definition<'a>> {
    let Types { number, count, id, time, long_name, state, key, .. } = types;
    vec![
        // Pruning finds old rows through the index on `processed_at`. This B-tree takes 22 bytes per row, and costs an
        // INSERT about 5 µs (PostgreSQL 15). A BRIN index would be smaller, but its ranges of times do not narrow when
        // rows are deleted.
        Definition::new(&tables.inbox, types.keyed_table, format!(
   "message_id {id} NOT NULL,
    consumer {long_name} NOT NULL,
    processed_at {time} NOT NULL,
    fingerprint {id} NOT NULL,
    unfinished {count} NOT NULL DEFAULT 0,
    discarded {count} NOT NULL DEFAULT 0"
        ))
        .constraint("PRIMARY KEY (message_id, consumer)")
        .index("processed", "processed_at"),
        // `message_id` is a hash of the message's source and id. The columns from `event_id` on are for operators.
        Definition::new(&tables.attempt, types.keyed_table, format!(
   "message_id {id} NOT NULL,
    consumer {long_name} NOT NULL,
    attempts {count} NOT NULL,
    open_starts {count} NOT NULL,
    isolated_starts {count} NOT NULL,
    uncounted {count} NOT NULL,
    waits {count},
    transaction_ended {count},
    first_error TEXT,
    last_error TEXT,
    last_start {id},
    last_end {id},
    exclusive_until {time},
    waiting_since {time},
    first_failed_at {time},
    last_failed_at {time},
    changed_at {time} NOT NULL,
    event_id {id},
    event_type TEXT,
    ordering_key TEXT,
    next_attempt_at {time},
    receipt TEXT,
    request {state}"
        ))
        .constraint("PRIMARY KEY (message_id, consumer)")
        .index("changed", "changed_at"),
        Definition::new(&tables.version, types.keyed_table, format!(
   "consumer {long_name} NOT NULL,
    entity {key} NOT NULL,
    version {number} NOT NULL"
        ))
        .constraint("PRIMARY KEY (consumer, entity)"),
    ]
}

/// Returns the columns of a message in the stream, in a queue, or in a dead letter.
#[rustfmt::skip]
fn message(types: &Types) -> String {
    // `subject` has the same column type as `headers`, because the subjects of other programs can be long, and need not
    // be ASCII.
    let Types { id, headers, payload, time, .. } = types;
    format!(
   "message_id {id},
    subject {headers} NOT NULL,
    headers {headers} NOT NULL,
    payload {payload},
    stored_at {time} NOT NULL"
    )
}

#[rustfmt::skip]
fn stream<'a>(types: &Types, tables: &'a Tables) -> Vec<Definition<'a>> {
    let Types { number, count, .. } = types;
    vec![
        Definition::new(&tables.stream, types.table, format!(
   "singleton {count} NOT NULL PRIMARY KEY,
    last_seq {number} NOT NULL,
    pruned_seq {number} NOT NULL"
        )),
        Definition::new(&tables.stream_message, types.queue, format!(
   "seq {number} NOT NULL PRIMARY KEY,
    {}", message(types)
        )),
    ]
}

#[rustfmt::skip]
fn queues<'a>(dialect: &dyn Dialect, tables: &'a Tables) -> Vec<Definition<'a>> {
    let types = dialect.types();
    let Types { number, time, name, long_name, state, .. } = types;
    let copy = format!(
   "{},
    origin_stream {long_name} NOT NULL,
    origin_seq {number} NOT NULL", message(types)
    );
    vec![
        Definition::new(&tables.queue, types.table, format!(
   "name {long_name} NOT NULL PRIMARY KEY,
    service {name},
    consumer {long_name} NOT NULL,
    subjects TEXT NOT NULL,
    copied_seqs TEXT,
    state {state} NOT NULL,
    last_seq {number} NOT NULL,
    delivered_seq {number} NOT NULL,
    low_seq {number} NOT NULL,
    low_due_at {time} NOT NULL"
        )),
        Definition::new(&tables.queue_message, types.queue, format!(
   "queue {long_name} NOT NULL,
    seq {number} NOT NULL,
    {copy}"
        ))
        .constraint("PRIMARY KEY (queue, seq)"),
        // Only an active claim has `due_at`.
        Definition::new(&tables.queue_claim, types.queue, format!(
   "queue {long_name} NOT NULL,
    seq {number} NOT NULL,
    state {state} NOT NULL,
    deliveries {number} NOT NULL,
    due_at {time},
    chain {number}"
        ))
        .constraint("PRIMARY KEY (queue, seq)")
        .index("due", dialect.due_claims_index())
        .partial_index("chain", "chain, seq", "chain IS NOT NULL"),
    ]
}

/// Defines the table of checkpoints and cancellations, which the scripts of version 2 add. `outbox/cancellation.rs` and
/// `inbox/checkpoint.rs` describe its rows.
#[rustfmt::skip]
fn jobs<'a>(types: &Types, tables: &'a Tables) -> Definition<'a> {
    let Types { number, count, id, time, name, long_name, state, bytes, .. } = types;
    Definition::new(&tables.job, types.table, format!(
   "message_id {id} NOT NULL,
    consumer {long_name} NOT NULL,
    kind {state} NOT NULL,
    attempt_id {id} NOT NULL,
    service {name},
    changed_at {time} NOT NULL,
    is_delivered {count} NOT NULL DEFAULT 0,
    owner {id},
    saves {number} NOT NULL DEFAULT 0,
    progress {bytes}"))
    .constraint("PRIMARY KEY (message_id, consumer, kind, attempt_id)")
    .index("kind", "service, kind, is_delivered, changed_at")
}

/// Defines the table of the consumers' subjects and inboxes, which the scripts of version 3 add. `subjects` is JSON.
#[rustfmt::skip]
fn consumers<'a>(types: &Types, tables: &'a Tables) -> Definition<'a> {
    let Types { name, headers, .. } = types;
    Definition::new(&tables.consumer, types.table, format!(
   "service {name} NOT NULL,
    name {name} NOT NULL,
    subjects {headers} NOT NULL"))
    .constraint("PRIMARY KEY (service, name)")
}

/// Defines the table that version 4 has added. `service_record` describes its rows.
#[rustfmt::skip]
fn services<'a>(types: &Types, tables: &'a Tables) -> Definition<'a> {
    let Types { name, headers, time, .. } = types;
    Definition::new(&tables.service, types.table, format!(
   "service {name} NOT NULL,
    name {name} NOT NULL,
    content {headers} NOT NULL,
    written_at {time} NOT NULL"))
    .constraint("PRIMARY KEY (service, name)")
}

/// Defines the table that only the feature `sagas` has. `saga/row.rs` describes its rows.
#[rustfmt::skip]
fn sagas<'a>(types: &Types, tables: &'a Tables) -> Definition<'a> {
    let Types { id, time, name, long_name, state, key, bytes, .. } = types;
    Definition::new(&tables.saga, types.table, format!(
   "id {id} NOT NULL PRIMARY KEY,
    service {name} NOT NULL,
    name {long_name} NOT NULL,
    saga_key {key},
    status {state} NOT NULL,
    started_at {time} NOT NULL,
    status_at {time} NOT NULL,
    due_at {time},
    run {id},
    event_type {long_name},
    subject TEXT,
    fingerprint {id},
    journal {bytes},
    state {bytes}"))
    .index("status", "service, status, name, status_at")
    .partial_index("due", "service, status, name, event_type, due_at", "due_at IS NOT NULL")
    .partial_index("run", "run, status", "run IS NOT NULL")
}

/// Defines the table of dead letters. The module `dead_letter` describes the columns.
#[rustfmt::skip]
fn dead_letters<'a>(types: &Types, tables: &'a Tables) -> Definition<'a> {
    let Types { serial, number, count, id, time, name, long_name, state, .. } = types;
    Definition::new(&tables.dead_letter, types.table, format!(
   "number {serial},
    service {name},
    consumer {long_name} NOT NULL,
    fingerprint {id} NOT NULL,
    state {state} NOT NULL,
    {},
    origin_stream {long_name} NOT NULL,
    origin_seq {number} NOT NULL,
    reason {state} NOT NULL,
    error TEXT NOT NULL,
    first_error TEXT,
    attempts {number} NOT NULL,
    deliveries {number} NOT NULL,
    first_failed_at {time},
    dead_at {time} NOT NULL,
    chain {number},
    blocking_seq {number},
    replays {count} NOT NULL,
    replay_at {time},
    replay_deliveries {number} NOT NULL DEFAULT 0,
    paced_by {number},
    entry {number},
    discarded_at {time},
    has_copy {count} NOT NULL DEFAULT 0,
    copy_outdated_at {time}", message(types)))
        .constraint("UNIQUE (consumer, fingerprint)")
        .index("service", "service, state, number")
        .index("consumer", "consumer, state, number")
        .partial_index("chain", "chain, state, stored_at", "chain IS NOT NULL")
        .partial_index("replay", "paced_by, consumer, replay_at", "paced_by IS NOT NULL")
        .partial_index("copy", "service, copy_outdated_at", "copy_outdated_at IS NOT NULL")
}

#[rustfmt::skip]
fn administration<'a>(types: &Types, tables: &'a Tables) -> Vec<Definition<'a>> {
    let Types { serial, number, id, time, name, long_name, state, .. } = types;
    vec![
        // `request` is a unique id that the writer of an entry chooses. After the INSERT, the writer uses it to look up
        // the generated `id`. The columns from `per_second` on are for a replay with a limit of messages per second.
        Definition::new(&tables.audit_log, types.table, format!(
   "id {serial},
    request {id} NOT NULL UNIQUE,
    service {name},
    at {time} NOT NULL,
    operator {long_name} NOT NULL,
    action {name} NOT NULL,
    subject {long_name} NOT NULL,
    reason TEXT NOT NULL,
    state {state} NOT NULL,
    result TEXT NOT NULL,
    per_second {number},
    planned {number},
    scheduled {number},
    release_at {time}"
        ))
        .index("at", "at"),
        Definition::new(&tables.audit_message, types.table, format!(
   "entry {number} NOT NULL,
    ordinal {number} NOT NULL,
    reference {long_name} NOT NULL,
    at {time} NOT NULL,
    message_id {id},
    attempt_id {id},
    consumer {long_name},
    state {state} NOT NULL"
        ))
        .constraint("PRIMARY KEY (entry, ordinal)")
        .index("message", "message_id")
        .index("reference", "reference"),
        // The row of a paused relay has no `service`, because all services share the relay.
        Definition::new(&tables.pause, types.table, format!(
   "component {long_name} NOT NULL PRIMARY KEY,
    service {name},
    entry {number} NOT NULL"
        )),
        Definition::new(&tables.loss, types.table, format!(
   "consumer {long_name} NOT NULL PRIMARY KEY,
    checkpoint {} NOT NULL,
    reason TEXT,
    lost {number} NOT NULL,
    lost_at {time}", types.headers
        )),
    ]
}
