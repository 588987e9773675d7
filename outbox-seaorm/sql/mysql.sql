CREATE TABLE IF NOT EXISTS `outbox_migration` (
    component VARCHAR(64) NOT NULL,
    version INT NOT NULL,
    applied_at DATETIME(6) NOT NULL,
    PRIMARY KEY (component, version)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin;

CREATE TABLE IF NOT EXISTS `outbox_held` (
    id BIGINT NOT NULL AUTO_INCREMENT PRIMARY KEY,
    target VARCHAR(64) NOT NULL,
    seq BIGINT,
    reason VARCHAR(32) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
    due_at DATETIME(6) NOT NULL,
    attempts INT NOT NULL,
    first_error TEXT,
    last_error TEXT,
    held_at DATETIME(6) NOT NULL,
    changed_at DATETIME(6) NOT NULL,
    message_id BINARY(16) NOT NULL,
    event_type VARCHAR(255) NOT NULL,
    event_version INT NOT NULL,
    subject VARCHAR(1024) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
    ordering_key VARBINARY(255),
    headers MEDIUMTEXT NOT NULL,
    payload LONGBLOB NOT NULL,
    payload_size INT UNSIGNED GENERATED ALWAYS AS (OCTET_LENGTH(payload)) STORED,
    occurred_at DATETIME(6) NOT NULL,
    KEY `outbox_held_due` (target, reason, due_at),
    KEY `outbox_held_key` (target, ordering_key, seq)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin;

CREATE TABLE IF NOT EXISTS `outbox_lease` (
    target VARCHAR(64) NOT NULL PRIMARY KEY,
    owner BINARY(16),
    epoch BIGINT NOT NULL,
    leased_until DATETIME(6) NOT NULL,
    lease_ms BIGINT NOT NULL,
    holder VARCHAR(255),
    taken_at DATETIME(6),
    per_minute BIGINT
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin;

CREATE TABLE IF NOT EXISTS `inbox` (
    message_id BINARY(16) NOT NULL,
    consumer VARCHAR(255) NOT NULL,
    processed_at DATETIME(6) NOT NULL,
    fingerprint BINARY(16),
    unfinished INT,
    PRIMARY KEY (message_id, consumer),
    KEY `inbox_processed` (processed_at)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin;

CREATE TABLE IF NOT EXISTS `inbox_attempt` (
    message_id BINARY(16) NOT NULL,
    consumer VARCHAR(255) NOT NULL,
    attempts INT NOT NULL,
    open_starts INT NOT NULL,
    lone_starts INT NOT NULL,
    uncounted INT NOT NULL,
    first_error TEXT,
    last_error TEXT,
    first_failed_at DATETIME(6),
    last_failed_at DATETIME(6),
    changed_at DATETIME(6) NOT NULL,
    last_start BINARY(16),
    exclusive_until DATETIME(6),
    last_end BINARY(16),
    waits INT,
    waiting_since DATETIME(6),
    transaction_ended INT,
    PRIMARY KEY (message_id, consumer),
    KEY `inbox_attempt_changed` (changed_at)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin;

INSERT INTO `outbox_migration` (component, version, applied_at) SELECT 'shared', 1, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE component = 'shared' AND version = 1);

CREATE TABLE IF NOT EXISTS `outbox` (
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
    attempts INT,
    first_error TEXT
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin;

INSERT INTO `outbox_migration` (component, version, applied_at) SELECT 'outbox outbox', 1, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE component = 'outbox outbox' AND version = 1);

INSERT INTO `outbox_migration` (component, version, applied_at) SELECT 'outbox outbox', 2, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE component = 'outbox outbox' AND version = 2) AND NOT EXISTS (SELECT t.attempts FROM `outbox` AS t WHERE 1 = 0) AND NOT EXISTS (SELECT t.first_error FROM `outbox` AS t WHERE 1 = 0);

INSERT INTO `outbox_migration` (component, version, applied_at) SELECT 'shared', 3, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE component = 'shared' AND version = 3) AND NOT EXISTS (SELECT t.fingerprint FROM `inbox` AS t WHERE 1 = 0) AND NOT EXISTS (SELECT t.last_start FROM `inbox_attempt` AS t WHERE 1 = 0) AND NOT EXISTS (SELECT t.exclusive_until FROM `inbox_attempt` AS t WHERE 1 = 0) AND NOT EXISTS (SELECT t.last_end FROM `inbox_attempt` AS t WHERE 1 = 0);

UPDATE `outbox_held` SET seq = NULL WHERE reason = 'dead' AND NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE component = 'shared' AND version = 4);

INSERT INTO `outbox_migration` (component, version, applied_at) SELECT 'shared', 4, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE component = 'shared' AND version = 4);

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
    KEY `outbox_confirmed_stream` (target, stream, stream_seq)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin;

INSERT INTO `outbox_migration` (component, version, applied_at) SELECT 'shared', 5, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE component = 'shared' AND version = 5);

CREATE TABLE IF NOT EXISTS `queue_consumer` (
    name VARCHAR(255) NOT NULL PRIMARY KEY,
    subjects TEXT NOT NULL,
    `stored` BIGINT NOT NULL,
    delivered BIGINT NOT NULL
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin;

CREATE TABLE IF NOT EXISTS `queue_message` (
    consumer VARCHAR(255) NOT NULL,
    seq BIGINT NOT NULL,
    message_id BINARY(16),
    subject VARCHAR(1024) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
    headers MEDIUMTEXT NOT NULL,
    payload LONGBLOB NOT NULL,
    payload_size INT UNSIGNED GENERATED ALWAYS AS (OCTET_LENGTH(payload)) STORED,
    origin_seq BIGINT NOT NULL,
    stored_at BIGINT NOT NULL,
    replays INT NOT NULL,
    origin_stream VARCHAR(255),
    PRIMARY KEY (consumer, seq)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin;

CREATE TABLE IF NOT EXISTS `queue_claim` (
    consumer VARCHAR(255) NOT NULL,
    seq BIGINT NOT NULL,
    deliveries BIGINT NOT NULL,
    due_at BIGINT NOT NULL,
    chain BIGINT,
    PRIMARY KEY (consumer, seq),
    KEY `queue_claim_due` (consumer, due_at),
    KEY `queue_claim_chain` (chain, seq)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin;

CREATE TABLE IF NOT EXISTS `queue_dead` (
    number BIGINT NOT NULL PRIMARY KEY,
    consumer VARCHAR(255) NOT NULL,
    message_id BINARY(16),
    subject VARCHAR(1024) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
    headers MEDIUMTEXT NOT NULL,
    payload LONGBLOB NOT NULL,
    payload_size INT UNSIGNED GENERATED ALWAYS AS (OCTET_LENGTH(payload)) STORED,
    origin_seq BIGINT NOT NULL,
    stored_at BIGINT NOT NULL,
    replays INT NOT NULL,
    reason VARCHAR(32) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
    error TEXT NOT NULL,
    first_error TEXT NOT NULL,
    attempts BIGINT NOT NULL,
    deliveries BIGINT NOT NULL,
    first_failed_at BIGINT NOT NULL,
    dead_at BIGINT NOT NULL,
    origin_stream VARCHAR(255),
    blocks BIGINT,
    KEY `queue_dead_origin` (consumer, origin_seq)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin;

INSERT INTO `queue_consumer` (name, subjects, `stored`, delivered) SELECT '', '', 0, 0 FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `queue_consumer` WHERE name = '');

INSERT INTO `queue_consumer` (name, subjects, `stored`, delivered) SELECT '/letters', '', 0, 0 FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `queue_consumer` WHERE name = '/letters');

INSERT INTO `outbox_migration` (component, version, applied_at) SELECT 'shared', 6, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE component = 'shared' AND version = 6);

CREATE TABLE IF NOT EXISTS `inbox_version` (
    consumer VARCHAR(255) NOT NULL,
    entity VARBINARY(255) NOT NULL,
    version BIGINT NOT NULL,
    PRIMARY KEY (consumer, entity)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin;

INSERT INTO `outbox_migration` (component, version, applied_at) SELECT 'shared', 7, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE component = 'shared' AND version = 7) AND NOT EXISTS (SELECT t.origin_stream FROM `queue_message` AS t WHERE 1 = 0) AND NOT EXISTS (SELECT t.origin_stream FROM `queue_dead` AS t WHERE 1 = 0) AND NOT EXISTS (SELECT t.blocks FROM `queue_dead` AS t WHERE 1 = 0) AND NOT EXISTS (SELECT t.chain FROM `queue_claim` AS t WHERE 1 = 0);

CREATE TABLE IF NOT EXISTS `outbox_journal` (
    id BIGINT NOT NULL AUTO_INCREMENT PRIMARY KEY,
    at DATETIME(6) NOT NULL,
    operator VARCHAR(255) NOT NULL,
    action VARCHAR(64) NOT NULL,
    subject VARCHAR(255) NOT NULL,
    reason TEXT NOT NULL,
    KEY `outbox_journal_subject` (action, subject, id)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin;

INSERT INTO `outbox_migration` (component, version, applied_at) SELECT 'shared', 8, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE component = 'shared' AND version = 8);

CREATE TABLE IF NOT EXISTS `outbox_journal_letter` (
    entry BIGINT NOT NULL,
    letter VARCHAR(64) NOT NULL,
    at DATETIME(6) NOT NULL,
    message_id BINARY(16),
    attempt_id BINARY(16),
    consumer VARCHAR(255),
    payload LONGBLOB NOT NULL,
    payload_size INT UNSIGNED GENERATED ALWAYS AS (OCTET_LENGTH(payload)) STORED,
    PRIMARY KEY (entry, letter),
    KEY `outbox_journal_letter_message` (message_id)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin;

CREATE TABLE IF NOT EXISTS `outbox_replay` (
    target VARCHAR(64) NOT NULL,
    consumer VARCHAR(255) NOT NULL,
    cause VARCHAR(64) NOT NULL,
    entry BIGINT NOT NULL,
    dead_until BIGINT,
    trial INT NOT NULL,
    per_second INT NOT NULL,
    found BIGINT NOT NULL,
    replayed BIGINT NOT NULL,
    after_outbox BIGINT NOT NULL,
    after_consumer BIGINT NOT NULL,
    ended TEXT,
    process BINARY(16),
    claimed_until DATETIME(6) NOT NULL,
    changed_at DATETIME(6) NOT NULL,
    PRIMARY KEY (target, consumer, cause)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin;

INSERT INTO `outbox_migration` (component, version, applied_at) SELECT 'shared', 9, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE component = 'shared' AND version = 9) AND NOT EXISTS (SELECT t.holder FROM `outbox_lease` AS t WHERE 1 = 0) AND NOT EXISTS (SELECT t.taken_at FROM `outbox_lease` AS t WHERE 1 = 0) AND NOT EXISTS (SELECT t.per_minute FROM `outbox_lease` AS t WHERE 1 = 0);

CREATE TABLE IF NOT EXISTS `inbox_tombstone` (
    consumer VARCHAR(255) NOT NULL,
    fingerprint BINARY(16) NOT NULL,
    origin_stream VARCHAR(255) NOT NULL,
    origin_seq BIGINT NOT NULL,
    stored_at BIGINT NOT NULL,
    dead_at DATETIME(6) NOT NULL,
    PRIMARY KEY (consumer, fingerprint)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin;

ALTER TABLE `queue_dead` MODIFY reason VARCHAR(32) CHARACTER SET ascii COLLATE ascii_bin NOT NULL;

ALTER TABLE `outbox_held` MODIFY reason VARCHAR(32) CHARACTER SET ascii COLLATE ascii_bin NOT NULL;

INSERT INTO `outbox_migration` (component, version, applied_at) SELECT 'shared', 10, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE component = 'shared' AND version = 10) AND NOT EXISTS (SELECT t.unfinished FROM `inbox` AS t WHERE 1 = 0) AND NOT EXISTS (SELECT t.waits FROM `inbox_attempt` AS t WHERE 1 = 0) AND NOT EXISTS (SELECT t.waiting_since FROM `inbox_attempt` AS t WHERE 1 = 0) AND NOT EXISTS (SELECT t.transaction_ended FROM `inbox_attempt` AS t WHERE 1 = 0);
