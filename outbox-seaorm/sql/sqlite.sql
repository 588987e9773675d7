PRAGMA journal_mode = WAL;

CREATE TABLE IF NOT EXISTS "outbox_migration" (
    component TEXT NOT NULL,
    version INTEGER NOT NULL,
    applied_at INTEGER NOT NULL,
    PRIMARY KEY (component, version)
) STRICT, WITHOUT ROWID;

CREATE TABLE IF NOT EXISTS "outbox_held" (
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    target TEXT NOT NULL,
    seq INTEGER,
    reason TEXT NOT NULL,
    due_at INTEGER NOT NULL,
    attempts INTEGER NOT NULL,
    first_error TEXT,
    last_error TEXT,
    held_at INTEGER NOT NULL,
    changed_at INTEGER NOT NULL,
    message_id BLOB NOT NULL CHECK (length(message_id) = 16),
    event_type TEXT NOT NULL,
    event_version INTEGER NOT NULL,
    subject TEXT NOT NULL,
    ordering_key TEXT,
    headers TEXT NOT NULL,
    payload BLOB NOT NULL,
    occurred_at INTEGER NOT NULL
) STRICT;

CREATE INDEX IF NOT EXISTS "outbox_held_due" ON "outbox_held" (target, reason, due_at);

CREATE INDEX IF NOT EXISTS "outbox_held_key" ON "outbox_held" (target, ordering_key, seq);

CREATE TABLE IF NOT EXISTS "outbox_lease" (
    target TEXT NOT NULL PRIMARY KEY,
    owner BLOB,
    epoch INTEGER NOT NULL,
    leased_until INTEGER NOT NULL,
    lease_ms INTEGER NOT NULL,
    holder TEXT,
    taken_at INTEGER,
    per_minute INTEGER
) STRICT;

CREATE TABLE IF NOT EXISTS "inbox" (
    message_id BLOB NOT NULL,
    consumer TEXT NOT NULL,
    processed_at INTEGER NOT NULL,
    fingerprint BLOB,
    unfinished INTEGER,
    PRIMARY KEY (message_id, consumer)
) STRICT, WITHOUT ROWID;

CREATE INDEX IF NOT EXISTS "inbox_processed" ON "inbox" (processed_at);

CREATE TABLE IF NOT EXISTS "inbox_attempt" (
    message_id BLOB NOT NULL,
    consumer TEXT NOT NULL,
    attempts INTEGER NOT NULL,
    open_starts INTEGER NOT NULL,
    lone_starts INTEGER NOT NULL,
    uncounted INTEGER NOT NULL,
    first_error TEXT,
    last_error TEXT,
    first_failed_at INTEGER,
    last_failed_at INTEGER,
    changed_at INTEGER NOT NULL,
    last_start BLOB,
    exclusive_until INTEGER,
    last_end BLOB,
    waits INTEGER,
    waiting_since INTEGER,
    transaction_ended INTEGER,
    PRIMARY KEY (message_id, consumer)
) STRICT, WITHOUT ROWID;

CREATE INDEX IF NOT EXISTS "inbox_attempt_changed" ON "inbox_attempt" (changed_at);

INSERT INTO "outbox_migration" (component, version, applied_at) SELECT 'shared', 1, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE component = 'shared' AND version = 1);

CREATE TABLE IF NOT EXISTS "outbox" (
    seq INTEGER PRIMARY KEY AUTOINCREMENT,
    message_id BLOB NOT NULL CHECK (length(message_id) = 16),
    event_type TEXT NOT NULL,
    event_version INTEGER NOT NULL,
    subject TEXT NOT NULL,
    ordering_key TEXT,
    headers TEXT NOT NULL,
    payload BLOB NOT NULL,
    occurred_at INTEGER NOT NULL,
    attempts INTEGER,
    first_error TEXT
) STRICT;

INSERT INTO "outbox_migration" (component, version, applied_at) SELECT 'outbox outbox', 1, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE component = 'outbox outbox' AND version = 1);

INSERT INTO "outbox_migration" (component, version, applied_at) SELECT 'outbox outbox', 2, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE component = 'outbox outbox' AND version = 2) AND NOT EXISTS (SELECT t.attempts FROM "outbox" AS t WHERE 1 = 0) AND NOT EXISTS (SELECT t.first_error FROM "outbox" AS t WHERE 1 = 0);

INSERT INTO "outbox_migration" (component, version, applied_at) SELECT 'shared', 3, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE component = 'shared' AND version = 3) AND NOT EXISTS (SELECT t.fingerprint FROM "inbox" AS t WHERE 1 = 0) AND NOT EXISTS (SELECT t.last_start FROM "inbox_attempt" AS t WHERE 1 = 0) AND NOT EXISTS (SELECT t.exclusive_until FROM "inbox_attempt" AS t WHERE 1 = 0) AND NOT EXISTS (SELECT t.last_end FROM "inbox_attempt" AS t WHERE 1 = 0);

UPDATE "outbox_held" SET seq = NULL WHERE reason = 'dead' AND NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE component = 'shared' AND version = 4);

INSERT INTO "outbox_migration" (component, version, applied_at) SELECT 'shared', 4, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE component = 'shared' AND version = 4);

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
    occurred_at INTEGER NOT NULL
) STRICT;

CREATE INDEX IF NOT EXISTS "outbox_confirmed_stream" ON "outbox_confirmed" (target, stream, stream_seq);

INSERT INTO "outbox_migration" (component, version, applied_at) SELECT 'shared', 5, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE component = 'shared' AND version = 5);

CREATE TABLE IF NOT EXISTS "queue_consumer" (
    name TEXT NOT NULL PRIMARY KEY,
    subjects TEXT NOT NULL,
    stored INTEGER NOT NULL,
    delivered INTEGER NOT NULL
) STRICT;

CREATE TABLE IF NOT EXISTS "queue_message" (
    consumer TEXT NOT NULL,
    seq INTEGER NOT NULL,
    message_id BLOB,
    subject TEXT NOT NULL,
    headers TEXT NOT NULL,
    payload BLOB NOT NULL,
    origin_seq INTEGER NOT NULL,
    stored_at INTEGER NOT NULL,
    replays INTEGER NOT NULL,
    origin_stream TEXT,
    PRIMARY KEY (consumer, seq)
) STRICT;

CREATE TABLE IF NOT EXISTS "queue_claim" (
    consumer TEXT NOT NULL,
    seq INTEGER NOT NULL,
    deliveries INTEGER NOT NULL,
    due_at INTEGER NOT NULL,
    chain INTEGER,
    PRIMARY KEY (consumer, seq)
) STRICT;

CREATE INDEX IF NOT EXISTS "queue_claim_due" ON "queue_claim" (consumer, due_at);

CREATE TABLE IF NOT EXISTS "queue_dead" (
    number INTEGER NOT NULL PRIMARY KEY,
    consumer TEXT NOT NULL,
    message_id BLOB,
    subject TEXT NOT NULL,
    headers TEXT NOT NULL,
    payload BLOB NOT NULL,
    origin_seq INTEGER NOT NULL,
    stored_at INTEGER NOT NULL,
    replays INTEGER NOT NULL,
    reason TEXT NOT NULL,
    error TEXT NOT NULL,
    first_error TEXT NOT NULL,
    attempts INTEGER NOT NULL,
    deliveries INTEGER NOT NULL,
    first_failed_at INTEGER NOT NULL,
    dead_at INTEGER NOT NULL,
    origin_stream TEXT,
    blocks INTEGER
) STRICT;

CREATE INDEX IF NOT EXISTS "queue_dead_origin" ON "queue_dead" (consumer, origin_seq);

INSERT INTO "queue_consumer" (name, subjects, stored, delivered) SELECT '', '', 0, 0 WHERE NOT EXISTS (SELECT 1 FROM "queue_consumer" WHERE name = '');

INSERT INTO "queue_consumer" (name, subjects, stored, delivered) SELECT '/letters', '', 0, 0 WHERE NOT EXISTS (SELECT 1 FROM "queue_consumer" WHERE name = '/letters');

INSERT INTO "outbox_migration" (component, version, applied_at) SELECT 'shared', 6, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE component = 'shared' AND version = 6);

CREATE TABLE IF NOT EXISTS "inbox_version" (
    consumer TEXT NOT NULL,
    entity TEXT NOT NULL,
    version INTEGER NOT NULL,
    PRIMARY KEY (consumer, entity)
) STRICT, WITHOUT ROWID;

CREATE INDEX IF NOT EXISTS "queue_claim_chain" ON "queue_claim" (chain, seq) WHERE chain IS NOT NULL;

INSERT INTO "outbox_migration" (component, version, applied_at) SELECT 'shared', 7, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE component = 'shared' AND version = 7) AND NOT EXISTS (SELECT t.origin_stream FROM "queue_message" AS t WHERE 1 = 0) AND NOT EXISTS (SELECT t.origin_stream FROM "queue_dead" AS t WHERE 1 = 0) AND NOT EXISTS (SELECT t.blocks FROM "queue_dead" AS t WHERE 1 = 0) AND NOT EXISTS (SELECT t.chain FROM "queue_claim" AS t WHERE 1 = 0);

CREATE TABLE IF NOT EXISTS "outbox_journal" (
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    at INTEGER NOT NULL,
    operator TEXT NOT NULL,
    action TEXT NOT NULL,
    subject TEXT NOT NULL,
    reason TEXT NOT NULL
) STRICT;

CREATE INDEX IF NOT EXISTS "outbox_journal_subject" ON "outbox_journal" (action, subject, id);

INSERT INTO "outbox_migration" (component, version, applied_at) SELECT 'shared', 8, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE component = 'shared' AND version = 8);

CREATE TABLE IF NOT EXISTS "outbox_journal_letter" (
    entry INTEGER NOT NULL,
    letter TEXT NOT NULL,
    at INTEGER NOT NULL,
    message_id BLOB,
    attempt_id BLOB,
    consumer TEXT,
    payload BLOB NOT NULL,
    PRIMARY KEY (entry, letter)
) STRICT, WITHOUT ROWID;

CREATE INDEX IF NOT EXISTS "outbox_journal_letter_message" ON "outbox_journal_letter" (message_id);

CREATE TABLE IF NOT EXISTS "outbox_replay" (
    target TEXT NOT NULL,
    consumer TEXT NOT NULL,
    cause TEXT NOT NULL,
    entry INTEGER NOT NULL,
    dead_until INTEGER,
    trial INTEGER NOT NULL,
    per_second INTEGER NOT NULL,
    found INTEGER NOT NULL,
    replayed INTEGER NOT NULL,
    after_outbox INTEGER NOT NULL,
    after_consumer INTEGER NOT NULL,
    ended TEXT,
    process BLOB,
    claimed_until INTEGER NOT NULL,
    changed_at INTEGER NOT NULL,
    PRIMARY KEY (target, consumer, cause)
) STRICT, WITHOUT ROWID;

INSERT INTO "outbox_migration" (component, version, applied_at) SELECT 'shared', 9, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE component = 'shared' AND version = 9) AND NOT EXISTS (SELECT t.holder FROM "outbox_lease" AS t WHERE 1 = 0) AND NOT EXISTS (SELECT t.taken_at FROM "outbox_lease" AS t WHERE 1 = 0) AND NOT EXISTS (SELECT t.per_minute FROM "outbox_lease" AS t WHERE 1 = 0);

CREATE TABLE IF NOT EXISTS "inbox_tombstone" (
    consumer TEXT NOT NULL,
    fingerprint BLOB NOT NULL,
    origin_stream TEXT NOT NULL,
    origin_seq INTEGER NOT NULL,
    stored_at INTEGER NOT NULL,
    dead_at INTEGER NOT NULL,
    PRIMARY KEY (consumer, fingerprint)
) STRICT, WITHOUT ROWID;

INSERT INTO "outbox_migration" (component, version, applied_at) SELECT 'shared', 10, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE component = 'shared' AND version = 10) AND NOT EXISTS (SELECT t.unfinished FROM "inbox" AS t WHERE 1 = 0) AND NOT EXISTS (SELECT t.waits FROM "inbox_attempt" AS t WHERE 1 = 0) AND NOT EXISTS (SELECT t.waiting_since FROM "inbox_attempt" AS t WHERE 1 = 0) AND NOT EXISTS (SELECT t.transaction_ended FROM "inbox_attempt" AS t WHERE 1 = 0);
