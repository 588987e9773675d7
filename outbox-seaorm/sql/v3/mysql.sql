ALTER TABLE `outbox_attempt` ADD COLUMN forgiven_number BIGINT, LOCK = NONE;

ALTER TABLE `outbox_attempt` ADD COLUMN missing_messages BIGINT, LOCK = NONE;

ALTER TABLE `outbox_attempt` ADD COLUMN attempt_of BINARY(16), LOCK = NONE;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_attempt', 3, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_attempt' AND version = 3);

ALTER TABLE `outbox_entity_version` ADD COLUMN entity_kind VARCHAR(64), LOCK = NONE;

ALTER TABLE `outbox_entity_version` ADD COLUMN kind_version BIGINT, LOCK = NONE;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_entity_version', 3, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_entity_version' AND version = 3);

ALTER TABLE `outbox_stream` ADD COLUMN accepted_subjects MEDIUMTEXT, LOCK = NONE;

ALTER TABLE `outbox_stream` ADD COLUMN instance_subjects MEDIUMTEXT, LOCK = NONE;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_stream', 3, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_stream' AND version = 3);

ALTER TABLE `outbox_stream_message` ADD COLUMN is_unread INT, LOCK = NONE;

ALTER TABLE `outbox_stream_message` ADD COLUMN unread_source VARCHAR(255), LOCK = NONE;

CREATE INDEX `outbox_stream_message_unread` ON `outbox_stream_message` (is_unread, seq) LOCK = NONE;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_stream_message', 3, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_stream_message' AND version = 3);

ALTER TABLE `outbox_job` ADD COLUMN progress_number BIGINT, LOCK = NONE;

ALTER TABLE `outbox_job` ADD COLUMN checkpoint_of BINARY(16), LOCK = NONE;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_job', 3, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_job' AND version = 3);
