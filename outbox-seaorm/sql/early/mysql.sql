ALTER TABLE `outbox_schedule` ADD COLUMN last_run_at DATETIME(6), LOCK = NONE;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_schedule', 2, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_schedule' AND version = 2);

CREATE INDEX `outbox_attempt_event` ON `outbox_attempt` (event_id) LOCK = NONE;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_attempt', 2, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_attempt' AND version = 2);

CREATE INDEX `outbox_dead_letter_message` ON `outbox_dead_letter` (message_id) LOCK = NONE;

CREATE INDEX `outbox_dead_letter_reason` ON `outbox_dead_letter` (reason) LOCK = NONE;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_dead_letter', 2, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_dead_letter' AND version = 2);

CREATE TABLE IF NOT EXISTS `outbox_job` (
    message_id BINARY(16) NOT NULL,
    consumer VARCHAR(255) NOT NULL,
    kind VARCHAR(32) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
    attempt_id BINARY(16) NOT NULL,
    service VARCHAR(64),
    changed_at DATETIME(6) NOT NULL,
    is_delivered INT NOT NULL DEFAULT 0,
    owner BINARY(16),
    saves BIGINT NOT NULL DEFAULT 0,
    progress LONGBLOB,
    PRIMARY KEY (message_id, consumer, kind, attempt_id),
    KEY `outbox_job_kind` (service, kind, is_delivered, changed_at)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin
COMMENT = 'outbox (messaging library): the checkpoints of long jobs, and cancellations. Deleting a checkpoint repeats its chunks.';

SELECT t.message_id, t.consumer, t.kind, t.attempt_id, t.service, t.changed_at, t.is_delivered, t.owner, t.saves, t.progress FROM `outbox_job` AS t WHERE 1 = 0;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_job', 1, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_job' AND version = 1);
