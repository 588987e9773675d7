CREATE TABLE IF NOT EXISTS `outbox_saga` (
    id BINARY(16) NOT NULL PRIMARY KEY,
    service VARCHAR(64) NOT NULL,
    name VARCHAR(255) NOT NULL,
    saga_key VARBINARY(255),
    status VARCHAR(32) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
    started_at DATETIME(6) NOT NULL,
    status_at DATETIME(6) NOT NULL,
    due_at DATETIME(6),
    run BINARY(16),
    event_type VARCHAR(255),
    subject TEXT,
    fingerprint BINARY(16),
    journal LONGBLOB,
    state LONGBLOB,
    KEY `outbox_saga_status` (service, status, name, status_at),
    KEY `outbox_saga_due` (service, status, name, event_type, due_at),
    KEY `outbox_saga_run` (run, status)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin
COMMENT = 'outbox (messaging library): the states of sagas, and the replies to requests. Deleting a row loses its saga.';

SELECT t.id, t.service, t.name, t.saga_key, t.status, t.started_at, t.status_at, t.due_at, t.run, t.event_type, t.subject, t.fingerprint, t.journal, t.state FROM `outbox_saga` AS t WHERE 1 = 0;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_saga', 1, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_saga' AND version = 1);
