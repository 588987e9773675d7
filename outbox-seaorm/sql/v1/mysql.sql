CREATE TABLE IF NOT EXISTS `outbox_migration` (
    table_name VARCHAR(64) NOT NULL,
    version INT NOT NULL,
    applied_at DATETIME(6) NOT NULL,
    PRIMARY KEY (table_name, version)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin
COMMENT = 'outbox (messaging library): the version of each table.';

SELECT t.table_name, t.version, t.applied_at FROM `outbox_migration` AS t WHERE 1 = 0;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_migration', 1, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_migration' AND version = 1);

CREATE TABLE IF NOT EXISTS `outbox_installation` (
    singleton INT NOT NULL PRIMARY KEY,
    id BINARY(16) NOT NULL
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin
COMMENT = 'outbox (messaging library): the id that tells brokers which database a consumer belongs to.';

SELECT t.singleton, t.id FROM `outbox_installation` AS t WHERE 1 = 0;

INSERT INTO `outbox_installation` (singleton, id) SELECT 1, UNHEX(REPLACE(UUID(), '-', '')) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_installation` WHERE singleton = 1);

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_installation', 1, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_installation' AND version = 1);

CREATE TABLE IF NOT EXISTS `outbox_process` (
    id BINARY(16) NOT NULL PRIMARY KEY,
    service VARCHAR(64) NOT NULL,
    description MEDIUMTEXT NOT NULL,
    status MEDIUMTEXT NOT NULL,
    pool_id BINARY(16),
    max_connections BIGINT,
    started_at DATETIME(6) NOT NULL,
    heartbeat_at DATETIME(6) NOT NULL,
    stopped_at DATETIME(6),
    last_error TEXT
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin
COMMENT = 'outbox (messaging library): running and recently stopped processes, with their heartbeats.';

SELECT t.id, t.service, t.description, t.status, t.pool_id, t.max_connections, t.started_at, t.heartbeat_at, t.stopped_at, t.last_error FROM `outbox_process` AS t WHERE 1 = 0;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_process', 1, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_process' AND version = 1);

CREATE TABLE IF NOT EXISTS `outbox_event` (
    seq BIGINT NOT NULL AUTO_INCREMENT PRIMARY KEY,
    message_id BINARY(16) NOT NULL,
    event_type VARCHAR(255) NOT NULL,
    event_version INT NOT NULL,
    subject VARCHAR(1024) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
    ordering_key VARBINARY(255),
    headers MEDIUMTEXT NOT NULL,
    payload LONGBLOB NOT NULL,
    payload_size INT UNSIGNED GENERATED ALWAYS AS (OCTET_LENGTH(payload)) STORED,
    occurred_at DATETIME(6) NOT NULL,
    service VARCHAR(64),
    attempts INT,
    first_error TEXT
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin
COMMENT = 'outbox (messaging library): committed events that are not published yet. Deleting a row loses its event.';

SELECT t.seq, t.message_id, t.event_type, t.event_version, t.subject, t.ordering_key, t.headers, t.payload, t.payload_size, t.occurred_at, t.service, t.attempts, t.first_error FROM `outbox_event` AS t WHERE 1 = 0;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_event', 1, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_event' AND version = 1);

CREATE TABLE IF NOT EXISTS `outbox_held` (
    id BIGINT NOT NULL AUTO_INCREMENT PRIMARY KEY,
    target VARCHAR(64) NOT NULL,
    seq BIGINT,
    reason VARCHAR(32) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
    blocks_key INT NOT NULL,
    due_at DATETIME(6) NOT NULL,
    attempts INT NOT NULL,
    first_error TEXT,
    last_error TEXT,
    held_at DATETIME(6) NOT NULL,
    changed_at DATETIME(6) NOT NULL,
    timer_name VARBINARY(255),
    copies INT NOT NULL DEFAULT 1,
    entry BIGINT,
    message_id BINARY(16) NOT NULL,
    event_type VARCHAR(255) NOT NULL,
    event_version INT NOT NULL,
    subject VARCHAR(1024) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
    ordering_key VARBINARY(255),
    headers MEDIUMTEXT NOT NULL,
    payload LONGBLOB NOT NULL,
    payload_size INT UNSIGNED GENERATED ALWAYS AS (OCTET_LENGTH(payload)) STORED,
    occurred_at DATETIME(6) NOT NULL,
    service VARCHAR(64),
    KEY `outbox_held_due` (target, reason, due_at),
    KEY `outbox_held_key` (target, blocks_key, ordering_key, seq),
    KEY `outbox_held_dead` (target, service, reason, id),
    KEY `outbox_held_message` (message_id)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin
COMMENT = 'outbox (messaging library): scheduled, retrying, blocked, dead and discarded events. Deleting a row loses its event.';

SELECT t.id, t.target, t.seq, t.reason, t.blocks_key, t.due_at, t.attempts, t.first_error, t.last_error, t.held_at, t.changed_at, t.timer_name, t.copies, t.entry, t.message_id, t.event_type, t.event_version, t.subject, t.ordering_key, t.headers, t.payload, t.payload_size, t.occurred_at, t.service FROM `outbox_held` AS t WHERE 1 = 0;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_held', 1, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_held' AND version = 1);

CREATE TABLE IF NOT EXISTS `outbox_timer` (
    id BINARY(16) NOT NULL PRIMARY KEY,
    held_id BIGINT NOT NULL
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin
COMMENT = 'outbox (messaging library): the names of scheduled events.';

SELECT t.id, t.held_id FROM `outbox_timer` AS t WHERE 1 = 0;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_timer', 1, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_timer' AND version = 1);

CREATE TABLE IF NOT EXISTS `outbox_schedule` (
    service VARCHAR(64) NOT NULL,
    name VARCHAR(64) NOT NULL,
    definition BINARY(16) NOT NULL,
    period_at DATETIME(6) NOT NULL,
    state VARCHAR(32) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
    PRIMARY KEY (service, name)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin
COMMENT = 'outbox (messaging library): recurring events, each with its latest period.';

SELECT t.service, t.name, t.definition, t.period_at, t.state FROM `outbox_schedule` AS t WHERE 1 = 0;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_schedule', 1, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_schedule' AND version = 1);

CREATE TABLE IF NOT EXISTS `outbox_confirmed` (
    id BIGINT NOT NULL AUTO_INCREMENT PRIMARY KEY,
    target VARCHAR(64) NOT NULL,
    stream VARCHAR(255) NOT NULL,
    stream_seq BIGINT NOT NULL,
    confirmed_at DATETIME(6) NOT NULL,
    seq BIGINT NOT NULL,
    message_id BINARY(16) NOT NULL,
    event_type VARCHAR(255) NOT NULL,
    event_version INT NOT NULL,
    subject VARCHAR(1024) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
    ordering_key VARBINARY(255),
    headers MEDIUMTEXT NOT NULL,
    payload LONGBLOB NOT NULL,
    payload_size INT UNSIGNED GENERATED ALWAYS AS (OCTET_LENGTH(payload)) STORED,
    occurred_at DATETIME(6) NOT NULL,
    service VARCHAR(64),
    KEY `outbox_confirmed_stream` (target, stream, stream_seq)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin
COMMENT = 'outbox (messaging library): published events, kept for some minutes in case the broker loses them.';

SELECT t.id, t.target, t.stream, t.stream_seq, t.confirmed_at, t.seq, t.message_id, t.event_type, t.event_version, t.subject, t.ordering_key, t.headers, t.payload, t.payload_size, t.occurred_at, t.service FROM `outbox_confirmed` AS t WHERE 1 = 0;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_confirmed', 1, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_confirmed' AND version = 1);

CREATE TABLE IF NOT EXISTS `outbox_lease` (
    name VARCHAR(255) NOT NULL PRIMARY KEY,
    owner BINARY(16),
    leased_until DATETIME(6) NOT NULL,
    lease_ms BIGINT NOT NULL,
    holder VARCHAR(255),
    taken_at DATETIME(6),
    per_minute BIGINT NOT NULL DEFAULT 0,
    first_seq BIGINT NOT NULL DEFAULT 0,
    times_caught_up BIGINT NOT NULL DEFAULT 0
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin
COMMENT = 'outbox (messaging library): which process publishes the events, and which one fills a queue.';

SELECT t.name, t.owner, t.leased_until, t.lease_ms, t.holder, t.taken_at, t.per_minute, t.first_seq, t.times_caught_up FROM `outbox_lease` AS t WHERE 1 = 0;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_lease', 1, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_lease' AND version = 1);

CREATE TABLE IF NOT EXISTS `outbox_inbox` (
    message_id BINARY(16) NOT NULL,
    consumer VARCHAR(255) NOT NULL,
    processed_at DATETIME(6) NOT NULL,
    fingerprint BINARY(16) NOT NULL,
    unfinished INT NOT NULL DEFAULT 0,
    discarded INT NOT NULL DEFAULT 0,
    PRIMARY KEY (message_id, consumer),
    KEY `outbox_inbox_processed` (processed_at)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin
COMMENT = 'outbox (messaging library): handled messages. After a row is deleted, its message can be handled twice.';

SELECT t.message_id, t.consumer, t.processed_at, t.fingerprint, t.unfinished, t.discarded FROM `outbox_inbox` AS t WHERE 1 = 0;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_inbox', 1, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_inbox' AND version = 1);

CREATE TABLE IF NOT EXISTS `outbox_attempt` (
    message_id BINARY(16) NOT NULL,
    consumer VARCHAR(255) NOT NULL,
    attempts INT NOT NULL,
    open_starts INT NOT NULL,
    isolated_starts INT NOT NULL,
    uncounted INT NOT NULL,
    waits INT,
    transaction_ended INT,
    first_error TEXT,
    last_error TEXT,
    last_start BINARY(16),
    last_end BINARY(16),
    exclusive_until DATETIME(6),
    waiting_since DATETIME(6),
    first_failed_at DATETIME(6),
    last_failed_at DATETIME(6),
    changed_at DATETIME(6) NOT NULL,
    event_id BINARY(16),
    event_type TEXT,
    ordering_key TEXT,
    next_attempt_at DATETIME(6),
    receipt TEXT,
    request VARCHAR(32) CHARACTER SET ascii COLLATE ascii_bin,
    PRIMARY KEY (message_id, consumer),
    KEY `outbox_attempt_changed` (changed_at)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin
COMMENT = 'outbox (messaging library): failed and unfinished attempts to handle a message.';

SELECT t.message_id, t.consumer, t.attempts, t.open_starts, t.isolated_starts, t.uncounted, t.waits, t.transaction_ended, t.first_error, t.last_error, t.last_start, t.last_end, t.exclusive_until, t.waiting_since, t.first_failed_at, t.last_failed_at, t.changed_at, t.event_id, t.event_type, t.ordering_key, t.next_attempt_at, t.receipt, t.request FROM `outbox_attempt` AS t WHERE 1 = 0;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_attempt', 1, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_attempt' AND version = 1);

CREATE TABLE IF NOT EXISTS `outbox_entity_version` (
    consumer VARCHAR(255) NOT NULL,
    entity VARBINARY(255) NOT NULL,
    version BIGINT NOT NULL,
    PRIMARY KEY (consumer, entity)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin
COMMENT = 'outbox (messaging library): the last version of each entity that a consumer has applied.';

SELECT t.consumer, t.entity, t.version FROM `outbox_entity_version` AS t WHERE 1 = 0;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_entity_version', 1, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_entity_version' AND version = 1);

CREATE TABLE IF NOT EXISTS `outbox_stream` (
    singleton INT NOT NULL PRIMARY KEY,
    last_seq BIGINT NOT NULL,
    pruned_seq BIGINT NOT NULL
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin
COMMENT = 'outbox (messaging library): the message counter of the broker in the database.';

SELECT t.singleton, t.last_seq, t.pruned_seq FROM `outbox_stream` AS t WHERE 1 = 0;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_stream', 1, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_stream' AND version = 1);

CREATE TABLE IF NOT EXISTS `outbox_stream_message` (
    seq BIGINT NOT NULL PRIMARY KEY,
    message_id BINARY(16),
    subject MEDIUMTEXT NOT NULL,
    headers MEDIUMTEXT NOT NULL,
    payload LONGBLOB NOT NULL,
    payload_size INT UNSIGNED GENERATED ALWAYS AS (OCTET_LENGTH(payload)) STORED,
    stored_at DATETIME(6) NOT NULL
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin
COMMENT = 'outbox (messaging library): recent messages, for consumers that are added later or run on every instance.';

SELECT t.seq, t.message_id, t.subject, t.headers, t.payload, t.payload_size, t.stored_at FROM `outbox_stream_message` AS t WHERE 1 = 0;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_stream_message', 1, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_stream_message' AND version = 1);

CREATE TABLE IF NOT EXISTS `outbox_queue` (
    name VARCHAR(255) NOT NULL PRIMARY KEY,
    service VARCHAR(64),
    consumer VARCHAR(255) NOT NULL,
    subjects TEXT NOT NULL,
    copied_seqs TEXT,
    state VARCHAR(32) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
    last_seq BIGINT NOT NULL,
    delivered_seq BIGINT NOT NULL,
    low_seq BIGINT NOT NULL,
    low_due_at DATETIME(6) NOT NULL
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin
COMMENT = 'outbox (messaging library): the subjects and the position of each queue.';

SELECT t.name, t.service, t.consumer, t.subjects, t.copied_seqs, t.state, t.last_seq, t.delivered_seq, t.low_seq, t.low_due_at FROM `outbox_queue` AS t WHERE 1 = 0;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_queue', 1, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_queue' AND version = 1);

CREATE TABLE IF NOT EXISTS `outbox_queue_message` (
    queue VARCHAR(255) NOT NULL,
    seq BIGINT NOT NULL,
    message_id BINARY(16),
    subject MEDIUMTEXT NOT NULL,
    headers MEDIUMTEXT NOT NULL,
    payload LONGBLOB NOT NULL,
    payload_size INT UNSIGNED GENERATED ALWAYS AS (OCTET_LENGTH(payload)) STORED,
    stored_at DATETIME(6) NOT NULL,
    origin_stream VARCHAR(255) NOT NULL,
    origin_seq BIGINT NOT NULL,
    PRIMARY KEY (queue, seq)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin
COMMENT = 'outbox (messaging library): messages that a consumer has not acknowledged. Deleting a row loses its message.';

SELECT t.queue, t.seq, t.message_id, t.subject, t.headers, t.payload, t.payload_size, t.stored_at, t.origin_stream, t.origin_seq FROM `outbox_queue_message` AS t WHERE 1 = 0;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_queue_message', 1, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_queue_message' AND version = 1);

CREATE TABLE IF NOT EXISTS `outbox_queue_claim` (
    queue VARCHAR(255) NOT NULL,
    seq BIGINT NOT NULL,
    state VARCHAR(32) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
    deliveries BIGINT NOT NULL,
    due_at DATETIME(6),
    chain BIGINT,
    PRIMARY KEY (queue, seq),
    KEY `outbox_queue_claim_due` (queue, state, due_at),
    KEY `outbox_queue_claim_chain` (chain, seq)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin
COMMENT = 'outbox (messaging library): messages that a consumer has read, and when they are redelivered.';

SELECT t.queue, t.seq, t.state, t.deliveries, t.due_at, t.chain FROM `outbox_queue_claim` AS t WHERE 1 = 0;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_queue_claim', 1, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_queue_claim' AND version = 1);

CREATE TABLE IF NOT EXISTS `outbox_dead_letter` (
    number BIGINT NOT NULL AUTO_INCREMENT PRIMARY KEY,
    service VARCHAR(64),
    consumer VARCHAR(255) NOT NULL,
    fingerprint BINARY(16) NOT NULL,
    state VARCHAR(32) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
    message_id BINARY(16),
    subject MEDIUMTEXT NOT NULL,
    headers MEDIUMTEXT NOT NULL,
    payload LONGBLOB NOT NULL,
    payload_size INT UNSIGNED GENERATED ALWAYS AS (OCTET_LENGTH(payload)) STORED,
    stored_at DATETIME(6) NOT NULL,
    origin_stream VARCHAR(255) NOT NULL,
    origin_seq BIGINT NOT NULL,
    reason VARCHAR(32) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
    error TEXT NOT NULL,
    first_error TEXT,
    attempts BIGINT NOT NULL,
    deliveries BIGINT NOT NULL,
    first_failed_at DATETIME(6),
    dead_at DATETIME(6) NOT NULL,
    chain BIGINT,
    blocking_seq BIGINT,
    replays INT NOT NULL,
    replay_at DATETIME(6),
    replay_deliveries BIGINT NOT NULL DEFAULT 0,
    paced_by BIGINT,
    entry BIGINT,
    discarded_at DATETIME(6),
    has_copy INT NOT NULL DEFAULT 0,
    copy_outdated_at DATETIME(6),
    UNIQUE (consumer, fingerprint),
    KEY `outbox_dead_letter_service` (service, state, number),
    KEY `outbox_dead_letter_consumer` (consumer, state, number),
    KEY `outbox_dead_letter_chain` (chain, state, stored_at),
    KEY `outbox_dead_letter_replay` (paced_by, consumer, replay_at),
    KEY `outbox_dead_letter_copy` (service, copy_outdated_at)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin
COMMENT = 'outbox (messaging library): messages that could not be handled: dead, replaying and discarded ones.';

SELECT t.number, t.service, t.consumer, t.fingerprint, t.state, t.message_id, t.subject, t.headers, t.payload, t.payload_size, t.stored_at, t.origin_stream, t.origin_seq, t.reason, t.error, t.first_error, t.attempts, t.deliveries, t.first_failed_at, t.dead_at, t.chain, t.blocking_seq, t.replays, t.replay_at, t.replay_deliveries, t.paced_by, t.entry, t.discarded_at, t.has_copy, t.copy_outdated_at FROM `outbox_dead_letter` AS t WHERE 1 = 0;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_dead_letter', 1, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_dead_letter' AND version = 1);

CREATE TABLE IF NOT EXISTS `outbox_audit_log` (
    id BIGINT NOT NULL AUTO_INCREMENT PRIMARY KEY,
    request BINARY(16) NOT NULL UNIQUE,
    service VARCHAR(64),
    at DATETIME(6) NOT NULL,
    operator VARCHAR(255) NOT NULL,
    action VARCHAR(64) NOT NULL,
    subject VARCHAR(255) NOT NULL,
    reason TEXT NOT NULL,
    state VARCHAR(32) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
    result TEXT NOT NULL,
    per_second BIGINT,
    planned BIGINT,
    scheduled BIGINT,
    release_at DATETIME(6),
    KEY `outbox_audit_log_at` (at)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin
COMMENT = 'outbox (messaging library): the actions of operators.';

SELECT t.id, t.request, t.service, t.at, t.operator, t.action, t.subject, t.reason, t.state, t.result, t.per_second, t.planned, t.scheduled, t.release_at FROM `outbox_audit_log` AS t WHERE 1 = 0;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_audit_log', 1, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_audit_log' AND version = 1);

CREATE TABLE IF NOT EXISTS `outbox_audit_message` (
    entry BIGINT NOT NULL,
    ordinal BIGINT NOT NULL,
    reference VARCHAR(255) NOT NULL,
    at DATETIME(6) NOT NULL,
    message_id BINARY(16),
    attempt_id BINARY(16),
    consumer VARCHAR(255),
    state VARCHAR(32) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
    PRIMARY KEY (entry, ordinal),
    KEY `outbox_audit_message_message` (message_id),
    KEY `outbox_audit_message_reference` (reference)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin
COMMENT = 'outbox (messaging library): the messages of each action.';

SELECT t.entry, t.ordinal, t.reference, t.at, t.message_id, t.attempt_id, t.consumer, t.state FROM `outbox_audit_message` AS t WHERE 1 = 0;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_audit_message', 1, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_audit_message' AND version = 1);

CREATE TABLE IF NOT EXISTS `outbox_pause` (
    component VARCHAR(255) NOT NULL PRIMARY KEY,
    service VARCHAR(64),
    entry BIGINT NOT NULL
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin
COMMENT = 'outbox (messaging library): paused consumers and relays.';

SELECT t.component, t.service, t.entry FROM `outbox_pause` AS t WHERE 1 = 0;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_pause', 1, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_pause' AND version = 1);

CREATE TABLE IF NOT EXISTS `outbox_loss` (
    consumer VARCHAR(255) NOT NULL PRIMARY KEY,
    checkpoint MEDIUMTEXT NOT NULL,
    reason TEXT,
    lost BIGINT NOT NULL,
    lost_at DATETIME(6)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin
COMMENT = 'outbox (messaging library): messages that the broker has deleted before a consumer handled them.';

SELECT t.consumer, t.checkpoint, t.reason, t.lost, t.lost_at FROM `outbox_loss` AS t WHERE 1 = 0;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_loss', 1, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_loss' AND version = 1);
