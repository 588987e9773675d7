PRAGMA journal_mode = WAL;

CREATE TABLE IF NOT EXISTS "outbox_migration" (
    table_name TEXT NOT NULL,
    version INTEGER NOT NULL,
    applied_at INTEGER NOT NULL,
    PRIMARY KEY (table_name, version)
) STRICT, WITHOUT ROWID;

SELECT t.table_name, t.version, t.applied_at FROM "outbox_migration" AS t WHERE 1 = 0;

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_migration', 1, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_migration' AND version = 1);

CREATE TABLE IF NOT EXISTS "outbox_installation" (
    singleton INTEGER NOT NULL PRIMARY KEY,
    id BLOB NOT NULL
) STRICT;

SELECT t.singleton, t.id FROM "outbox_installation" AS t WHERE 1 = 0;

INSERT INTO "outbox_installation" (singleton, id) SELECT 1, randomblob(16) WHERE NOT EXISTS (SELECT 1 FROM "outbox_installation" WHERE singleton = 1);

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_installation', 1, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_installation' AND version = 1);

CREATE TABLE IF NOT EXISTS "outbox_process" (
    id BLOB NOT NULL PRIMARY KEY,
    service TEXT NOT NULL,
    description TEXT NOT NULL,
    status TEXT NOT NULL,
    pool_id BLOB,
    max_connections INTEGER,
    started_at INTEGER NOT NULL,
    heartbeat_at INTEGER NOT NULL,
    stopped_at INTEGER,
    last_error TEXT
) STRICT, WITHOUT ROWID;

SELECT t.id, t.service, t.description, t.status, t.pool_id, t.max_connections, t.started_at, t.heartbeat_at, t.stopped_at, t.last_error FROM "outbox_process" AS t WHERE 1 = 0;

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_process', 1, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_process' AND version = 1);

CREATE TABLE IF NOT EXISTS "outbox_event" (
    seq INTEGER PRIMARY KEY AUTOINCREMENT,
    message_id BLOB NOT NULL CHECK (length(message_id) = 16),
    event_type TEXT NOT NULL,
    event_version INTEGER NOT NULL,
    subject TEXT NOT NULL,
    ordering_key TEXT,
    headers TEXT NOT NULL,
    payload BLOB NOT NULL,
    occurred_at INTEGER NOT NULL,
    service TEXT,
    attempts INTEGER,
    first_error TEXT
) STRICT;

SELECT t.seq, t.message_id, t.event_type, t.event_version, t.subject, t.ordering_key, t.headers, t.payload, t.occurred_at, t.service, t.attempts, t.first_error FROM "outbox_event" AS t WHERE 1 = 0;

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_event', 1, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_event' AND version = 1);

CREATE TABLE IF NOT EXISTS "outbox_held" (
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    target TEXT NOT NULL,
    seq INTEGER,
    reason TEXT NOT NULL,
    blocks_key INTEGER NOT NULL,
    due_at INTEGER NOT NULL,
    attempts INTEGER NOT NULL,
    first_error TEXT,
    last_error TEXT,
    held_at INTEGER NOT NULL,
    changed_at INTEGER NOT NULL,
    timer_name TEXT,
    copies INTEGER NOT NULL DEFAULT 1,
    entry INTEGER,
    message_id BLOB NOT NULL CHECK (length(message_id) = 16),
    event_type TEXT NOT NULL,
    event_version INTEGER NOT NULL,
    subject TEXT NOT NULL,
    ordering_key TEXT,
    headers TEXT NOT NULL,
    payload BLOB NOT NULL,
    occurred_at INTEGER NOT NULL,
    service TEXT
) STRICT;

SELECT t.id, t.target, t.seq, t.reason, t.blocks_key, t.due_at, t.attempts, t.first_error, t.last_error, t.held_at, t.changed_at, t.timer_name, t.copies, t.entry, t.message_id, t.event_type, t.event_version, t.subject, t.ordering_key, t.headers, t.payload, t.occurred_at, t.service FROM "outbox_held" AS t WHERE 1 = 0;

CREATE INDEX IF NOT EXISTS "outbox_held_due" ON "outbox_held" (target, reason, due_at);

CREATE INDEX IF NOT EXISTS "outbox_held_key" ON "outbox_held" (target, blocks_key, ordering_key, seq);

CREATE INDEX IF NOT EXISTS "outbox_held_dead" ON "outbox_held" (target, service, reason, id) WHERE reason = 'dead';

CREATE INDEX IF NOT EXISTS "outbox_held_message" ON "outbox_held" (message_id) WHERE reason = 'scheduled';

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_held', 1, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_held' AND version = 1);

CREATE TABLE IF NOT EXISTS "outbox_timer" (
    id BLOB NOT NULL PRIMARY KEY,
    held_id INTEGER NOT NULL
) STRICT, WITHOUT ROWID;

SELECT t.id, t.held_id FROM "outbox_timer" AS t WHERE 1 = 0;

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_timer', 1, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_timer' AND version = 1);

CREATE TABLE IF NOT EXISTS "outbox_schedule" (
    service TEXT NOT NULL,
    name TEXT NOT NULL,
    definition BLOB NOT NULL,
    period_at INTEGER NOT NULL,
    state TEXT NOT NULL,
    PRIMARY KEY (service, name)
) STRICT, WITHOUT ROWID;

SELECT t.service, t.name, t.definition, t.period_at, t.state FROM "outbox_schedule" AS t WHERE 1 = 0;

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_schedule', 1, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_schedule' AND version = 1);

CREATE TABLE IF NOT EXISTS "outbox_confirmed" (
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    target TEXT NOT NULL,
    stream TEXT NOT NULL,
    stream_seq INTEGER NOT NULL,
    confirmed_at INTEGER NOT NULL,
    seq INTEGER NOT NULL,
    message_id BLOB NOT NULL CHECK (length(message_id) = 16),
    event_type TEXT NOT NULL,
    event_version INTEGER NOT NULL,
    subject TEXT NOT NULL,
    ordering_key TEXT,
    headers TEXT NOT NULL,
    payload BLOB NOT NULL,
    occurred_at INTEGER NOT NULL,
    service TEXT
) STRICT;

SELECT t.id, t.target, t.stream, t.stream_seq, t.confirmed_at, t.seq, t.message_id, t.event_type, t.event_version, t.subject, t.ordering_key, t.headers, t.payload, t.occurred_at, t.service FROM "outbox_confirmed" AS t WHERE 1 = 0;

CREATE INDEX IF NOT EXISTS "outbox_confirmed_stream" ON "outbox_confirmed" (target, stream, stream_seq);

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_confirmed', 1, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_confirmed' AND version = 1);

CREATE TABLE IF NOT EXISTS "outbox_lease" (
    name TEXT NOT NULL PRIMARY KEY,
    owner BLOB,
    leased_until INTEGER NOT NULL,
    lease_ms INTEGER NOT NULL,
    holder TEXT,
    taken_at INTEGER,
    per_minute INTEGER NOT NULL DEFAULT 0,
    first_seq INTEGER NOT NULL DEFAULT 0,
    times_caught_up INTEGER NOT NULL DEFAULT 0
) STRICT;

SELECT t.name, t.owner, t.leased_until, t.lease_ms, t.holder, t.taken_at, t.per_minute, t.first_seq, t.times_caught_up FROM "outbox_lease" AS t WHERE 1 = 0;

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_lease', 1, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_lease' AND version = 1);

CREATE TABLE IF NOT EXISTS "outbox_inbox" (
    message_id BLOB NOT NULL,
    consumer TEXT NOT NULL,
    processed_at INTEGER NOT NULL,
    fingerprint BLOB NOT NULL,
    unfinished INTEGER NOT NULL DEFAULT 0,
    discarded INTEGER NOT NULL DEFAULT 0,
    PRIMARY KEY (message_id, consumer)
) STRICT, WITHOUT ROWID;

SELECT t.message_id, t.consumer, t.processed_at, t.fingerprint, t.unfinished, t.discarded FROM "outbox_inbox" AS t WHERE 1 = 0;

CREATE INDEX IF NOT EXISTS "outbox_inbox_processed" ON "outbox_inbox" (processed_at);

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_inbox', 1, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_inbox' AND version = 1);

CREATE TABLE IF NOT EXISTS "outbox_attempt" (
    message_id BLOB NOT NULL,
    consumer TEXT NOT NULL,
    attempts INTEGER NOT NULL,
    open_starts INTEGER NOT NULL,
    isolated_starts INTEGER NOT NULL,
    uncounted INTEGER NOT NULL,
    waits INTEGER,
    transaction_ended INTEGER,
    first_error TEXT,
    last_error TEXT,
    last_start BLOB,
    last_end BLOB,
    exclusive_until INTEGER,
    waiting_since INTEGER,
    first_failed_at INTEGER,
    last_failed_at INTEGER,
    changed_at INTEGER NOT NULL,
    event_id BLOB,
    event_type TEXT,
    ordering_key TEXT,
    next_attempt_at INTEGER,
    receipt TEXT,
    request TEXT,
    PRIMARY KEY (message_id, consumer)
) STRICT, WITHOUT ROWID;

SELECT t.message_id, t.consumer, t.attempts, t.open_starts, t.isolated_starts, t.uncounted, t.waits, t.transaction_ended, t.first_error, t.last_error, t.last_start, t.last_end, t.exclusive_until, t.waiting_since, t.first_failed_at, t.last_failed_at, t.changed_at, t.event_id, t.event_type, t.ordering_key, t.next_attempt_at, t.receipt, t.request FROM "outbox_attempt" AS t WHERE 1 = 0;

CREATE INDEX IF NOT EXISTS "outbox_attempt_changed" ON "outbox_attempt" (changed_at);

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_attempt', 1, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_attempt' AND version = 1);

CREATE TABLE IF NOT EXISTS "outbox_entity_version" (
    consumer TEXT NOT NULL,
    entity TEXT NOT NULL,
    version INTEGER NOT NULL,
    PRIMARY KEY (consumer, entity)
) STRICT, WITHOUT ROWID;

SELECT t.consumer, t.entity, t.version FROM "outbox_entity_version" AS t WHERE 1 = 0;

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_entity_version', 1, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_entity_version' AND version = 1);

CREATE TABLE IF NOT EXISTS "outbox_stream" (
    singleton INTEGER NOT NULL PRIMARY KEY,
    last_seq INTEGER NOT NULL,
    pruned_seq INTEGER NOT NULL
) STRICT;

SELECT t.singleton, t.last_seq, t.pruned_seq FROM "outbox_stream" AS t WHERE 1 = 0;

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_stream', 1, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_stream' AND version = 1);

CREATE TABLE IF NOT EXISTS "outbox_stream_message" (
    seq INTEGER NOT NULL PRIMARY KEY,
    message_id BLOB,
    subject TEXT NOT NULL,
    headers TEXT NOT NULL,
    payload BLOB NOT NULL,
    stored_at INTEGER NOT NULL
) STRICT;

SELECT t.seq, t.message_id, t.subject, t.headers, t.payload, t.stored_at FROM "outbox_stream_message" AS t WHERE 1 = 0;

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_stream_message', 1, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_stream_message' AND version = 1);

CREATE TABLE IF NOT EXISTS "outbox_queue" (
    name TEXT NOT NULL PRIMARY KEY,
    service TEXT,
    consumer TEXT NOT NULL,
    subjects TEXT NOT NULL,
    copied_seqs TEXT,
    state TEXT NOT NULL,
    last_seq INTEGER NOT NULL,
    delivered_seq INTEGER NOT NULL,
    low_seq INTEGER NOT NULL,
    low_due_at INTEGER NOT NULL
) STRICT;

SELECT t.name, t.service, t.consumer, t.subjects, t.copied_seqs, t.state, t.last_seq, t.delivered_seq, t.low_seq, t.low_due_at FROM "outbox_queue" AS t WHERE 1 = 0;

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_queue', 1, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_queue' AND version = 1);

CREATE TABLE IF NOT EXISTS "outbox_queue_message" (
    queue TEXT NOT NULL,
    seq INTEGER NOT NULL,
    message_id BLOB,
    subject TEXT NOT NULL,
    headers TEXT NOT NULL,
    payload BLOB NOT NULL,
    stored_at INTEGER NOT NULL,
    origin_stream TEXT NOT NULL,
    origin_seq INTEGER NOT NULL,
    PRIMARY KEY (queue, seq)
) STRICT;

SELECT t.queue, t.seq, t.message_id, t.subject, t.headers, t.payload, t.stored_at, t.origin_stream, t.origin_seq FROM "outbox_queue_message" AS t WHERE 1 = 0;

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_queue_message', 1, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_queue_message' AND version = 1);

CREATE TABLE IF NOT EXISTS "outbox_queue_claim" (
    queue TEXT NOT NULL,
    seq INTEGER NOT NULL,
    state TEXT NOT NULL,
    deliveries INTEGER NOT NULL,
    due_at INTEGER,
    chain INTEGER,
    PRIMARY KEY (queue, seq)
) STRICT;

SELECT t.queue, t.seq, t.state, t.deliveries, t.due_at, t.chain FROM "outbox_queue_claim" AS t WHERE 1 = 0;

CREATE INDEX IF NOT EXISTS "outbox_queue_claim_due" ON "outbox_queue_claim" (queue, state, due_at);

CREATE INDEX IF NOT EXISTS "outbox_queue_claim_chain" ON "outbox_queue_claim" (chain, seq) WHERE chain IS NOT NULL;

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_queue_claim', 1, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_queue_claim' AND version = 1);

CREATE TABLE IF NOT EXISTS "outbox_dead_letter" (
    number INTEGER PRIMARY KEY AUTOINCREMENT,
    service TEXT,
    consumer TEXT NOT NULL,
    fingerprint BLOB NOT NULL,
    state TEXT NOT NULL,
    message_id BLOB,
    subject TEXT NOT NULL,
    headers TEXT NOT NULL,
    payload BLOB NOT NULL,
    stored_at INTEGER NOT NULL,
    origin_stream TEXT NOT NULL,
    origin_seq INTEGER NOT NULL,
    reason TEXT NOT NULL,
    error TEXT NOT NULL,
    first_error TEXT,
    attempts INTEGER NOT NULL,
    deliveries INTEGER NOT NULL,
    first_failed_at INTEGER,
    dead_at INTEGER NOT NULL,
    chain INTEGER,
    blocking_seq INTEGER,
    replays INTEGER NOT NULL,
    replay_at INTEGER,
    replay_deliveries INTEGER NOT NULL DEFAULT 0,
    paced_by INTEGER,
    entry INTEGER,
    discarded_at INTEGER,
    has_copy INTEGER NOT NULL DEFAULT 0,
    copy_outdated_at INTEGER,
    UNIQUE (consumer, fingerprint)
) STRICT;

SELECT t.number, t.service, t.consumer, t.fingerprint, t.state, t.message_id, t.subject, t.headers, t.payload, t.stored_at, t.origin_stream, t.origin_seq, t.reason, t.error, t.first_error, t.attempts, t.deliveries, t.first_failed_at, t.dead_at, t.chain, t.blocking_seq, t.replays, t.replay_at, t.replay_deliveries, t.paced_by, t.entry, t.discarded_at, t.has_copy, t.copy_outdated_at FROM "outbox_dead_letter" AS t WHERE 1 = 0;

CREATE INDEX IF NOT EXISTS "outbox_dead_letter_service" ON "outbox_dead_letter" (service, state, number);

CREATE INDEX IF NOT EXISTS "outbox_dead_letter_consumer" ON "outbox_dead_letter" (consumer, state, number);

CREATE INDEX IF NOT EXISTS "outbox_dead_letter_chain" ON "outbox_dead_letter" (chain, state, stored_at) WHERE chain IS NOT NULL;

CREATE INDEX IF NOT EXISTS "outbox_dead_letter_replay" ON "outbox_dead_letter" (paced_by, consumer, replay_at) WHERE paced_by IS NOT NULL;

CREATE INDEX IF NOT EXISTS "outbox_dead_letter_copy" ON "outbox_dead_letter" (service, copy_outdated_at) WHERE copy_outdated_at IS NOT NULL;

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_dead_letter', 1, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_dead_letter' AND version = 1);

CREATE TABLE IF NOT EXISTS "outbox_audit_log" (
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    request BLOB NOT NULL UNIQUE,
    service TEXT,
    at INTEGER NOT NULL,
    operator TEXT NOT NULL,
    action TEXT NOT NULL,
    subject TEXT NOT NULL,
    reason TEXT NOT NULL,
    state TEXT NOT NULL,
    result TEXT NOT NULL,
    per_second INTEGER,
    planned INTEGER,
    scheduled INTEGER,
    release_at INTEGER
) STRICT;

SELECT t.id, t.request, t.service, t.at, t.operator, t.action, t.subject, t.reason, t.state, t.result, t.per_second, t.planned, t.scheduled, t.release_at FROM "outbox_audit_log" AS t WHERE 1 = 0;

CREATE INDEX IF NOT EXISTS "outbox_audit_log_at" ON "outbox_audit_log" (at);

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_audit_log', 1, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_audit_log' AND version = 1);

CREATE TABLE IF NOT EXISTS "outbox_audit_message" (
    entry INTEGER NOT NULL,
    ordinal INTEGER NOT NULL,
    reference TEXT NOT NULL,
    at INTEGER NOT NULL,
    message_id BLOB,
    attempt_id BLOB,
    consumer TEXT,
    state TEXT NOT NULL,
    PRIMARY KEY (entry, ordinal)
) STRICT;

SELECT t.entry, t.ordinal, t.reference, t.at, t.message_id, t.attempt_id, t.consumer, t.state FROM "outbox_audit_message" AS t WHERE 1 = 0;

CREATE INDEX IF NOT EXISTS "outbox_audit_message_message" ON "outbox_audit_message" (message_id);

CREATE INDEX IF NOT EXISTS "outbox_audit_message_reference" ON "outbox_audit_message" (reference);

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_audit_message', 1, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_audit_message' AND version = 1);

CREATE TABLE IF NOT EXISTS "outbox_pause" (
    component TEXT NOT NULL PRIMARY KEY,
    service TEXT,
    entry INTEGER NOT NULL
) STRICT;

SELECT t.component, t.service, t.entry FROM "outbox_pause" AS t WHERE 1 = 0;

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_pause', 1, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_pause' AND version = 1);

CREATE TABLE IF NOT EXISTS "outbox_loss" (
    consumer TEXT NOT NULL PRIMARY KEY,
    checkpoint TEXT NOT NULL,
    reason TEXT,
    lost INTEGER NOT NULL,
    lost_at INTEGER
) STRICT;

SELECT t.consumer, t.checkpoint, t.reason, t.lost, t.lost_at FROM "outbox_loss" AS t WHERE 1 = 0;

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_loss', 1, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_loss' AND version = 1);
