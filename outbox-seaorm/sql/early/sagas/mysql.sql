ALTER TABLE `outbox_saga` DROP INDEX `outbox_saga_status`, ADD INDEX `outbox_saga_status` (service, status, name, status_at), LOCK = NONE;

ALTER TABLE `outbox_saga` ADD COLUMN due_at DATETIME(6), LOCK = NONE;

ALTER TABLE `outbox_saga` ADD COLUMN run BINARY(16), LOCK = NONE;

ALTER TABLE `outbox_saga` ADD COLUMN event_type VARCHAR(255), LOCK = NONE;

ALTER TABLE `outbox_saga` ADD COLUMN subject TEXT, LOCK = NONE;

CREATE INDEX `outbox_saga_due` ON `outbox_saga` (service, status, name, event_type, due_at) LOCK = NONE;

CREATE INDEX `outbox_saga_run` ON `outbox_saga` (run, status) LOCK = NONE;

ALTER TABLE `outbox_saga` ADD COLUMN fingerprint BINARY(16), LOCK = NONE;
