ALTER TABLE `outbox_saga` ADD COLUMN request_message BINARY(16), LOCK = NONE;

ALTER TABLE `outbox_saga` ADD COLUMN request_tenant BINARY(16), LOCK = NONE;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_saga', 3, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_saga' AND version = 3);
