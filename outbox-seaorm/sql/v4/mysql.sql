ALTER TABLE `outbox_schedule` ADD COLUMN id_salt BINARY(16), LOCK = NONE;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_schedule', 4, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_schedule' AND version = 4);

ALTER TABLE `outbox_job` ADD COLUMN message_due_at DATETIME(6), LOCK = NONE;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_job', 4, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_job' AND version = 4);

CREATE TABLE IF NOT EXISTS `outbox_service` (
    service VARCHAR(64) NOT NULL,
    name VARCHAR(64) NOT NULL,
    content MEDIUMTEXT NOT NULL,
    written_at DATETIME(6) NOT NULL,
    PRIMARY KEY (service, name)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin
COMMENT = 'outbox (messaging library): the brokers and handlers that each service has had. Deleting a row turns checks of the start off.';

SELECT t.service, t.name, t.content, t.written_at FROM `outbox_service` AS t WHERE 1 = 0;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_service', 1, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_service' AND version = 1);
