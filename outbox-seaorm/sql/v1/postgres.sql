CREATE TABLE IF NOT EXISTS "outbox_migration" (
    table_name TEXT COLLATE "C" NOT NULL,
    version INTEGER NOT NULL,
    applied_at TIMESTAMPTZ(6) NOT NULL,
    PRIMARY KEY (table_name, version)
);

SELECT t.table_name, t.version, t.applied_at FROM "outbox_migration" AS t WHERE 1 = 0;

COMMENT ON TABLE "outbox_migration" IS 'outbox (messaging library): the version of each table.';

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_migration', 1, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_migration' AND version = 1);

CREATE TABLE IF NOT EXISTS "outbox_installation" (
    singleton INTEGER NOT NULL PRIMARY KEY,
    id UUID NOT NULL
);

SELECT t.singleton, t.id FROM "outbox_installation" AS t WHERE 1 = 0;

COMMENT ON TABLE "outbox_installation" IS 'outbox (messaging library): the id that tells brokers which database a consumer belongs to.';

INSERT INTO "outbox_installation" (singleton, id) SELECT 1, gen_random_uuid() WHERE NOT EXISTS (SELECT 1 FROM "outbox_installation" WHERE singleton = 1);

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_installation', 1, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_installation' AND version = 1);

CREATE TABLE IF NOT EXISTS "outbox_process" (
    id UUID NOT NULL PRIMARY KEY,
    service TEXT COLLATE "C" NOT NULL,
    description TEXT NOT NULL,
    status TEXT NOT NULL,
    pool_id UUID,
    max_connections BIGINT,
    started_at TIMESTAMPTZ(6) NOT NULL,
    heartbeat_at TIMESTAMPTZ(6) NOT NULL,
    stopped_at TIMESTAMPTZ(6),
    last_error TEXT
);

SELECT t.id, t.service, t.description, t.status, t.pool_id, t.max_connections, t.started_at, t.heartbeat_at, t.stopped_at, t.last_error FROM "outbox_process" AS t WHERE 1 = 0;

COMMENT ON TABLE "outbox_process" IS 'outbox (messaging library): running and recently stopped processes, with their heartbeats.';

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_process', 1, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_process' AND version = 1);

CREATE TABLE IF NOT EXISTS "outbox_event" (
    seq BIGINT GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    message_id UUID NOT NULL,
    event_type TEXT NOT NULL,
    event_version INTEGER NOT NULL,
    subject TEXT NOT NULL,
    ordering_key TEXT COLLATE "C",
    headers TEXT NOT NULL,
    payload BYTEA NOT NULL,
    occurred_at TIMESTAMPTZ(6) NOT NULL,
    service TEXT COLLATE "C",
    attempts INTEGER,
    first_error TEXT
) WITH (
    autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 10000, autovacuum_vacuum_cost_delay = 0,
    toast.autovacuum_vacuum_scale_factor = 0, toast.autovacuum_vacuum_threshold = 10000,
    toast.autovacuum_vacuum_cost_delay = 0
);

SELECT t.seq, t.message_id, t.event_type, t.event_version, t.subject, t.ordering_key, t.headers, t.payload, t.occurred_at, t.service, t.attempts, t.first_error FROM "outbox_event" AS t WHERE 1 = 0;

COMMENT ON TABLE "outbox_event" IS 'outbox (messaging library): committed events that are not published yet. Deleting a row loses its event.';

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_event', 1, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_event' AND version = 1);

CREATE TABLE IF NOT EXISTS "outbox_held" (
    id BIGINT GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    target TEXT COLLATE "C" NOT NULL,
    seq BIGINT,
    reason TEXT COLLATE "C" NOT NULL,
    blocks_key INTEGER NOT NULL,
    due_at TIMESTAMPTZ(6) NOT NULL,
    attempts INTEGER NOT NULL,
    first_error TEXT,
    last_error TEXT,
    held_at TIMESTAMPTZ(6) NOT NULL,
    changed_at TIMESTAMPTZ(6) NOT NULL,
    timer_name TEXT COLLATE "C",
    copies INTEGER NOT NULL DEFAULT 1,
    entry BIGINT,
    message_id UUID NOT NULL,
    event_type TEXT NOT NULL,
    event_version INTEGER NOT NULL,
    subject TEXT NOT NULL,
    ordering_key TEXT COLLATE "C",
    headers TEXT NOT NULL,
    payload BYTEA NOT NULL,
    occurred_at TIMESTAMPTZ(6) NOT NULL,
    service TEXT COLLATE "C"
);

SELECT t.id, t.target, t.seq, t.reason, t.blocks_key, t.due_at, t.attempts, t.first_error, t.last_error, t.held_at, t.changed_at, t.timer_name, t.copies, t.entry, t.message_id, t.event_type, t.event_version, t.subject, t.ordering_key, t.headers, t.payload, t.occurred_at, t.service FROM "outbox_held" AS t WHERE 1 = 0;

CREATE INDEX IF NOT EXISTS "outbox_held_due" ON "outbox_held" (target, reason, due_at);

CREATE INDEX IF NOT EXISTS "outbox_held_key" ON "outbox_held" (target, blocks_key, ordering_key, seq);

CREATE INDEX IF NOT EXISTS "outbox_held_dead" ON "outbox_held" (target, service, reason, id) WHERE reason = 'dead';

CREATE INDEX IF NOT EXISTS "outbox_held_message" ON "outbox_held" (message_id) WHERE reason = 'scheduled';

COMMENT ON TABLE "outbox_held" IS 'outbox (messaging library): scheduled, retrying, blocked, dead and discarded events. Deleting a row loses its event.';

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_held', 1, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_held' AND version = 1);

CREATE TABLE IF NOT EXISTS "outbox_timer" (
    id UUID NOT NULL PRIMARY KEY,
    held_id BIGINT NOT NULL
);

SELECT t.id, t.held_id FROM "outbox_timer" AS t WHERE 1 = 0;

COMMENT ON TABLE "outbox_timer" IS 'outbox (messaging library): the names of scheduled events.';

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_timer', 1, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_timer' AND version = 1);

CREATE TABLE IF NOT EXISTS "outbox_schedule" (
    service TEXT COLLATE "C" NOT NULL,
    name TEXT COLLATE "C" NOT NULL,
    definition UUID NOT NULL,
    period_at TIMESTAMPTZ(6) NOT NULL,
    state TEXT COLLATE "C" NOT NULL,
    PRIMARY KEY (service, name)
);

SELECT t.service, t.name, t.definition, t.period_at, t.state FROM "outbox_schedule" AS t WHERE 1 = 0;

COMMENT ON TABLE "outbox_schedule" IS 'outbox (messaging library): recurring events, each with its latest period.';

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_schedule', 1, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_schedule' AND version = 1);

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
    occurred_at TIMESTAMPTZ(6) NOT NULL,
    service TEXT COLLATE "C"
);

SELECT t.id, t.target, t.stream, t.stream_seq, t.confirmed_at, t.seq, t.message_id, t.event_type, t.event_version, t.subject, t.ordering_key, t.headers, t.payload, t.occurred_at, t.service FROM "outbox_confirmed" AS t WHERE 1 = 0;

CREATE INDEX IF NOT EXISTS "outbox_confirmed_stream" ON "outbox_confirmed" (target, stream, stream_seq);

COMMENT ON TABLE "outbox_confirmed" IS 'outbox (messaging library): published events, kept for some minutes in case the broker loses them.';

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_confirmed', 1, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_confirmed' AND version = 1);

CREATE TABLE IF NOT EXISTS "outbox_lease" (
    name TEXT COLLATE "C" NOT NULL PRIMARY KEY,
    owner UUID,
    leased_until TIMESTAMPTZ(6) NOT NULL,
    lease_ms BIGINT NOT NULL,
    holder TEXT COLLATE "C",
    taken_at TIMESTAMPTZ(6),
    per_minute BIGINT NOT NULL DEFAULT 0,
    first_seq BIGINT NOT NULL DEFAULT 0,
    times_caught_up BIGINT NOT NULL DEFAULT 0
);

SELECT t.name, t.owner, t.leased_until, t.lease_ms, t.holder, t.taken_at, t.per_minute, t.first_seq, t.times_caught_up FROM "outbox_lease" AS t WHERE 1 = 0;

COMMENT ON TABLE "outbox_lease" IS 'outbox (messaging library): which process publishes the events, and which one fills a queue.';

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_lease', 1, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_lease' AND version = 1);

CREATE TABLE IF NOT EXISTS "outbox_inbox" (
    message_id UUID NOT NULL,
    consumer TEXT COLLATE "C" NOT NULL,
    processed_at TIMESTAMPTZ(6) NOT NULL,
    fingerprint UUID NOT NULL,
    unfinished INTEGER NOT NULL DEFAULT 0,
    discarded INTEGER NOT NULL DEFAULT 0,
    PRIMARY KEY (message_id, consumer)
);

SELECT t.message_id, t.consumer, t.processed_at, t.fingerprint, t.unfinished, t.discarded FROM "outbox_inbox" AS t WHERE 1 = 0;

CREATE INDEX IF NOT EXISTS "outbox_inbox_processed" ON "outbox_inbox" (processed_at);

COMMENT ON TABLE "outbox_inbox" IS 'outbox (messaging library): handled messages. After a row is deleted, its message can be handled twice.';

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_inbox', 1, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_inbox' AND version = 1);

CREATE TABLE IF NOT EXISTS "outbox_attempt" (
    message_id UUID NOT NULL,
    consumer TEXT COLLATE "C" NOT NULL,
    attempts INTEGER NOT NULL,
    open_starts INTEGER NOT NULL,
    isolated_starts INTEGER NOT NULL,
    uncounted INTEGER NOT NULL,
    waits INTEGER,
    transaction_ended INTEGER,
    first_error TEXT,
    last_error TEXT,
    last_start UUID,
    last_end UUID,
    exclusive_until TIMESTAMPTZ(6),
    waiting_since TIMESTAMPTZ(6),
    first_failed_at TIMESTAMPTZ(6),
    last_failed_at TIMESTAMPTZ(6),
    changed_at TIMESTAMPTZ(6) NOT NULL,
    event_id UUID,
    event_type TEXT,
    ordering_key TEXT,
    next_attempt_at TIMESTAMPTZ(6),
    receipt TEXT,
    request TEXT COLLATE "C",
    PRIMARY KEY (message_id, consumer)
);

SELECT t.message_id, t.consumer, t.attempts, t.open_starts, t.isolated_starts, t.uncounted, t.waits, t.transaction_ended, t.first_error, t.last_error, t.last_start, t.last_end, t.exclusive_until, t.waiting_since, t.first_failed_at, t.last_failed_at, t.changed_at, t.event_id, t.event_type, t.ordering_key, t.next_attempt_at, t.receipt, t.request FROM "outbox_attempt" AS t WHERE 1 = 0;

CREATE INDEX IF NOT EXISTS "outbox_attempt_changed" ON "outbox_attempt" (changed_at);

COMMENT ON TABLE "outbox_attempt" IS 'outbox (messaging library): failed and unfinished attempts to handle a message.';

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_attempt', 1, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_attempt' AND version = 1);

CREATE TABLE IF NOT EXISTS "outbox_entity_version" (
    consumer TEXT COLLATE "C" NOT NULL,
    entity TEXT COLLATE "C" NOT NULL,
    version BIGINT NOT NULL,
    PRIMARY KEY (consumer, entity)
);

SELECT t.consumer, t.entity, t.version FROM "outbox_entity_version" AS t WHERE 1 = 0;

COMMENT ON TABLE "outbox_entity_version" IS 'outbox (messaging library): the last version of each entity that a consumer has applied.';

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_entity_version', 1, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_entity_version' AND version = 1);

CREATE TABLE IF NOT EXISTS "outbox_stream" (
    singleton INTEGER NOT NULL PRIMARY KEY,
    last_seq BIGINT NOT NULL,
    pruned_seq BIGINT NOT NULL
);

SELECT t.singleton, t.last_seq, t.pruned_seq FROM "outbox_stream" AS t WHERE 1 = 0;

COMMENT ON TABLE "outbox_stream" IS 'outbox (messaging library): the message counter of the broker in the database.';

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_stream', 1, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_stream' AND version = 1);

CREATE TABLE IF NOT EXISTS "outbox_stream_message" (
    seq BIGINT NOT NULL PRIMARY KEY,
    message_id UUID,
    subject TEXT NOT NULL,
    headers TEXT NOT NULL,
    payload BYTEA NOT NULL,
    stored_at TIMESTAMPTZ(6) NOT NULL
) WITH (
    autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 10000, autovacuum_vacuum_cost_delay = 0,
    toast.autovacuum_vacuum_scale_factor = 0, toast.autovacuum_vacuum_threshold = 10000,
    toast.autovacuum_vacuum_cost_delay = 0
);

SELECT t.seq, t.message_id, t.subject, t.headers, t.payload, t.stored_at FROM "outbox_stream_message" AS t WHERE 1 = 0;

COMMENT ON TABLE "outbox_stream_message" IS 'outbox (messaging library): recent messages, for consumers that are added later or run on every instance.';

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_stream_message', 1, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_stream_message' AND version = 1);

CREATE TABLE IF NOT EXISTS "outbox_queue" (
    name TEXT COLLATE "C" NOT NULL PRIMARY KEY,
    service TEXT COLLATE "C",
    consumer TEXT COLLATE "C" NOT NULL,
    subjects TEXT NOT NULL,
    copied_seqs TEXT,
    state TEXT COLLATE "C" NOT NULL,
    last_seq BIGINT NOT NULL,
    delivered_seq BIGINT NOT NULL,
    low_seq BIGINT NOT NULL,
    low_due_at TIMESTAMPTZ(6) NOT NULL
);

SELECT t.name, t.service, t.consumer, t.subjects, t.copied_seqs, t.state, t.last_seq, t.delivered_seq, t.low_seq, t.low_due_at FROM "outbox_queue" AS t WHERE 1 = 0;

COMMENT ON TABLE "outbox_queue" IS 'outbox (messaging library): the subjects and the position of each queue.';

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_queue', 1, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_queue' AND version = 1);

CREATE TABLE IF NOT EXISTS "outbox_queue_message" (
    queue TEXT COLLATE "C" NOT NULL,
    seq BIGINT NOT NULL,
    message_id UUID,
    subject TEXT NOT NULL,
    headers TEXT NOT NULL,
    payload BYTEA NOT NULL,
    stored_at TIMESTAMPTZ(6) NOT NULL,
    origin_stream TEXT COLLATE "C" NOT NULL,
    origin_seq BIGINT NOT NULL,
    PRIMARY KEY (queue, seq)
) WITH (
    autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 10000, autovacuum_vacuum_cost_delay = 0,
    toast.autovacuum_vacuum_scale_factor = 0, toast.autovacuum_vacuum_threshold = 10000,
    toast.autovacuum_vacuum_cost_delay = 0
);

SELECT t.queue, t.seq, t.message_id, t.subject, t.headers, t.payload, t.stored_at, t.origin_stream, t.origin_seq FROM "outbox_queue_message" AS t WHERE 1 = 0;

COMMENT ON TABLE "outbox_queue_message" IS 'outbox (messaging library): messages that a consumer has not acknowledged. Deleting a row loses its message.';

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_queue_message', 1, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_queue_message' AND version = 1);

CREATE TABLE IF NOT EXISTS "outbox_queue_claim" (
    queue TEXT COLLATE "C" NOT NULL,
    seq BIGINT NOT NULL,
    state TEXT COLLATE "C" NOT NULL,
    deliveries BIGINT NOT NULL,
    due_at TIMESTAMPTZ(6),
    chain BIGINT,
    PRIMARY KEY (queue, seq)
) WITH (
    autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 10000, autovacuum_vacuum_cost_delay = 0,
    toast.autovacuum_vacuum_scale_factor = 0, toast.autovacuum_vacuum_threshold = 10000,
    toast.autovacuum_vacuum_cost_delay = 0
);

SELECT t.queue, t.seq, t.state, t.deliveries, t.due_at, t.chain FROM "outbox_queue_claim" AS t WHERE 1 = 0;

CREATE INDEX IF NOT EXISTS "outbox_queue_claim_due" ON "outbox_queue_claim" ((queue || ' ' || state), due_at);

CREATE INDEX IF NOT EXISTS "outbox_queue_claim_chain" ON "outbox_queue_claim" (chain, seq) WHERE chain IS NOT NULL;

COMMENT ON TABLE "outbox_queue_claim" IS 'outbox (messaging library): messages that a consumer has read, and when they are redelivered.';

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_queue_claim', 1, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_queue_claim' AND version = 1);

CREATE TABLE IF NOT EXISTS "outbox_dead_letter" (
    number BIGINT GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    service TEXT COLLATE "C",
    consumer TEXT COLLATE "C" NOT NULL,
    fingerprint UUID NOT NULL,
    state TEXT COLLATE "C" NOT NULL,
    message_id UUID,
    subject TEXT NOT NULL,
    headers TEXT NOT NULL,
    payload BYTEA NOT NULL,
    stored_at TIMESTAMPTZ(6) NOT NULL,
    origin_stream TEXT COLLATE "C" NOT NULL,
    origin_seq BIGINT NOT NULL,
    reason TEXT COLLATE "C" NOT NULL,
    error TEXT NOT NULL,
    first_error TEXT,
    attempts BIGINT NOT NULL,
    deliveries BIGINT NOT NULL,
    first_failed_at TIMESTAMPTZ(6),
    dead_at TIMESTAMPTZ(6) NOT NULL,
    chain BIGINT,
    blocking_seq BIGINT,
    replays INTEGER NOT NULL,
    replay_at TIMESTAMPTZ(6),
    replay_deliveries BIGINT NOT NULL DEFAULT 0,
    paced_by BIGINT,
    entry BIGINT,
    discarded_at TIMESTAMPTZ(6),
    has_copy INTEGER NOT NULL DEFAULT 0,
    copy_outdated_at TIMESTAMPTZ(6),
    UNIQUE (consumer, fingerprint)
);

SELECT t.number, t.service, t.consumer, t.fingerprint, t.state, t.message_id, t.subject, t.headers, t.payload, t.stored_at, t.origin_stream, t.origin_seq, t.reason, t.error, t.first_error, t.attempts, t.deliveries, t.first_failed_at, t.dead_at, t.chain, t.blocking_seq, t.replays, t.replay_at, t.replay_deliveries, t.paced_by, t.entry, t.discarded_at, t.has_copy, t.copy_outdated_at FROM "outbox_dead_letter" AS t WHERE 1 = 0;

CREATE INDEX IF NOT EXISTS "outbox_dead_letter_service" ON "outbox_dead_letter" (service, state, number);

CREATE INDEX IF NOT EXISTS "outbox_dead_letter_consumer" ON "outbox_dead_letter" (consumer, state, number);

CREATE INDEX IF NOT EXISTS "outbox_dead_letter_chain" ON "outbox_dead_letter" (chain, state, stored_at) WHERE chain IS NOT NULL;

CREATE INDEX IF NOT EXISTS "outbox_dead_letter_replay" ON "outbox_dead_letter" (paced_by, consumer, replay_at) WHERE paced_by IS NOT NULL;

CREATE INDEX IF NOT EXISTS "outbox_dead_letter_copy" ON "outbox_dead_letter" (service, copy_outdated_at) WHERE copy_outdated_at IS NOT NULL;

COMMENT ON TABLE "outbox_dead_letter" IS 'outbox (messaging library): messages that could not be handled: dead, replaying and discarded ones.';

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_dead_letter', 1, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_dead_letter' AND version = 1);

CREATE TABLE IF NOT EXISTS "outbox_audit_log" (
    id BIGINT GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    request UUID NOT NULL UNIQUE,
    service TEXT COLLATE "C",
    at TIMESTAMPTZ(6) NOT NULL,
    operator TEXT COLLATE "C" NOT NULL,
    action TEXT COLLATE "C" NOT NULL,
    subject TEXT COLLATE "C" NOT NULL,
    reason TEXT NOT NULL,
    state TEXT COLLATE "C" NOT NULL,
    result TEXT NOT NULL,
    per_second BIGINT,
    planned BIGINT,
    scheduled BIGINT,
    release_at TIMESTAMPTZ(6)
);

SELECT t.id, t.request, t.service, t.at, t.operator, t.action, t.subject, t.reason, t.state, t.result, t.per_second, t.planned, t.scheduled, t.release_at FROM "outbox_audit_log" AS t WHERE 1 = 0;

CREATE INDEX IF NOT EXISTS "outbox_audit_log_at" ON "outbox_audit_log" (at);

COMMENT ON TABLE "outbox_audit_log" IS 'outbox (messaging library): the actions of operators.';

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_audit_log', 1, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_audit_log' AND version = 1);

CREATE TABLE IF NOT EXISTS "outbox_audit_message" (
    entry BIGINT NOT NULL,
    ordinal BIGINT NOT NULL,
    reference TEXT COLLATE "C" NOT NULL,
    at TIMESTAMPTZ(6) NOT NULL,
    message_id UUID,
    attempt_id UUID,
    consumer TEXT COLLATE "C",
    state TEXT COLLATE "C" NOT NULL,
    PRIMARY KEY (entry, ordinal)
);

SELECT t.entry, t.ordinal, t.reference, t.at, t.message_id, t.attempt_id, t.consumer, t.state FROM "outbox_audit_message" AS t WHERE 1 = 0;

CREATE INDEX IF NOT EXISTS "outbox_audit_message_message" ON "outbox_audit_message" (message_id);

CREATE INDEX IF NOT EXISTS "outbox_audit_message_reference" ON "outbox_audit_message" (reference);

COMMENT ON TABLE "outbox_audit_message" IS 'outbox (messaging library): the messages of each action.';

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_audit_message', 1, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_audit_message' AND version = 1);

CREATE TABLE IF NOT EXISTS "outbox_pause" (
    component TEXT COLLATE "C" NOT NULL PRIMARY KEY,
    service TEXT COLLATE "C",
    entry BIGINT NOT NULL
);

SELECT t.component, t.service, t.entry FROM "outbox_pause" AS t WHERE 1 = 0;

COMMENT ON TABLE "outbox_pause" IS 'outbox (messaging library): paused consumers and relays.';

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_pause', 1, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_pause' AND version = 1);

CREATE TABLE IF NOT EXISTS "outbox_loss" (
    consumer TEXT COLLATE "C" NOT NULL PRIMARY KEY,
    checkpoint TEXT NOT NULL,
    reason TEXT,
    lost BIGINT NOT NULL,
    lost_at TIMESTAMPTZ(6)
);

SELECT t.consumer, t.checkpoint, t.reason, t.lost, t.lost_at FROM "outbox_loss" AS t WHERE 1 = 0;

COMMENT ON TABLE "outbox_loss" IS 'outbox (messaging library): messages that the broker has deleted before a consumer handled them.';

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_loss', 1, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_loss' AND version = 1);
