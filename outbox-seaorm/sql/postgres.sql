CREATE TABLE IF NOT EXISTS "outbox_migration" (
    component TEXT COLLATE "C" NOT NULL,
    version INTEGER NOT NULL,
    applied_at TIMESTAMPTZ(6) NOT NULL,
    PRIMARY KEY (component, version)
);

CREATE TABLE IF NOT EXISTS "outbox_held" (
    id BIGINT GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    target TEXT COLLATE "C" NOT NULL,
    seq BIGINT,
    reason TEXT COLLATE "C" NOT NULL,
    due_at TIMESTAMPTZ(6) NOT NULL,
    attempts INTEGER NOT NULL,
    first_error TEXT,
    last_error TEXT,
    held_at TIMESTAMPTZ(6) NOT NULL,
    changed_at TIMESTAMPTZ(6) NOT NULL,
    message_id UUID NOT NULL,
    event_type TEXT NOT NULL,
    event_version INTEGER NOT NULL,
    subject TEXT NOT NULL,
    ordering_key TEXT COLLATE "C",
    headers TEXT NOT NULL,
    payload BYTEA NOT NULL,
    occurred_at TIMESTAMPTZ(6) NOT NULL
);

CREATE INDEX IF NOT EXISTS "outbox_held_due" ON "outbox_held" (target, reason, due_at);

CREATE INDEX IF NOT EXISTS "outbox_held_key" ON "outbox_held" (target, ordering_key, seq);

CREATE TABLE IF NOT EXISTS "outbox_lease" (
    target TEXT COLLATE "C" NOT NULL PRIMARY KEY,
    owner UUID,
    epoch BIGINT NOT NULL,
    leased_until TIMESTAMPTZ(6) NOT NULL,
    lease_ms BIGINT NOT NULL,
    holder TEXT COLLATE "C",
    taken_at TIMESTAMPTZ(6),
    per_minute BIGINT
);

CREATE TABLE IF NOT EXISTS "inbox" (
    message_id UUID NOT NULL,
    consumer TEXT COLLATE "C" NOT NULL,
    processed_at TIMESTAMPTZ(6) NOT NULL,
    fingerprint UUID,
    unfinished INTEGER,
    PRIMARY KEY (message_id, consumer)
);

CREATE INDEX IF NOT EXISTS "inbox_processed" ON "inbox" (processed_at);

CREATE TABLE IF NOT EXISTS "inbox_attempt" (
    message_id UUID NOT NULL,
    consumer TEXT COLLATE "C" NOT NULL,
    attempts INTEGER NOT NULL,
    open_starts INTEGER NOT NULL,
    lone_starts INTEGER NOT NULL,
    uncounted INTEGER NOT NULL,
    first_error TEXT,
    last_error TEXT,
    first_failed_at TIMESTAMPTZ(6),
    last_failed_at TIMESTAMPTZ(6),
    changed_at TIMESTAMPTZ(6) NOT NULL,
    last_start UUID,
    exclusive_until TIMESTAMPTZ(6),
    last_end UUID,
    waits INTEGER,
    waiting_since TIMESTAMPTZ(6),
    transaction_ended INTEGER,
    PRIMARY KEY (message_id, consumer)
);

CREATE INDEX IF NOT EXISTS "inbox_attempt_changed" ON "inbox_attempt" (changed_at);

INSERT INTO "outbox_migration" (component, version, applied_at) SELECT 'shared', 1, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE component = 'shared' AND version = 1);

CREATE TABLE IF NOT EXISTS "outbox" (
    seq BIGINT GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    message_id UUID NOT NULL,
    event_type TEXT NOT NULL,
    event_version INTEGER NOT NULL,
    subject TEXT NOT NULL,
    ordering_key TEXT COLLATE "C",
    headers TEXT NOT NULL,
    payload BYTEA NOT NULL,
    occurred_at TIMESTAMPTZ(6) NOT NULL,
    attempts INTEGER,
    first_error TEXT
) WITH (
    autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 10000, autovacuum_vacuum_cost_delay = 0,
    toast.autovacuum_vacuum_scale_factor = 0, toast.autovacuum_vacuum_threshold = 10000,
    toast.autovacuum_vacuum_cost_delay = 0
);

INSERT INTO "outbox_migration" (component, version, applied_at) SELECT 'outbox outbox', 1, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE component = 'outbox outbox' AND version = 1);

INSERT INTO "outbox_migration" (component, version, applied_at) SELECT 'outbox outbox', 2, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE component = 'outbox outbox' AND version = 2) AND NOT EXISTS (SELECT t.attempts FROM "outbox" AS t WHERE 1 = 0) AND NOT EXISTS (SELECT t.first_error FROM "outbox" AS t WHERE 1 = 0);

INSERT INTO "outbox_migration" (component, version, applied_at) SELECT 'shared', 3, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE component = 'shared' AND version = 3) AND NOT EXISTS (SELECT t.fingerprint FROM "inbox" AS t WHERE 1 = 0) AND NOT EXISTS (SELECT t.last_start FROM "inbox_attempt" AS t WHERE 1 = 0) AND NOT EXISTS (SELECT t.exclusive_until FROM "inbox_attempt" AS t WHERE 1 = 0) AND NOT EXISTS (SELECT t.last_end FROM "inbox_attempt" AS t WHERE 1 = 0);

UPDATE "outbox_held" SET seq = NULL WHERE reason = 'dead' AND NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE component = 'shared' AND version = 4);

INSERT INTO "outbox_migration" (component, version, applied_at) SELECT 'shared', 4, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE component = 'shared' AND version = 4);

CREATE TABLE IF NOT EXISTS "outbox_confirmed" (
    id BIGINT GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    target TEXT COLLATE "C" NOT NULL,
    stream TEXT COLLATE "C" NOT NULL,
    stream_seq BIGINT NOT NULL,
    confirmed_at TIMESTAMPTZ(6) NOT NULL,
    seq BIGINT NOT NULL,
    message_id UUID NOT NULL,
    event_type TEXT NOT NULL,
    event_version INTEGER NOT NULL,
    subject TEXT NOT NULL,
    ordering_key TEXT COLLATE "C",
    headers TEXT NOT NULL,
    payload BYTEA NOT NULL,
    occurred_at TIMESTAMPTZ(6) NOT NULL
);

CREATE INDEX IF NOT EXISTS "outbox_confirmed_stream" ON "outbox_confirmed" (target, stream, stream_seq);

INSERT INTO "outbox_migration" (component, version, applied_at) SELECT 'shared', 5, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE component = 'shared' AND version = 5);

CREATE TABLE IF NOT EXISTS "queue_consumer" (
    name TEXT COLLATE "C" NOT NULL PRIMARY KEY,
    subjects TEXT NOT NULL,
    stored BIGINT NOT NULL,
    delivered BIGINT NOT NULL
);

CREATE TABLE IF NOT EXISTS "queue_message" (
    consumer TEXT COLLATE "C" NOT NULL,
    seq BIGINT NOT NULL,
    message_id UUID,
    subject TEXT NOT NULL,
    headers TEXT NOT NULL,
    payload BYTEA NOT NULL,
    origin_seq BIGINT NOT NULL,
    stored_at BIGINT NOT NULL,
    replays INTEGER NOT NULL,
    origin_stream TEXT COLLATE "C",
    PRIMARY KEY (consumer, seq)
) WITH (
    autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 10000, autovacuum_vacuum_cost_delay = 0,
    toast.autovacuum_vacuum_scale_factor = 0, toast.autovacuum_vacuum_threshold = 10000,
    toast.autovacuum_vacuum_cost_delay = 0
);

CREATE TABLE IF NOT EXISTS "queue_claim" (
    consumer TEXT COLLATE "C" NOT NULL,
    seq BIGINT NOT NULL,
    deliveries BIGINT NOT NULL,
    due_at BIGINT NOT NULL,
    chain BIGINT,
    PRIMARY KEY (consumer, seq)
) WITH (
    autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 10000, autovacuum_vacuum_cost_delay = 0,
    toast.autovacuum_vacuum_scale_factor = 0, toast.autovacuum_vacuum_threshold = 10000,
    toast.autovacuum_vacuum_cost_delay = 0
);

CREATE INDEX IF NOT EXISTS "queue_claim_due" ON "queue_claim" (consumer, due_at);

CREATE TABLE IF NOT EXISTS "queue_dead" (
    number BIGINT NOT NULL PRIMARY KEY,
    consumer TEXT COLLATE "C" NOT NULL,
    message_id UUID,
    subject TEXT NOT NULL,
    headers TEXT NOT NULL,
    payload BYTEA NOT NULL,
    origin_seq BIGINT NOT NULL,
    stored_at BIGINT NOT NULL,
    replays INTEGER NOT NULL,
    reason TEXT COLLATE "C" NOT NULL,
    error TEXT NOT NULL,
    first_error TEXT NOT NULL,
    attempts BIGINT NOT NULL,
    deliveries BIGINT NOT NULL,
    first_failed_at BIGINT NOT NULL,
    dead_at BIGINT NOT NULL,
    origin_stream TEXT COLLATE "C",
    blocks BIGINT
);

CREATE INDEX IF NOT EXISTS "queue_dead_origin" ON "queue_dead" (consumer, origin_seq);

INSERT INTO "queue_consumer" (name, subjects, stored, delivered) SELECT '', '', 0, 0 WHERE NOT EXISTS (SELECT 1 FROM "queue_consumer" WHERE name = '');

INSERT INTO "queue_consumer" (name, subjects, stored, delivered) SELECT '/letters', '', 0, 0 WHERE NOT EXISTS (SELECT 1 FROM "queue_consumer" WHERE name = '/letters');

INSERT INTO "outbox_migration" (component, version, applied_at) SELECT 'shared', 6, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE component = 'shared' AND version = 6);

CREATE TABLE IF NOT EXISTS "inbox_version" (
    consumer TEXT COLLATE "C" NOT NULL,
    entity TEXT COLLATE "C" NOT NULL,
    version BIGINT NOT NULL,
    PRIMARY KEY (consumer, entity)
);

CREATE INDEX IF NOT EXISTS "queue_claim_chain" ON "queue_claim" (chain, seq) WHERE chain IS NOT NULL;

INSERT INTO "outbox_migration" (component, version, applied_at) SELECT 'shared', 7, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE component = 'shared' AND version = 7) AND NOT EXISTS (SELECT t.origin_stream FROM "queue_message" AS t WHERE 1 = 0) AND NOT EXISTS (SELECT t.origin_stream FROM "queue_dead" AS t WHERE 1 = 0) AND NOT EXISTS (SELECT t.blocks FROM "queue_dead" AS t WHERE 1 = 0) AND NOT EXISTS (SELECT t.chain FROM "queue_claim" AS t WHERE 1 = 0);

CREATE TABLE IF NOT EXISTS "outbox_journal" (
    id BIGINT GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    at TIMESTAMPTZ(6) NOT NULL,
    operator TEXT COLLATE "C" NOT NULL,
    action TEXT COLLATE "C" NOT NULL,
    subject TEXT COLLATE "C" NOT NULL,
    reason TEXT NOT NULL
);

CREATE INDEX IF NOT EXISTS "outbox_journal_subject" ON "outbox_journal" (action, subject, id);

INSERT INTO "outbox_migration" (component, version, applied_at) SELECT 'shared', 8, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE component = 'shared' AND version = 8);

CREATE TABLE IF NOT EXISTS "outbox_journal_letter" (
    entry BIGINT NOT NULL,
    letter TEXT COLLATE "C" NOT NULL,
    at TIMESTAMPTZ(6) NOT NULL,
    message_id UUID,
    attempt_id UUID,
    consumer TEXT COLLATE "C",
    payload BYTEA NOT NULL,
    PRIMARY KEY (entry, letter)
);

CREATE INDEX IF NOT EXISTS "outbox_journal_letter_message" ON "outbox_journal_letter" (message_id);

CREATE TABLE IF NOT EXISTS "outbox_replay" (
    target TEXT COLLATE "C" NOT NULL,
    consumer TEXT COLLATE "C" NOT NULL,
    cause TEXT COLLATE "C" NOT NULL,
    entry BIGINT NOT NULL,
    dead_until BIGINT,
    trial INTEGER NOT NULL,
    per_second INTEGER NOT NULL,
    found BIGINT NOT NULL,
    replayed BIGINT NOT NULL,
    after_outbox BIGINT NOT NULL,
    after_consumer BIGINT NOT NULL,
    ended TEXT,
    process UUID,
    claimed_until TIMESTAMPTZ(6) NOT NULL,
    changed_at TIMESTAMPTZ(6) NOT NULL,
    PRIMARY KEY (target, consumer, cause)
);

INSERT INTO "outbox_migration" (component, version, applied_at) SELECT 'shared', 9, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE component = 'shared' AND version = 9) AND NOT EXISTS (SELECT t.holder FROM "outbox_lease" AS t WHERE 1 = 0) AND NOT EXISTS (SELECT t.taken_at FROM "outbox_lease" AS t WHERE 1 = 0) AND NOT EXISTS (SELECT t.per_minute FROM "outbox_lease" AS t WHERE 1 = 0);

CREATE TABLE IF NOT EXISTS "inbox_tombstone" (
    consumer TEXT COLLATE "C" NOT NULL,
    fingerprint UUID NOT NULL,
    origin_stream TEXT COLLATE "C" NOT NULL,
    origin_seq BIGINT NOT NULL,
    stored_at BIGINT NOT NULL,
    dead_at TIMESTAMPTZ(6) NOT NULL,
    PRIMARY KEY (consumer, fingerprint)
);

INSERT INTO "outbox_migration" (component, version, applied_at) SELECT 'shared', 10, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE component = 'shared' AND version = 10) AND NOT EXISTS (SELECT t.unfinished FROM "inbox" AS t WHERE 1 = 0) AND NOT EXISTS (SELECT t.waits FROM "inbox_attempt" AS t WHERE 1 = 0) AND NOT EXISTS (SELECT t.waiting_since FROM "inbox_attempt" AS t WHERE 1 = 0) AND NOT EXISTS (SELECT t.transaction_ended FROM "inbox_attempt" AS t WHERE 1 = 0);
