ALTER TABLE `outbox_held` ADD COLUMN scheduled_for DATETIME(6), LOCK = NONE;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_held', 3, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_held' AND version = 3);

ALTER TABLE `outbox_inbox` ADD COLUMN failed_attempts BIGINT, LOCK = NONE;

ALTER TABLE `outbox_inbox` ADD COLUMN last_failure TEXT, LOCK = NONE;

ALTER TABLE `outbox_inbox` ADD COLUMN inbox_tenant BINARY(16), LOCK = NONE;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_inbox', 3, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_inbox' AND version = 3);

ALTER TABLE `outbox_attempt` ADD COLUMN forgiven_number BIGINT, LOCK = NONE;

ALTER TABLE `outbox_attempt` ADD COLUMN missing_messages BIGINT, LOCK = NONE;

ALTER TABLE `outbox_attempt` ADD COLUMN attempt_of BINARY(16), LOCK = NONE;

ALTER TABLE `outbox_attempt` ADD COLUMN attempt_tenant BINARY(16), LOCK = NONE;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_attempt', 3, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_attempt' AND version = 3);

ALTER TABLE `outbox_entity_version` ADD COLUMN entity_kind VARCHAR(64), LOCK = NONE;

ALTER TABLE `outbox_entity_version` ADD COLUMN kind_version BIGINT, LOCK = NONE;

ALTER TABLE `outbox_entity_version` ADD COLUMN entity_tenant BINARY(16), LOCK = NONE;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_entity_version', 3, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_entity_version' AND version = 3);

ALTER TABLE `outbox_stream` ADD COLUMN accepted_subjects MEDIUMTEXT, LOCK = NONE;

ALTER TABLE `outbox_stream` ADD COLUMN instance_subjects MEDIUMTEXT, LOCK = NONE;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_stream', 3, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_stream' AND version = 3);

ALTER TABLE `outbox_stream_message` ADD COLUMN is_unread INT, LOCK = NONE;

ALTER TABLE `outbox_stream_message` ADD COLUMN unread_source VARCHAR(255), LOCK = NONE;

CREATE INDEX `outbox_stream_message_unread` ON `outbox_stream_message` (is_unread, seq) LOCK = NONE;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_stream_message', 3, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_stream_message' AND version = 3);

ALTER TABLE `outbox_queue` ADD COLUMN source_position MEDIUMTEXT, LOCK = NONE;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_queue', 3, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_queue' AND version = 3);

ALTER TABLE `outbox_loss` ADD COLUMN server_identity TEXT, LOCK = NONE;

ALTER TABLE `outbox_loss` ADD COLUMN server_started TEXT, LOCK = NONE;

ALTER TABLE `outbox_loss` ADD COLUMN rewind_id BINARY(16), LOCK = NONE;

ALTER TABLE `outbox_loss` ADD COLUMN rewind_paused INT, LOCK = NONE;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_loss', 3, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_loss' AND version = 3);

ALTER TABLE `outbox_job` ADD COLUMN progress_number BIGINT, LOCK = NONE;

ALTER TABLE `outbox_job` ADD COLUMN checkpoint_of BINARY(16), LOCK = NONE;

ALTER TABLE `outbox_job` ADD COLUMN job_tenant BINARY(16), LOCK = NONE;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_job', 3, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_job' AND version = 3);

CREATE TABLE IF NOT EXISTS `outbox_consumer` (
    service VARCHAR(64) NOT NULL,
    name VARCHAR(64) NOT NULL,
    subjects MEDIUMTEXT NOT NULL,
    PRIMARY KEY (service, name)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin
COMMENT = 'outbox (messaging library): the subjects of each consumer, and the inboxes of moved handlers. Deleting a row can repeat effects.';

SELECT t.service, t.name, t.subjects FROM `outbox_consumer` AS t WHERE 1 = 0;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_consumer', 1, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_consumer' AND version = 1);
