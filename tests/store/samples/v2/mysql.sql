-- The scripts and the rows of commit a08328f1, after the script v1. Never change this file.
ALTER TABLE `outbox_schedule` ADD COLUMN last_run_at DATETIME(6), LOCK = NONE;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_schedule', 2, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_schedule' AND version = 2);

CREATE INDEX `outbox_attempt_event` ON `outbox_attempt` (event_id) LOCK = NONE;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_attempt', 2, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_attempt' AND version = 2);

ALTER TABLE `outbox_queue_claim` ADD COLUMN job_hash BIGINT, LOCK = NONE;

ALTER TABLE `outbox_queue_claim` ADD COLUMN running_until DATETIME(6), LOCK = NONE;

CREATE INDEX `outbox_queue_claim_running` ON `outbox_queue_claim` (running_until) LOCK = NONE;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_queue_claim', 2, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_queue_claim' AND version = 2);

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
INSERT INTO outbox_attempt (message_id, consumer, attempts, open_starts, isolated_starts, uncounted, waits, transaction_ended, first_error, last_error, last_start, last_end, exclusive_until, waiting_since, first_failed_at, last_failed_at, changed_at, event_id, event_type, ordering_key, next_attempt_at, receipt, request) VALUES
(X'0EEC8803370E52E48F257CB8A4DE0690', 'shop.imports', '0', '0', '0', '0', '0', NULL, 'the handler failed: the file is locked', 'the handler failed: the file is locked', X'01A2F6D935C3744DB39B0A9CFD9305F3', X'01A2F6D935C3744DB39B0A9CFD9305F3', NULL, NULL, '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', X'01A2F6D9342E73B2AF4AC37EAC201AAD', 'shop.jobs.import', NULL, '2026-12-30 13:00:00.000000', 'queue shop.imports 1798632000000001', NULL),
(X'2DA71E2E7FAE5E34B378F1F159E6EEA9', 'shop.kitchen', '1', '0', '0', '0', NULL, NULL, 'the handler failed: the oven is cold', 'the handler failed: the oven is cold', X'01A2F6D8EC107117A4E6799843625FBF', X'01A2F6D8EC107117A4E6799843625FBF', NULL, NULL, '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', X'00000000000000000000000000000003', 'shop.kitchen.cook', 'slow takeaway', '2026-12-30 13:00:00.000000', 'queue shop.kitchen 1798632000000003', NULL),
(X'5D463BAC46E65805870890E91695D537', 'shop.kitchen', '1', '0', '0', '0', NULL, NULL, 'the handler failed: the oven is cold', 'the handler failed: the oven is cold', X'01A2F6D8EEEF7309B5B9E5CD41FEAFA9', X'01A2F6D8EEEF7309B5B9E5CD41FEAFA9', NULL, NULL, '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', X'01A2F6D8ED6D7633B5C130D6EB9B5F76', 'shop.kitchen.cook', 'slow and burnt', '2026-12-30 13:00:00.000000', 'queue shop.kitchen 1798632000000005', NULL),
(X'8FFFD866F41852938D79993F95555DDF', 'shop.kitchen', '1', '0', '0', '0', NULL, NULL, 'the handler failed: the oven is cold', 'the handler failed: the oven is cold', X'01A2F6D8EEED7307B083A4AD232604B3', X'01A2F6D8EEED7307B083A4AD232604B3', NULL, NULL, '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', X'01A2F6D8ED7D7666B4B1B857C8BB8A51', 'shop.kitchen.cook', 'slow', '2026-12-30 13:00:00.000000', 'queue shop.kitchen 1798632000000006', NULL);
INSERT INTO outbox_dead_letter (number, service, consumer, fingerprint, state, message_id, subject, headers, payload, stored_at, origin_stream, origin_seq, reason, error, first_error, attempts, deliveries, first_failed_at, dead_at, chain, blocking_seq, replays, replay_at, replay_deliveries, paced_by, entry, discarded_at, has_copy, copy_outdated_at) VALUES
('1', 'shop', 'shop.kitchen', X'06D7F7F6C5265E85F177ECF6D64350EE', 'dead', X'00000000000000000000000000000002', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 00000000-0000-0000-0000-000000000002
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: takeaway%20burnt
ce-source: shop
ce-replyto: shop
outbox-announcement: 01a2f6d8-ecb3-7215-828c-a47c00944d93
', X'7B226E616D65223A2274616B6561776179206275726E74222C22636F75727365223A317D', '2026-12-30 12:00:00.000000', 'database', '6', 'rejected', 'the handler rejected the message: it is burnt', NULL, '1', '1', '2026-12-30 12:00:00.000000', '2027-01-08 19:49:01.235824', '-6097427633766284323', NULL, '0', NULL, '0', NULL, NULL, NULL, '0', NULL),
('2', 'shop', 'shop.kitchen', X'6B017C3A28F45667B6FEE77165CE5116', 'dead', X'01A2F6D904C2735882AB52CA13F4FD5C', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d9-04c2-7358-82ab-52ca13f4fd5c
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: burnt
ce-source: shop
ce-correlationid: 01a2f6d9-0341-73cf-97ba-0787874ba287
ce-causationid: 01a2f6d9-0341-73cf-97ba-0787874ba287
ce-replyto: shop%20meal%20burnt
outbox-announcement: 01a2f6d9-1d36-7798-b12c-bc27a1c2c69b
', X'7B226E616D65223A226275726E74222C22636F75727365223A317D', '2026-12-30 12:00:00.000000', 'database', '22', 'rejected', 'the handler rejected the message: it is burnt', NULL, '1', '1', '2026-12-30 12:00:00.000000', '2027-01-08 19:49:13.654881', '-3421109754342344492', NULL, '0', NULL, '0', NULL, NULL, NULL, '0', NULL);
INSERT INTO outbox_event (seq, message_id, event_type, event_version, subject, ordering_key, headers, payload, occurred_at, service, attempts, first_error) VALUES
('27', X'01A2F6D965007581BD895ECC46F07A3B', 'shop.meals.ordered', '1', 'shop.meals.ordered', X'756E7075626C6973686564', 'ce-source: shop
', X'7B226E616D65223A22756E7075626C6973686564227D', '2026-12-30 12:00:00.000000', 'shop', NULL, NULL);
INSERT INTO outbox_held (id, target, seq, reason, blocks_key, due_at, attempts, first_error, last_error, held_at, changed_at, timer_name, copies, entry, message_id, event_type, event_version, subject, ordering_key, headers, payload, occurred_at, service) VALUES
('1', 'default', NULL, 'scheduled', '0', '2026-12-31 12:00:00.000000', '0', NULL, NULL, '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', NULL, '1', NULL, X'01A2F6D8ED6E7472BCFCAF665D7F5D2A', 'shop.meals.overdue', '1', 'shop.meals.overdue', X'666F72676F7474656E', 'ce-source: shop
ce-correlationid: 01a2f6d8-ea8b-76f5-a8bc-b886962b7b82
ce-causationid: 01a2f6d8-ea8b-76f5-a8bc-b886962b7b82
ce-sagadeadline: shop%20meal%20forgotten
', X'7B226E616D65223A22666F72676F7474656E227D', '2026-12-30 12:00:00.000000', 'shop'),
('3', 'default', NULL, 'scheduled', '0', '2026-12-31 12:00:00.000000', '0', NULL, NULL, '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', NULL, '1', NULL, X'01A2F6D8EDE775D7AFFBACB96F621ADA', 'shop.meals.overdue', '1', 'shop.meals.overdue', X'736C6F77', 'ce-source: shop
ce-correlationid: 01a2f6d8-ea90-738e-add9-5a0646aef038
ce-causationid: 01a2f6d8-ea90-738e-add9-5a0646aef038
ce-sagadeadline: shop%20meal%20slow
', X'7B226E616D65223A22736C6F77227D', '2026-12-30 12:00:00.000000', 'shop'),
('4', 'default', NULL, 'scheduled', '0', '2026-12-31 12:00:00.000000', '0', NULL, NULL, '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', NULL, '1', NULL, X'01A2F6D8EDD07566AB0EE38B2F39E082', 'shop.meals.overdue', '1', 'shop.meals.overdue', X'736C6F7720616E64206275726E74', 'ce-source: shop
ce-correlationid: 01a2f6d8-ea97-77a0-b976-18d250e3fb28
ce-causationid: 01a2f6d8-ea97-77a0-b976-18d250e3fb28
ce-sagadeadline: shop%20meal%20slow%20and%20burnt
', X'7B226E616D65223A22736C6F7720616E64206275726E74227D', '2026-12-30 12:00:00.000000', 'shop'),
('5', 'default', NULL, 'scheduled', '0', '2026-12-31 12:00:00.000000', '0', NULL, NULL, '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', NULL, '1', NULL, X'01A2F6D904CA74E3A7213E577AE31053', 'shop.meals.overdue', '1', 'shop.meals.overdue', X'636F6F6B6564', 'ce-source: shop
ce-correlationid: 01a2f6d9-033b-7120-a20d-6f6fd802450c
ce-causationid: 01a2f6d9-033b-7120-a20d-6f6fd802450c
ce-sagadeadline: shop%20meal%20cooked
', X'7B226E616D65223A22636F6F6B6564227D', '2026-12-30 12:00:00.000000', 'shop'),
('6', 'default', NULL, 'scheduled', '0', '2026-12-31 12:00:00.000000', '0', NULL, NULL, '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', NULL, '1', NULL, X'01A2F6D904DA755689D26E12A4C032B4', 'shop.meals.overdue', '1', 'shop.meals.overdue', X'6275726E74', 'ce-source: shop
ce-correlationid: 01a2f6d9-0341-73cf-97ba-0787874ba287
ce-causationid: 01a2f6d9-0341-73cf-97ba-0787874ba287
ce-sagadeadline: shop%20meal%20burnt
', X'7B226E616D65223A226275726E74227D', '2026-12-30 12:00:00.000000', 'shop');
INSERT INTO outbox_inbox (message_id, consumer, processed_at, fingerprint, unfinished, discarded) VALUES
(X'00000000000000000000000000000001', 'shop.kitchen', '2026-12-30 12:00:00.000000', X'9E83A0E4642759C93295E58CF3345B02', '0', '0'),
(X'00000000000000000000000000000004', 'shop.quotes', '2026-12-30 12:00:00.000000', X'096D22DF61E558D966F8B280B1415B04', '0', '0'),
(X'00000000000000000000000000000005', 'shop.quotes', '2026-12-30 12:00:00.000000', X'E794E3922944530B583D37167E0D5FA9', '0', '0'),
(X'01A2F6D8EA8177F280256720FB039145', 'shop.meals', '2026-12-30 12:00:00.000000', X'CD5D45F52F2E524B4B2D3DEC9CD45130', '0', '0'),
(X'01A2F6D8EA8B76F5A8BCB886962B7B82', 'shop.meals', '2026-12-30 12:00:00.000000', X'18CDB03DC491567B5A2F4E2569DF585A', '0', '0'),
(X'01A2F6D8EA90738EADD95A0646AEF038', 'shop.meals', '2026-12-30 12:00:00.000000', X'EDBD031FE38756282C55C67BBA3D5B75', '0', '0'),
(X'01A2F6D8EA9777A0B97618D250E3FB28', 'shop.meals', '2026-12-30 12:00:00.000000', X'E8BE07F36E375081C59ABD2E911E5DD6', '0', '0'),
(X'01A2F6D8EC8B770CB0EB222725349819', 'shop.meals', '2026-12-30 12:00:00.000000', X'8E53935514AD5FD4FD9B8A32469055EE', '0', '0'),
(X'01A2F6D8ECB37215828CA47C00944D93', 'shop.meals', '2026-12-30 12:00:00.000000', X'0CCAE9F5F38E5A14DE2567FD06125D4E', '0', '0'),
(X'01A2F6D8ED6F7276BF299CF112351175', 'shop.kitchen', '2026-12-30 12:00:00.000000', X'360C396FF2D35C89A49F351BF4EE5420', '0', '0'),
(X'01A2F6D8ED827696BEDCA98603099A9B', 'shop.meals', '2026-12-30 12:00:00.000000', X'4A733488E4DF5ADADBD5B9347EB05AE4', '0', '0'),
(X'01A2F6D8EF1770A181408305CA53A64F', 'shop.meals', '2026-12-30 12:00:00.000000', X'B263522AA6D75A9549CF90F97A405DFF', '0', '0'),
(X'01A2F6D8F0D27471A7654DC099AA957D', 'shop.kitchen', '2026-12-30 12:00:00.000000', X'AC0AF4326F56511F1180DAA849095DE3', '0', '0'),
(X'01A2F6D8F121779CB7CEC644DDD62364', 'shop.meals', '2026-12-30 12:00:00.000000', X'F18A15521497522F7F69E617F5635274', '0', '0'),
(X'01A2F6D9033B7120A20D6F6FD802450C', 'shop.meals', '2026-12-30 12:00:00.000000', X'2A6D696072E65314F6B8DD2FA4575644', '0', '0'),
(X'01A2F6D9034173CF97BA0787874BA287', 'shop.meals', '2026-12-30 12:00:00.000000', X'895650B7562950B3F1A5E2BFCFD652FD', '0', '0'),
(X'01A2F6D904BC7427B796004E8D2EBC2A', 'shop.kitchen', '2026-12-30 12:00:00.000000', X'0B865AF1D0D05322A1F3FAB02ED2540A', '0', '0');
INSERT INTO outbox_job (message_id, consumer, kind, attempt_id, service, changed_at, is_delivered, owner, saves, progress) VALUES
(X'01A2F6D9342E73B2AF4AC37EAC201AAD', 'shop.imports', 'checkpoint', X'0EEC8803370E52E48F257CB8A4DE0690', 'shop', '2026-12-30 12:00:00.000000', '0', X'01A2F6D935C875DAAF6C32ACAF3FC450', '1', X'31'),
(X'01A2F6D94C8871F78E594D7858491B6E', 'shop.*', 'mark', X'00000000000000000000000000000000', 'shop', '2026-12-30 12:00:00.000000', '0', NULL, '0', NULL);
INSERT INTO outbox_lease (name, owner, leased_until, lease_ms, holder, taken_at, per_minute, first_seq, times_caught_up) VALUES
('default', NULL, '2026-12-30 12:00:00.000000', '10000', 'vm, process 13488', '2026-12-30 12:00:00.000000', '1', '27', '0');
INSERT INTO outbox_process (id, service, description, status, pool_id, max_connections, started_at, heartbeat_at, stopped_at, last_error) VALUES
(X'01A2F6D8DD1874059769229C01E132C4', 'shop', '{"host":"vm, process 13488","version":null,"environment":null,"outbox_version":"0.1.0","targets":[{"name":"default","broker":{"kind":"the database","addresses":[],"namespace":null,"settings":{},"is_source":false},"relay":true,"dead_blocks_key":false}],"consumers":[{"name":"meals","subjects":["shop.kitchen.cook.dead","shop.kitchen.cooked","shop.meals.ordered","shop.meals.overdue","shop.meals.reminder"],"handlers":[{"name":"writer::service::course_failed","event_type":"shop.kitchen.cook.dead","subject":null,"event_subject":"shop.kitchen.cook.dead","max_attempts":20,"timeout":60.0,"saga":"meal"},{"name":"writer::service::join","event_type":"shop.kitchen.cooked","subject":null,"event_subject":"shop.kitchen.cooked","max_attempts":20,"timeout":60.0,"saga":"meal"},{"name":"writer::service::start","event_type":"shop.meals.ordered","subject":null,"event_subject":"shop.meals.ordered","max_attempts":20,"timeout":60.0,"saga":"meal"},{"name":"writer::service::overdue","event_type":"shop.meals.overdue","subject":null,"event_subject":"shop.meals.overdue","max_attempts":20,"timeout":60.0,"saga":"meal"},{"name":"writer::service::remind","event_type":"shop.meals.reminder","subject":null,"event_subject":"shop.meals.reminder","max_attempts":20,"timeout":60.0,"saga":"meal"}],"ordered":true,"without_inbox":false,"tolerates_failures":false,"concurrency":8,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"call_interval":null,"ack_wait":30.0},{"name":"kitchen","subjects":["shop.kitchen.cook"],"handlers":[{"name":"writer::service::cook","event_type":"shop.kitchen.cook","subject":null,"event_subject":"shop.kitchen.cook","max_attempts":20,"timeout":60.0,"replies":true}],"ordered":false,"without_inbox":false,"tolerates_failures":false,"concurrency":16,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"call_interval":null,"ack_wait":30.0},{"name":"quotes","subjects":["shop.quotes.ask","shop.quotes.priced"],"handlers":[{"name":"writer::service::ask","event_type":"shop.quotes.ask","subject":null,"event_subject":"shop.quotes.ask","max_attempts":20,"timeout":60.0,"saga":"quote","replies":true},{"name":"writer::service::answer","event_type":"shop.quotes.priced","subject":null,"event_subject":"shop.quotes.priced","max_attempts":20,"timeout":60.0,"saga":"quote"}],"ordered":true,"without_inbox":false,"tolerates_failures":false,"concurrency":8,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"call_interval":null,"ack_wait":30.0},{"name":"outbox-replies","subjects":["shop.kitchen.cook.dead","shop.kitchen.cooked","shop.quotes.ask.dead","shop.quotes.quoted"],"handlers":[{"name":"outbox::store_failure","event_type":"shop.kitchen.cook.dead","subject":null,"event_subject":"shop.kitchen.cook.dead","max_attempts":20,"timeout":60.0},{"name":"outbox::store_reply","event_type":"shop.kitchen.cooked","subject":null,"event_subject":"shop.kitchen.cooked","max_attempts":20,"timeout":60.0},{"name":"outbox::store_failure","event_type":"shop.quotes.ask.dead","subject":null,"event_subject":"shop.quotes.ask.dead","max_attempts":20,"timeout":60.0},{"name":"outbox::store_reply","event_type":"shop.quotes.quoted","subject":null,"event_subject":"shop.quotes.quoted","max_attempts":20,"timeout":60.0}],"ordered":false,"without_inbox":true,"tolerates_failures":false,"concurrency":16,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"call_interval":null,"ack_wait":30.0}],"instance_consumers":[],"schedules":{}}', '{"problems":[],"idle":[],"last_received":[],"running":[],"samples":[],"handlers":[],"subjects":[],"field_values":{"listed":[]}}', X'845F9AD337904D86B672EACAF01F1B2B', '24', '2027-01-08 19:48:57.356178', '2027-01-08 19:49:00.662270', '2027-01-08 19:49:00.662270', NULL),
(X'01A2F6D8EB1676E68EA953C68F579544', 'shop', '{"host":"vm, process 13488","version":null,"environment":null,"outbox_version":"0.1.0","targets":[{"name":"default","broker":{"kind":"the database","addresses":[],"namespace":null,"settings":{},"is_source":false},"relay":true,"dead_blocks_key":false}],"consumers":[{"name":"meals","subjects":["shop.kitchen.cook.dead","shop.kitchen.cooked","shop.meals.ordered","shop.meals.overdue","shop.meals.reminder"],"handlers":[{"name":"writer::service::course_failed","event_type":"shop.kitchen.cook.dead","subject":null,"event_subject":"shop.kitchen.cook.dead","max_attempts":20,"timeout":60.0,"saga":"meal"},{"name":"writer::service::join","event_type":"shop.kitchen.cooked","subject":null,"event_subject":"shop.kitchen.cooked","max_attempts":20,"timeout":60.0,"saga":"meal"},{"name":"writer::service::start","event_type":"shop.meals.ordered","subject":null,"event_subject":"shop.meals.ordered","max_attempts":20,"timeout":60.0,"saga":"meal"},{"name":"writer::service::overdue","event_type":"shop.meals.overdue","subject":null,"event_subject":"shop.meals.overdue","max_attempts":20,"timeout":60.0,"saga":"meal"},{"name":"writer::service::remind","event_type":"shop.meals.reminder","subject":null,"event_subject":"shop.meals.reminder","max_attempts":20,"timeout":60.0,"saga":"meal"}],"ordered":true,"without_inbox":false,"tolerates_failures":false,"concurrency":8,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"call_interval":null,"ack_wait":30.0},{"name":"kitchen","subjects":["shop.kitchen.cook"],"handlers":[{"name":"writer::service::cook","event_type":"shop.kitchen.cook","subject":null,"event_subject":"shop.kitchen.cook","max_attempts":20,"timeout":60.0,"replies":true}],"ordered":false,"without_inbox":false,"tolerates_failures":false,"concurrency":16,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"call_interval":null,"ack_wait":30.0},{"name":"quotes","subjects":["shop.quotes.ask","shop.quotes.priced"],"handlers":[{"name":"writer::service::ask","event_type":"shop.quotes.ask","subject":null,"event_subject":"shop.quotes.ask","max_attempts":20,"timeout":60.0,"saga":"quote","replies":true},{"name":"writer::service::answer","event_type":"shop.quotes.priced","subject":null,"event_subject":"shop.quotes.priced","max_attempts":20,"timeout":60.0,"saga":"quote"}],"ordered":true,"without_inbox":false,"tolerates_failures":false,"concurrency":8,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"call_interval":null,"ack_wait":30.0},{"name":"outbox-replies","subjects":["shop.kitchen.cook.dead","shop.kitchen.cooked","shop.quotes.ask.dead","shop.quotes.quoted"],"handlers":[{"name":"outbox::store_failure","event_type":"shop.kitchen.cook.dead","subject":null,"event_subject":"shop.kitchen.cook.dead","max_attempts":20,"timeout":60.0},{"name":"outbox::store_reply","event_type":"shop.kitchen.cooked","subject":null,"event_subject":"shop.kitchen.cooked","max_attempts":20,"timeout":60.0},{"name":"outbox::store_failure","event_type":"shop.quotes.ask.dead","subject":null,"event_subject":"shop.quotes.ask.dead","max_attempts":20,"timeout":60.0},{"name":"outbox::store_reply","event_type":"shop.quotes.quoted","subject":null,"event_subject":"shop.quotes.quoted","max_attempts":20,"timeout":60.0}],"ordered":false,"without_inbox":true,"tolerates_failures":false,"concurrency":16,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"call_interval":null,"ack_wait":30.0}],"instance_consumers":[],"schedules":{}}', '{"problems":[],"idle":[],"last_received":[{"consumer":"meals","at":"2027-01-08T19:49:02.518948533Z"},{"consumer":"kitchen","at":"2027-01-08T19:49:02.345548018Z"},{"consumer":"quotes","at":"2027-01-08T19:49:01.157737055Z"},{"consumer":"outbox-replies","at":"2027-01-08T19:49:02.483680109Z"}],"running":[],"samples":[{"consumer":null,"minute":29990629,"pending":9,"failed":0,"dead":0},{"consumer":"kitchen","minute":29990629,"pending":0,"failed":4,"dead":1}],"handlers":[{"consumer":"meals","handler":"writer::service::course_failed","minute":29990620,"calls":1,"failures":0,"total":0.04495995,"longest":0.04495995},{"consumer":"meals","handler":"writer::service::join","minute":29990620,"calls":3,"failures":0,"total":0.188075977,"longest":0.12392779},{"consumer":"meals","handler":"writer::service::remind","minute":29990620,"calls":1,"failures":0,"total":0.116458582,"longest":0.116458582},{"consumer":"meals","handler":"writer::service::start","minute":29990620,"calls":4,"failures":0,"total":1.486652958,"longest":0.396877946},{"consumer":"kitchen","handler":"writer::service::cook","minute":29990620,"calls":7,"failures":4,"total":0.675122941,"longest":0.317971581},{"consumer":"quotes","handler":"writer::service::ask","minute":29990620,"calls":2,"failures":0,"total":0.497872937,"longest":0.320543233},{"consumer":"outbox-replies","handler":"outbox::store_failure","minute":29990620,"calls":1,"failures":0,"total":0.072629042,"longest":0.072629042},{"consumer":"outbox-replies","handler":"outbox::store_reply","minute":29990620,"calls":3,"failures":0,"total":0.025278479,"longest":0.024924896}],"subjects":["shop.kitchen.cook","shop.kitchen.cook.dead","shop.kitchen.cooked","shop.meals.ordered","shop.meals.reminder","shop.quotes.ask"],"field_values":{"listed":[]}}', X'845F9AD337904D86B672EACAF01F1B2B', '24', '2027-01-08 19:49:00.918180', '2027-01-08 19:49:06.997122', '2027-01-08 19:49:06.997122', 'consumer `kitchen` retries 3 messages: the handler failed: the oven is cold'),
(X'01A2F6D90346772CAC06833874C2F01E', 'shop', '{"host":"vm, process 13488","version":null,"environment":null,"outbox_version":"0.1.0","targets":[{"name":"default","broker":{"kind":"the database","addresses":[],"namespace":null,"settings":{},"is_source":false},"relay":true,"dead_blocks_key":false}],"consumers":[{"name":"meals","subjects":["shop.kitchen.cook.dead","shop.kitchen.cooked","shop.meals.ordered","shop.meals.overdue","shop.meals.reminder"],"handlers":[{"name":"writer::service::course_failed","event_type":"shop.kitchen.cook.dead","subject":null,"event_subject":"shop.kitchen.cook.dead","max_attempts":20,"timeout":60.0,"saga":"meal"},{"name":"writer::service::join","event_type":"shop.kitchen.cooked","subject":null,"event_subject":"shop.kitchen.cooked","max_attempts":20,"timeout":60.0,"saga":"meal"},{"name":"writer::service::start","event_type":"shop.meals.ordered","subject":null,"event_subject":"shop.meals.ordered","max_attempts":20,"timeout":60.0,"saga":"meal"},{"name":"writer::service::overdue","event_type":"shop.meals.overdue","subject":null,"event_subject":"shop.meals.overdue","max_attempts":20,"timeout":60.0,"saga":"meal"},{"name":"writer::service::remind","event_type":"shop.meals.reminder","subject":null,"event_subject":"shop.meals.reminder","max_attempts":20,"timeout":60.0,"saga":"meal"}],"ordered":true,"without_inbox":false,"tolerates_failures":false,"concurrency":10,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"call_interval":null,"ack_wait":30.0}],"instance_consumers":[],"schedules":{}}', '{"problems":[],"idle":[],"last_received":[{"consumer":"meals","at":"2027-01-08T19:49:07.36826606Z"}],"running":[],"samples":[{"consumer":null,"minute":29990629,"pending":2,"failed":0,"dead":0},{"consumer":"kitchen","minute":29990629,"pending":3,"failed":0,"dead":0}],"handlers":[{"consumer":"meals","handler":"writer::service::start","minute":29990620,"calls":2,"failures":0,"total":0.116070184,"longest":0.07134812}],"subjects":["shop.kitchen.cook","shop.meals.ordered"],"field_values":{"listed":[]}}', X'845F9AD337904D86B672EACAF01F1B2B', '24', '2027-01-08 19:49:07.185618', '2027-01-08 19:49:13.255083', '2027-01-08 19:49:13.255083', NULL),
(X'01A2F6D91BA9754081F5577257752392', 'shop', '{"host":"vm, process 13488","version":null,"environment":null,"outbox_version":"0.1.0","targets":[{"name":"default","broker":{"kind":"the database","addresses":[],"namespace":null,"settings":{},"is_source":false},"relay":true,"dead_blocks_key":false}],"consumers":[{"name":"kitchen","subjects":["shop.kitchen.cook"],"handlers":[{"name":"writer::service::cook","event_type":"shop.kitchen.cook","subject":null,"event_subject":"shop.kitchen.cook","max_attempts":20,"timeout":60.0,"replies":true}],"ordered":false,"without_inbox":false,"tolerates_failures":false,"concurrency":16,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"call_interval":null,"ack_wait":30.0}],"instance_consumers":[],"schedules":{}}', '{"problems":[],"idle":[],"last_received":[{"consumer":"kitchen","at":"2027-01-08T19:49:13.53948506Z"}],"running":[],"samples":[{"consumer":"kitchen","minute":29990629,"pending":5,"failed":1,"dead":1}],"handlers":[{"consumer":"kitchen","handler":"writer::service::cook","minute":29990620,"calls":2,"failures":1,"total":0.168171968,"longest":0.123011031}],"subjects":["shop.kitchen.cook.dead","shop.kitchen.cooked"],"field_values":{"listed":[]}}', X'845F9AD337904D86B672EACAF01F1B2B', '24', '2027-01-08 19:49:13.410658', '2027-01-08 19:49:19.511854', '2027-01-08 19:49:19.511854', NULL),
(X'01A2F6D9343E72A7879C54829CCAA1B2', 'shop', '{"host":"vm, process 13488","version":null,"environment":null,"outbox_version":"0.1.0","targets":[{"name":"default","broker":{"kind":"the database","addresses":[],"namespace":null,"settings":{},"is_source":false},"relay":true,"dead_blocks_key":false}],"consumers":[{"name":"imports","subjects":["shop.jobs.import"],"handlers":[{"name":"writer::jobs::import","event_type":"shop.jobs.import","subject":null,"event_subject":"shop.jobs.import","max_attempts":20,"timeout":60.0}],"ordered":false,"without_inbox":false,"tolerates_failures":false,"concurrency":16,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"call_interval":null,"ack_wait":30.0}],"instance_consumers":[],"schedules":{}}', '{"problems":[],"idle":[],"last_received":[{"consumer":"imports","at":"2027-01-08T19:49:19.938950977Z"}],"running":[],"samples":[{"consumer":null,"minute":29990629,"pending":1,"failed":0,"dead":0},{"consumer":"imports","minute":29990629,"pending":24,"failed":1,"dead":0},{"consumer":"kitchen","minute":29990629,"pending":3,"failed":0,"dead":0},{"consumer":"meals","minute":29990629,"pending":2,"failed":0,"dead":0},{"consumer":"outbox-replies","minute":29990629,"pending":2,"failed":0,"dead":0}],"handlers":[{"consumer":"imports","handler":"writer::jobs::import","minute":29990620,"calls":1,"failures":1,"total":0.050785195,"longest":0.050785195}],"subjects":["shop.jobs.import"],"field_values":{"listed":[]}}', X'845F9AD337904D86B672EACAF01F1B2B', '24', '2027-01-08 19:49:19.693969', '2027-01-08 19:49:25.765014', '2027-01-08 19:49:25.765014', 'consumer `imports` retries 1 message: the handler failed: the file is locked'),
(X'01A2F6D94C9776DCAB7EFC9B1EFEBE82', 'shop', '{"host":"vm, process 13488","version":null,"environment":null,"outbox_version":"0.1.0","targets":[{"name":"default","broker":{"kind":"the database","addresses":[],"namespace":null,"settings":{},"is_source":false},"relay":true,"dead_blocks_key":false}],"consumers":[],"instance_consumers":[],"schedules":{}}', '{"problems":[],"idle":[],"last_received":[],"running":[],"samples":[{"consumer":null,"minute":29990629,"pending":1,"failed":0,"dead":0}],"handlers":[],"subjects":["shop.jobs.import"],"field_values":{"listed":[]}}', X'845F9AD337904D86B672EACAF01F1B2B', '24', '2027-01-08 19:49:25.922258', '2027-01-08 19:49:31.965052', '2027-01-08 19:49:31.965052', NULL);
INSERT INTO outbox_queue (name, service, consumer, subjects, copied_seqs, state, last_seq, delivered_seq, low_seq, low_due_at) VALUES
('shop.imports', 'shop', 'imports', 'shop.jobs.import', NULL, 'live', '1798632000000002', '1798632000000001', '1798632000000001', '1970-01-01 00:00:00.000000'),
('shop.kitchen', 'shop', 'kitchen', 'shop.kitchen.cook', NULL, 'live', '1798632000000009', '1798632000000009', '1798632000000003', '2026-12-30 11:59:45.000000'),
('shop.meals', 'shop', 'meals', 'shop.kitchen.cook.dead
shop.kitchen.cooked
shop.meals.ordered
shop.meals.overdue
shop.meals.reminder', NULL, 'live', '1798632000000013', '1798632000000011', '1798632000000010', '2026-12-30 11:59:45.000000'),
('shop.outbox-replies', 'shop', 'outbox-replies', 'shop.kitchen.cook.dead
shop.kitchen.cooked
shop.quotes.ask.dead
shop.quotes.quoted', NULL, 'live', '1798632000000006', '1798632000000004', '1798632000000001', '1970-01-01 00:00:00.000000'),
('shop.quotes', 'shop', 'quotes', 'shop.quotes.ask
shop.quotes.priced', NULL, 'live', '1798632000000002', '1798632000000002', '1798632000000001', '1970-01-01 00:00:00.000000');
INSERT INTO outbox_queue_claim (queue, seq, state, deliveries, due_at, chain, job_hash, running_until) VALUES
('shop.imports', '1798632000000001', 'active', '1', '2026-12-30 13:00:00.000000', NULL, NULL, NULL),
('shop.kitchen', '1798632000000003', 'active', '1', '2026-12-30 13:00:00.000000', NULL, NULL, NULL),
('shop.kitchen', '1798632000000005', 'active', '1', '2026-12-30 13:00:00.000000', NULL, NULL, NULL),
('shop.kitchen', '1798632000000006', 'active', '1', '2026-12-30 13:00:00.000000', NULL, NULL, NULL);
INSERT INTO outbox_queue_message (queue, seq, message_id, subject, headers, payload, stored_at, origin_stream, origin_seq) VALUES
('shop.imports', '1798632000000001', X'01A2F6D9342E73B2AF4AC37EAC201AAD', 'shop.jobs.import', 'ce-specversion: 1.0
ce-id: 01a2f6d9-342e-73b2-af4a-c37eac201aad
ce-type: shop.jobs.import
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-source: shop
', X'7B226E616D65223A22696D706F7274227D', '2026-12-30 12:00:00.000000', 'database', '25'),
('shop.imports', '1798632000000002', X'01A2F6D94C8871F78E594D7858491B6E', 'shop.jobs.import', 'ce-specversion: 1.0
ce-id: 01a2f6d9-4c88-71f7-8e59-4d7858491b6e
ce-type: shop.jobs.import
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-source: shop
', X'7B226E616D65223A2263616E63656C6C656420696D706F7274227D', '2026-12-30 12:00:00.000000', 'database', '26'),
('shop.kitchen', '1798632000000003', X'00000000000000000000000000000003', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 00000000-0000-0000-0000-000000000003
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: slow%20takeaway
ce-source: shop
ce-replyto: shop
', X'7B226E616D65223A22736C6F772074616B6561776179222C22636F75727365223A317D', '2026-12-30 12:00:00.000000', 'database', '7'),
('shop.kitchen', '1798632000000005', X'01A2F6D8ED6D7633B5C130D6EB9B5F76', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d8-ed6d-7633-b5c1-30d6eb9b5f76
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: slow%20and%20burnt
ce-source: shop
ce-correlationid: 01a2f6d8-ea97-77a0-b976-18d250e3fb28
ce-causationid: 01a2f6d8-ea97-77a0-b976-18d250e3fb28
ce-replyto: shop%20meal%20slow%20and%20burnt
', X'7B226E616D65223A22736C6F7720616E64206275726E74222C22636F75727365223A317D', '2026-12-30 12:00:00.000000', 'database', '14'),
('shop.kitchen', '1798632000000006', X'01A2F6D8ED7D7666B4B1B857C8BB8A51', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d8-ed7d-7666-b4b1-b857c8bb8a51
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: slow
ce-source: shop
ce-correlationid: 01a2f6d8-ea90-738e-add9-5a0646aef038
ce-causationid: 01a2f6d8-ea90-738e-add9-5a0646aef038
ce-replyto: shop%20meal%20slow
', X'7B226E616D65223A22736C6F77222C22636F75727365223A317D', '2026-12-30 12:00:00.000000', 'database', '15'),
('shop.meals', '1798632000000012', X'01A2F6D91CDB715081F1901DF0B59500', 'shop.kitchen.cooked', 'ce-specversion: 1.0
ce-id: 01a2f6d9-1cdb-7150-81f1-901df0b59500
ce-type: shop.kitchen.cooked
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: cooked
ce-source: shop
ce-correlationid: 01a2f6d9-033b-7120-a20d-6f6fd802450c
ce-causationid: 01a2f6d9-04bc-7427-b796-004e8d2ebc2a
ce-inreplyto: shop%20meal%20cooked/01a2f6d9-04bc-7427-b796-004e8d2ebc2a
ce-hopcount: 2
', X'7B226E616D65223A22636F6F6B6564222C22636F75727365223A317D', '2026-12-30 12:00:00.000000', 'database', '23'),
('shop.meals', '1798632000000013', X'01A2F6D91D367798B12CBC27A1C2C69B', 'shop.kitchen.cook.dead', 'ce-specversion: 1.0
ce-id: 01a2f6d9-1d36-7798-b12c-bc27a1c2c69b
ce-type: shop.kitchen.cook.dead
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: burnt
ce-source: shop
ce-correlationid: 01a2f6d9-0341-73cf-97ba-0787874ba287
ce-causationid: 01a2f6d9-04c2-7358-82ab-52ca13f4fd5c
ce-inreplyto: shop%20meal%20burnt/01a2f6d9-04c2-7358-82ab-52ca13f4fd5c
ce-hopcount: 2
', X'7B226964223A2230316132663664392D303463322D373335382D383261622D353263613133663466643563222C226576656E745F74797065223A2273686F702E6B69746368656E2E636F6F6B222C2276657273696F6E223A312C227375626A656374223A2273686F702E6B69746368656E2E636F6F6B222C226B6579223A226275726E74222C2273657276696365223A2273686F70222C22636F6E73756D6572223A226B69746368656E222C22726561736F6E223A2272656A6563746564227D', '2026-12-30 12:00:00.000000', 'database', '24'),
('shop.outbox-replies', '1798632000000005', X'01A2F6D91CDB715081F1901DF0B59500', 'shop.kitchen.cooked', 'ce-specversion: 1.0
ce-id: 01a2f6d9-1cdb-7150-81f1-901df0b59500
ce-type: shop.kitchen.cooked
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: cooked
ce-source: shop
ce-correlationid: 01a2f6d9-033b-7120-a20d-6f6fd802450c
ce-causationid: 01a2f6d9-04bc-7427-b796-004e8d2ebc2a
ce-inreplyto: shop%20meal%20cooked/01a2f6d9-04bc-7427-b796-004e8d2ebc2a
ce-hopcount: 2
', X'7B226E616D65223A22636F6F6B6564222C22636F75727365223A317D', '2026-12-30 12:00:00.000000', 'database', '23'),
('shop.outbox-replies', '1798632000000006', X'01A2F6D91D367798B12CBC27A1C2C69B', 'shop.kitchen.cook.dead', 'ce-specversion: 1.0
ce-id: 01a2f6d9-1d36-7798-b12c-bc27a1c2c69b
ce-type: shop.kitchen.cook.dead
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: burnt
ce-source: shop
ce-correlationid: 01a2f6d9-0341-73cf-97ba-0787874ba287
ce-causationid: 01a2f6d9-04c2-7358-82ab-52ca13f4fd5c
ce-inreplyto: shop%20meal%20burnt/01a2f6d9-04c2-7358-82ab-52ca13f4fd5c
ce-hopcount: 2
', X'7B226964223A2230316132663664392D303463322D373335382D383261622D353263613133663466643563222C226576656E745F74797065223A2273686F702E6B69746368656E2E636F6F6B222C2276657273696F6E223A312C227375626A656374223A2273686F702E6B69746368656E2E636F6F6B222C226B6579223A226275726E74222C2273657276696365223A2273686F70222C22636F6E73756D6572223A226B69746368656E222C22726561736F6E223A2272656A6563746564227D', '2026-12-30 12:00:00.000000', 'database', '24');
INSERT INTO outbox_saga (id, service, name, saga_key, status, started_at, status_at, due_at, run, event_type, subject, fingerprint, journal, state) VALUES
(X'0023307600A3560BB13F8C8300733C94', 'shop', 'quote', X'6772616E746564', 'taken', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', NULL, X'01A2F6D8ECAE760DA889367BBA636E31', NULL, NULL, NULL, X'7B2261646472657373223A7B2261736B6572223A2273686F70222C2272657175657374223A2230303030303030302D303030302D303030302D303030302D303030303030303030303034227D2C22636F7272656C6174696F6E5F6964223A2230303030303030302D303030302D303030302D303030302D303030303030303030303034222C226661696C757265223A7B226964223A2230303030303030302D303030302D303030302D303030302D303030303030303030303034222C226576656E745F74797065223A2273686F702E71756F7465732E61736B222C2276657273696F6E223A312C227375626A656374223A2273686F702E71756F7465732E61736B222C226B6579223A226772616E746564222C2273657276696365223A2273686F70222C22636F6E73756D6572223A2271756F746573222C22726561736F6E223A22227D2C22616E6E6F756E63656D656E74223A7B226576656E745F74797065223A2273686F702E71756F7465732E61736B2E64656164222C227375626A656374223A2273686F702E71756F7465732E61736B2E64656164222C2266696C746572223A2273686F702E71756F7465732E61736B2E64656164227D2C22726F77223A2230303233333037362D303061332D353630622D623133662D386338333030373333633934227D', NULL),
(X'13B82D7B6DB85BDF84BF311CFA6F82D1', 'shop', 'meal', X'666F72676F7474656E', 'seen', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', NULL, NULL, NULL, NULL, NULL, NULL, NULL),
(X'16435969A29359189C9FFF1E8809058A', 'shop', 'meal', X'636F6F6B6564', 'open', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', '2026-12-31 12:00:00.000000', X'01A2F6D904B277338709B212476B0343', NULL, NULL, NULL, X'7B227374617274223A2231363434396239392D313265642D353232622D616632662D323132633561616365376134222C226669656C6473223A7B7D2C22646561646C696E6573223A5B7B226D6573736167655F6964223A2230316132663664392D303463612D373465332D613732312D336535373761653331303533222C226576656E745F74797065223A2273686F702E6D65616C732E6F766572647565222C226475655F6174223A22323032362D31322D33315431323A30303A30305A227D5D2C227374657073223A7B2273686F702E6B69746368656E2E636F6F6B223A7B227265706C795F74797065223A2273686F702E6B69746368656E2E636F6F6B6564222C226F70656E223A312C226861735F756E636F756E746564223A66616C73657D7D2C226861735F74616B656E5F7265717565737473223A66616C73652C226D65737361676573223A5B7B226D6573736167655F6964223A2230316132663664392D303333622D373132302D613230642D366636666438303234353063222C226576656E745F74797065223A2273686F702E6D65616C732E6F726465726564222C22636F6E73756D6572223A226D65616C73222C226174223A22323032362D31322D33305431323A30303A30305A222C22656666656374223A2273746172746564222C2273656E74223A7B2273686F702E6B69746368656E2E636F6F6B223A317D7D5D2C226F6D6974746564223A307D', X'7B226E616D65223A22636F6F6B6564222C22636F7572736573223A307D'),
(X'16AAB3205F2D5A32B7D86D2E1880719D', 'shop', 'meal', X'6275726E74', 'seen', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', NULL, NULL, NULL, NULL, NULL, NULL, NULL),
(X'24C0AA54E0C15A7FA16D6FEB378655FC', 'shop', 'meal', X'736572766564', 'seen', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', NULL, NULL, NULL, NULL, NULL, NULL, NULL),
(X'340E02E0DD9F51379726C460677D4E52', 'shop', 'shop.quotes.ask', NULL, 'requested', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', NULL, 'shop.quotes.ask', 'shop.quotes.ask', X'25170B766D575C8391FE789FE4B793EF', NULL, NULL),
(X'345658A7B2795FF9B07AFA3162E5F091', 'shop', 'shop.kitchen.cook', NULL, 'requested', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', NULL, 'shop.kitchen.cook', 'shop.kitchen.cook', X'AE72EF62CE5250CABACB7C07731872C9', NULL, NULL),
(X'3544AC60C8F55A77AEE82B37235155D4', 'shop', 'meal', X'666F72676F7474656E', 'open', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', '2026-12-31 12:00:00.000000', X'01A2F6D8ED49777DA1E5645823B151BA', NULL, NULL, NULL, X'7B227374617274223A2238393134373738352D646264382D356364382D626134312D646530343233623332656337222C226669656C6473223A7B7D2C22646561646C696E6573223A5B7B226D6573736167655F6964223A2230316132663664382D656436652D373437322D626366632D616636363564376635643261222C226576656E745F74797065223A2273686F702E6D65616C732E6F766572647565222C226475655F6174223A22323032362D31322D33315431323A30303A30305A227D5D2C227374657073223A7B7D2C226861735F74616B656E5F7265717565737473223A66616C73652C226D65737361676573223A5B7B226D6573736167655F6964223A2230316132663664382D656138622D373666352D613862632D623838363936326237623832222C226576656E745F74797065223A2273686F702E6D65616C732E6F726465726564222C22636F6E73756D6572223A226D65616C73222C226174223A22323032362D31322D33305431323A30303A30305A222C22656666656374223A2273746172746564227D2C7B226D6573736167655F6964223A2230316132663664382D656438322D373639362D626564632D613938363033303939613962222C226576656E745F74797065223A2273686F702E6D65616C732E72656D696E646572222C22636F6E73756D6572223A226D65616C73222C226174223A22323032362D31322D33305431323A30303A30305A222C22656666656374223A2268616E646C6564227D5D2C226F6D6974746564223A307D', X'7B226E616D65223A22666F72676F7474656E222C22636F7572736573223A307D'),
(X'36351C6318215F868D2F41F5AB87064B', 'shop', 'meal', X'6275726E74', 'open', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', '2026-12-31 12:00:00.000000', X'01A2F6D904BA7528AC97321B2D762257', NULL, NULL, NULL, X'7B227374617274223A2263636665663932372D656132332D356237642D393133632D653533636562316531653235222C226669656C6473223A7B7D2C22646561646C696E6573223A5B7B226D6573736167655F6964223A2230316132663664392D303464612D373535362D383964322D366531326134633033326234222C226576656E745F74797065223A2273686F702E6D65616C732E6F766572647565222C226475655F6174223A22323032362D31322D33315431323A30303A30305A227D5D2C227374657073223A7B2273686F702E6B69746368656E2E636F6F6B223A7B227265706C795F74797065223A2273686F702E6B69746368656E2E636F6F6B6564222C226F70656E223A312C226861735F756E636F756E746564223A66616C73657D7D2C226861735F74616B656E5F7265717565737473223A66616C73652C226D65737361676573223A5B7B226D6573736167655F6964223A2230316132663664392D303334312D373363662D393762612D303738373837346261323837222C226576656E745F74797065223A2273686F702E6D65616C732E6F726465726564222C22636F6E73756D6572223A226D65616C73222C226174223A22323032362D31322D33305431323A30303A30305A222C22656666656374223A2273746172746564222C2273656E74223A7B2273686F702E6B69746368656E2E636F6F6B223A317D7D5D2C226F6D6974746564223A307D', X'7B226E616D65223A226275726E74222C22636F7572736573223A307D'),
(X'3E1A15D0A80154C79D29571B1BF38A07', 'shop', 'meal', X'736C6F77', 'seen', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', NULL, NULL, NULL, NULL, NULL, NULL, NULL),
(X'43174765384B50D7A8729A4AEFE5ED22', 'shop', 'quote', X'72656675736564', 'seen', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', NULL, NULL, NULL, NULL, NULL, NULL, NULL),
(X'5349F9DCBF185062BB8BC9DA6B1B3195', 'shop', 'meal', X'736C6F77', 'open', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', '2026-12-31 12:00:00.000000', X'01A2F6D8ED55702295B8C896C8412FEB', NULL, NULL, NULL, X'7B227374617274223A2265333132346638302D333264612D353131622D623336322D353537626465653835633932222C226669656C6473223A7B7D2C22646561646C696E6573223A5B7B226D6573736167655F6964223A2230316132663664382D656465372D373564372D616666622D616362393666363231616461222C226576656E745F74797065223A2273686F702E6D65616C732E6F766572647565222C226475655F6174223A22323032362D31322D33315431323A30303A30305A227D5D2C227374657073223A7B2273686F702E6B69746368656E2E636F6F6B223A7B227265706C795F74797065223A2273686F702E6B69746368656E2E636F6F6B6564222C226F70656E223A312C226861735F756E636F756E746564223A66616C73657D7D2C226861735F74616B656E5F7265717565737473223A66616C73652C226D65737361676573223A5B7B226D6573736167655F6964223A2230316132663664382D656139302D373338652D616464392D356130363436616566303338222C226576656E745F74797065223A2273686F702E6D65616C732E6F726465726564222C22636F6E73756D6572223A226D65616C73222C226174223A22323032362D31322D33305431323A30303A30305A222C22656666656374223A2273746172746564222C2273656E74223A7B2273686F702E6B69746368656E2E636F6F6B223A317D7D5D2C226F6D6974746564223A307D', X'7B226E616D65223A22736C6F77222C22636F7572736573223A307D'),
(X'59D9D7C3DC8D5C58A6273121E00ED150', 'shop', 'shop.kitchen.cook', NULL, 'failed', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', NULL, NULL, 'shop.kitchen.cook', 'shop.kitchen.cook', X'E484553F45B15A46902DC337D7F2A8D8', X'7B226576656E745F74797065223A2273686F702E6B69746368656E2E636F6F6B2E64656164222C2276657273696F6E223A317D', X'7B226964223A2230303030303030302D303030302D303030302D303030302D303030303030303030303032222C226576656E745F74797065223A2273686F702E6B69746368656E2E636F6F6B222C2276657273696F6E223A312C227375626A656374223A2273686F702E6B69746368656E2E636F6F6B222C226B6579223A2274616B6561776179206275726E74222C2273657276696365223A2273686F70222C22636F6E73756D6572223A226B69746368656E222C22726561736F6E223A2272656A6563746564227D'),
(X'6822DC4A3468545AA6687842ABF80F65', 'shop', 'meal', X'636F6F6B6564', 'awaited', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', X'01A2F6D904B277338709B212476B0343', 'shop.kitchen.cook', 'shop.kitchen.cook', X'705DB2E2EAD152ECBC9BEA6167A2EEC3', NULL, NULL),
(X'732BA48CFF135CB6B8E8D2A6698CBD44', 'shop', 'meal', X'736572766564', 'ended', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', NULL, X'01A2F6D8ED58713E8A6C08E014B9D5F1', NULL, NULL, NULL, X'7B227374617274223A2263393565393932352D356463632D353763642D393463652D663866363964623134353661222C226669656C6473223A7B7D2C22646561646C696E6573223A5B5D2C227374657073223A7B2273686F702E6B69746368656E2E636F6F6B223A7B227265706C795F74797065223A2273686F702E6B69746368656E2E636F6F6B6564222C226F70656E223A302C226861735F756E636F756E746564223A66616C73657D7D2C226861735F74616B656E5F7265717565737473223A66616C73652C226D65737361676573223A5B7B226D6573736167655F6964223A2230316132663664382D656138312D373766322D383032352D363732306662303339313435222C226576656E745F74797065223A2273686F702E6D65616C732E6F726465726564222C22636F6E73756D6572223A226D65616C73222C226174223A22323032362D31322D33305431323A30303A30305A222C22656666656374223A2273746172746564222C2273656E74223A7B2273686F702E6B69746368656E2E636F6F6B223A317D7D2C7B226D6573736167655F6964223A2230316132663664382D656631372D373061312D383134302D383330356361353361363466222C226576656E745F74797065223A2273686F702E6B69746368656E2E636F6F6B6564222C22636F6E73756D6572223A226D65616C73222C226174223A22323032362D31322D33305431323A30303A30305A222C22656666656374223A2268616E646C6564222C2273656E74223A7B2273686F702E6B69746368656E2E636F6F6B223A317D7D2C7B226D6573736167655F6964223A2230316132663664382D663132312D373739632D623763652D633634346464643632333634222C226576656E745F74797065223A2273686F702E6B69746368656E2E636F6F6B6564222C22636F6E73756D6572223A226D65616C73222C226174223A22323032362D31322D33305431323A30303A30305A222C22656666656374223A22656E646564227D5D2C226F6D6974746564223A307D', X'7B226E616D65223A22736572766564222C22636F7572736573223A327D'),
(X'8437812375A1502DAC29AD3FDE06534A', 'shop', 'meal', X'736C6F7720616E64206275726E74', 'seen', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', NULL, NULL, NULL, NULL, NULL, NULL, NULL),
(X'9C99B2DBF9675002995338FA439CF9F3', 'shop', 'meal', X'736572766564', 'closed', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', NULL, NULL, 'shop.kitchen.cook', 'shop.kitchen.cook', X'F18A15521497522F7F69E617F5635274', NULL, NULL),
(X'A1467DE6A30D5FB1B5B473A870E06777', 'shop', 'quote', X'72656675736564', 'taken', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', NULL, X'01A2F6D8ED4B7706B08270065C99F8A5', NULL, NULL, NULL, X'7B2261646472657373223A7B2261736B6572223A2273686F70222C2272657175657374223A2230303030303030302D303030302D303030302D303030302D303030303030303030303035227D2C22636F7272656C6174696F6E5F6964223A2230303030303030302D303030302D303030302D303030302D303030303030303030303035222C226661696C757265223A7B226964223A2230303030303030302D303030302D303030302D303030302D303030303030303030303035222C226576656E745F74797065223A2273686F702E71756F7465732E61736B222C2276657273696F6E223A312C227375626A656374223A2273686F702E71756F7465732E61736B222C226B6579223A2272656675736564222C2273657276696365223A2273686F70222C22636F6E73756D6572223A2271756F746573222C22726561736F6E223A22227D2C22616E6E6F756E63656D656E74223A7B226576656E745F74797065223A2273686F702E71756F7465732E61736B2E64656164222C227375626A656374223A2273686F702E71756F7465732E61736B2E64656164222C2266696C746572223A2273686F702E71756F7465732E61736B2E64656164227D2C22726F77223A2261313436376465362D613330642D356662312D623562342D373361383730653036373737227D', NULL),
(X'A3D8D7FCE4AC54BEBF548D6C0193C25B', 'shop', 'quote', X'6772616E746564', 'open', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', NULL, X'01A2F6D8ECAE760DA889367BBA636E31', NULL, NULL, NULL, X'7B227374617274223A2263386439363030612D376630362D356434632D616162642D373332623431373034376434222C226669656C6473223A7B7D2C22646561646C696E6573223A5B5D2C227374657073223A7B7D2C226861735F74616B656E5F7265717565737473223A747275652C226D65737361676573223A5B7B226D6573736167655F6964223A2230303030303030302D303030302D303030302D303030302D303030303030303030303034222C226576656E745F74797065223A2273686F702E71756F7465732E61736B222C22636F6E73756D6572223A2271756F746573222C226174223A22323032362D31322D33305431323A30303A30305A222C22656666656374223A2273746172746564227D5D2C226F6D6974746564223A307D', X'7B2261736B6572223A7B2261646472657373223A7B2261736B6572223A2273686F70222C2272657175657374223A2230303030303030302D303030302D303030302D303030302D303030303030303030303034227D2C22636F7272656C6174696F6E5F6964223A2230303030303030302D303030302D303030302D303030302D303030303030303030303034222C226661696C757265223A7B226964223A2230303030303030302D303030302D303030302D303030302D303030303030303030303034222C226576656E745F74797065223A2273686F702E71756F7465732E61736B222C2276657273696F6E223A312C227375626A656374223A2273686F702E71756F7465732E61736B222C226B6579223A226772616E746564222C2273657276696365223A2273686F70222C22636F6E73756D6572223A2271756F746573222C22726561736F6E223A22227D2C22616E6E6F756E63656D656E74223A7B226576656E745F74797065223A2273686F702E71756F7465732E61736B2E64656164222C227375626A656374223A2273686F702E71756F7465732E61736B2E64656164222C2266696C746572223A2273686F702E71756F7465732E61736B2E64656164227D2C22726F77223A2230303233333037362D303061332D353630622D623133662D386338333030373333633934227D7D'),
(X'AD9972A0649850DA918E437776F9D6F4', 'shop', 'meal', X'736572766564', 'closed', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', NULL, NULL, 'shop.kitchen.cook', 'shop.kitchen.cook', X'B263522AA6D75A9549CF90F97A405DFF', NULL, NULL),
(X'B02F4E2FE52C5A3AADA36CB5DF2BDD80', 'shop', 'quote', X'6772616E746564', 'seen', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', NULL, NULL, NULL, NULL, NULL, NULL, NULL),
(X'B1C127ADFEBE57D4B5BE1A3A7EEECCFC', 'shop', 'meal', X'6275726E74', 'awaited', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', X'01A2F6D904BA7528AC97321B2D762257', 'shop.kitchen.cook', 'shop.kitchen.cook', X'93F6ABC721A65A7D98486B97DCAA946F', NULL, NULL),
(X'B5970B9105A357B0BE1E7F48220E28E2', 'shop', 'shop.kitchen.cook', NULL, 'replied', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', NULL, NULL, 'shop.kitchen.cook', 'shop.kitchen.cook', X'3E5D04F1DF0E5A0698D51E4C914A0EB4', X'7B226576656E745F74797065223A2273686F702E6B69746368656E2E636F6F6B6564222C2276657273696F6E223A317D', X'7B226E616D65223A2274616B6561776179222C22636F75727365223A317D'),
(X'B60E00AB7C235AC791ABA862506923C5', 'shop', 'meal', X'736C6F7720616E64206275726E74', 'awaited', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', X'01A2F6D8ED4D714E8798F8D609EA4A72', 'shop.kitchen.cook', 'shop.kitchen.cook', X'0FFBCFD41F2D57208C1A4A19599A6B4F', NULL, NULL),
(X'BFA2E531D1945E15827CFF1E59D1AAEB', 'shop', 'meal', X'736C6F7720616E64206275726E74', 'open', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', '2026-12-31 12:00:00.000000', X'01A2F6D8ED4D714E8798F8D609EA4A72', NULL, NULL, NULL, X'7B227374617274223A2265303136313866652D333735612D353737352D613837372D666464666232383034313032222C226669656C6473223A7B7D2C22646561646C696E6573223A5B7B226D6573736167655F6964223A2230316132663664382D656464302D373536362D616230652D653338623266333965303832222C226576656E745F74797065223A2273686F702E6D65616C732E6F766572647565222C226475655F6174223A22323032362D31322D33315431323A30303A30305A227D5D2C227374657073223A7B2273686F702E6B69746368656E2E636F6F6B223A7B227265706C795F74797065223A2273686F702E6B69746368656E2E636F6F6B6564222C226F70656E223A312C226861735F756E636F756E746564223A66616C73657D7D2C226861735F74616B656E5F7265717565737473223A66616C73652C226D65737361676573223A5B7B226D6573736167655F6964223A2230316132663664382D656139372D373761302D623937362D313864323530653366623238222C226576656E745F74797065223A2273686F702E6D65616C732E6F726465726564222C22636F6E73756D6572223A226D65616C73222C226174223A22323032362D31322D33305431323A30303A30305A222C22656666656374223A2273746172746564222C2273656E74223A7B2273686F702E6B69746368656E2E636F6F6B223A317D7D5D2C226F6D6974746564223A307D', X'7B226E616D65223A22736C6F7720616E64206275726E74222C22636F7572736573223A307D'),
(X'C2A5215D1865578C968FA75AEBD0CFB2', 'shop', 'quote', X'72656675736564', 'open', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', NULL, X'01A2F6D8ED4B7706B08270065C99F8A5', NULL, NULL, NULL, X'7B227374617274223A2234306261373638332D316436302D353135352D623034302D313636653336356539636262222C226669656C6473223A7B7D2C22646561646C696E6573223A5B5D2C227374657073223A7B7D2C226861735F74616B656E5F7265717565737473223A747275652C226D65737361676573223A5B7B226D6573736167655F6964223A2230303030303030302D303030302D303030302D303030302D303030303030303030303035222C226576656E745F74797065223A2273686F702E71756F7465732E61736B222C22636F6E73756D6572223A2271756F746573222C226174223A22323032362D31322D33305431323A30303A30305A222C22656666656374223A2273746172746564227D5D2C226F6D6974746564223A307D', X'7B2261736B6572223A7B2261646472657373223A7B2261736B6572223A2273686F70222C2272657175657374223A2230303030303030302D303030302D303030302D303030302D303030303030303030303035227D2C22636F7272656C6174696F6E5F6964223A2230303030303030302D303030302D303030302D303030302D303030303030303030303035222C226661696C757265223A7B226964223A2230303030303030302D303030302D303030302D303030302D303030303030303030303035222C226576656E745F74797065223A2273686F702E71756F7465732E61736B222C2276657273696F6E223A312C227375626A656374223A2273686F702E71756F7465732E61736B222C226B6579223A2272656675736564222C2273657276696365223A2273686F70222C22636F6E73756D6572223A2271756F746573222C22726561736F6E223A22227D2C22616E6E6F756E63656D656E74223A7B226576656E745F74797065223A2273686F702E71756F7465732E61736B2E64656164222C227375626A656374223A2273686F702E71756F7465732E61736B2E64656164222C2266696C746572223A2273686F702E71756F7465732E61736B2E64656164227D2C22726F77223A2261313436376465362D613330642D356662312D623562342D373361383730653036373737227D7D'),
(X'E6BBE006A9E85D5EAE47751D59CA28CE', 'shop', 'meal', X'636F6F6B6564', 'seen', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', NULL, NULL, NULL, NULL, NULL, NULL, NULL),
(X'E9534EC680D35484B383BAAA3D40784C', 'shop', 'meal', X'736C6F77', 'awaited', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', X'01A2F6D8ED55702295B8C896C8412FEB', 'shop.kitchen.cook', 'shop.kitchen.cook', X'4DC8EAFC2E985779AEB8392BEE5D275E', NULL, NULL),
(X'EF6E056899765CE39D3EF70504D83127', 'shop', 'shop.quotes.ask', NULL, 'requested', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', NULL, 'shop.quotes.ask', 'shop.quotes.ask', X'D75BB15F433358DAB86B05910EC2F01F', NULL, NULL);
INSERT INTO outbox_stream (singleton, last_seq, pruned_seq) VALUES
('1', '26', '0');
INSERT INTO outbox_stream_message (seq, message_id, subject, headers, payload, stored_at) VALUES
('1', X'01A2F6D8EA8177F280256720FB039145', 'shop.meals.ordered', 'ce-specversion: 1.0
ce-id: 01a2f6d8-ea81-77f2-8025-6720fb039145
ce-type: shop.meals.ordered
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: served
ce-source: shop
', X'7B226E616D65223A22736572766564227D', '2026-12-30 12:00:00.000000'),
('2', X'01A2F6D8EA8B76F5A8BCB886962B7B82', 'shop.meals.ordered', 'ce-specversion: 1.0
ce-id: 01a2f6d8-ea8b-76f5-a8bc-b886962b7b82
ce-type: shop.meals.ordered
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: forgotten
ce-source: shop
', X'7B226E616D65223A22666F72676F7474656E227D', '2026-12-30 12:00:00.000000'),
('3', X'01A2F6D8EA90738EADD95A0646AEF038', 'shop.meals.ordered', 'ce-specversion: 1.0
ce-id: 01a2f6d8-ea90-738e-add9-5a0646aef038
ce-type: shop.meals.ordered
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: slow
ce-source: shop
', X'7B226E616D65223A22736C6F77227D', '2026-12-30 12:00:00.000000'),
('4', X'01A2F6D8EA9777A0B97618D250E3FB28', 'shop.meals.ordered', 'ce-specversion: 1.0
ce-id: 01a2f6d8-ea97-77a0-b976-18d250e3fb28
ce-type: shop.meals.ordered
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: slow%20and%20burnt
ce-source: shop
', X'7B226E616D65223A22736C6F7720616E64206275726E74227D', '2026-12-30 12:00:00.000000'),
('5', X'00000000000000000000000000000001', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 00000000-0000-0000-0000-000000000001
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: takeaway
ce-source: shop
ce-replyto: shop
', X'7B226E616D65223A2274616B6561776179222C22636F75727365223A317D', '2026-12-30 12:00:00.000000'),
('6', X'00000000000000000000000000000002', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 00000000-0000-0000-0000-000000000002
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: takeaway%20burnt
ce-source: shop
ce-replyto: shop
', X'7B226E616D65223A2274616B6561776179206275726E74222C22636F75727365223A317D', '2026-12-30 12:00:00.000000'),
('7', X'00000000000000000000000000000003', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 00000000-0000-0000-0000-000000000003
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: slow%20takeaway
ce-source: shop
ce-replyto: shop
', X'7B226E616D65223A22736C6F772074616B6561776179222C22636F75727365223A317D', '2026-12-30 12:00:00.000000'),
('8', X'00000000000000000000000000000004', 'shop.quotes.ask', 'ce-specversion: 1.0
ce-id: 00000000-0000-0000-0000-000000000004
ce-type: shop.quotes.ask
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: granted
ce-source: shop
ce-replyto: shop
', X'7B226E616D65223A226772616E746564227D', '2026-12-30 12:00:00.000000'),
('9', X'00000000000000000000000000000005', 'shop.quotes.ask', 'ce-specversion: 1.0
ce-id: 00000000-0000-0000-0000-000000000005
ce-type: shop.quotes.ask
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: refused
ce-source: shop
ce-replyto: shop
', X'7B226E616D65223A2272656675736564227D', '2026-12-30 12:00:00.000000'),
('10', X'01A2F6D8ECB37215828CA47C00944D93', 'shop.kitchen.cook.dead', 'ce-specversion: 1.0
ce-id: 01a2f6d8-ecb3-7215-828c-a47c00944d93
ce-type: shop.kitchen.cook.dead
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: takeaway%20burnt
ce-source: shop
ce-correlationid: 00000000-0000-0000-0000-000000000002
ce-causationid: 00000000-0000-0000-0000-000000000002
ce-inreplyto: shop/00000000-0000-0000-0000-000000000002
', X'7B226964223A2230303030303030302D303030302D303030302D303030302D303030303030303030303032222C226576656E745F74797065223A2273686F702E6B69746368656E2E636F6F6B222C2276657273696F6E223A312C227375626A656374223A2273686F702E6B69746368656E2E636F6F6B222C226B6579223A2274616B6561776179206275726E74222C2273657276696365223A2273686F70222C22636F6E73756D6572223A226B69746368656E222C22726561736F6E223A2272656A6563746564227D', '2026-12-30 12:00:00.000000'),
('11', X'01A2F6D8EC8B770CB0EB222725349819', 'shop.kitchen.cooked', 'ce-specversion: 1.0
ce-id: 01a2f6d8-ec8b-770c-b0eb-222725349819
ce-type: shop.kitchen.cooked
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: takeaway
ce-source: shop
ce-correlationid: 00000000-0000-0000-0000-000000000001
ce-causationid: 00000000-0000-0000-0000-000000000001
ce-inreplyto: shop/00000000-0000-0000-0000-000000000001
', X'7B226E616D65223A2274616B6561776179222C22636F75727365223A317D', '2026-12-30 12:00:00.000000'),
('12', X'01A2F6D8ED827696BEDCA98603099A9B', 'shop.meals.reminder', 'ce-specversion: 1.0
ce-id: 01a2f6d8-ed82-7696-bedc-a98603099a9b
ce-type: shop.meals.reminder
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: forgotten
ce-source: shop
ce-correlationid: 01a2f6d8-ea8b-76f5-a8bc-b886962b7b82
ce-causationid: 01a2f6d8-ea8b-76f5-a8bc-b886962b7b82
ce-sagadeadline: shop%20meal%20forgotten
', X'7B226E616D65223A22666F72676F7474656E227D', '2026-12-30 12:00:00.000000'),
('13', X'01A2F6D8ED6F7276BF299CF112351175', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d8-ed6f-7276-bf29-9cf112351175
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: served
ce-source: shop
ce-correlationid: 01a2f6d8-ea81-77f2-8025-6720fb039145
ce-causationid: 01a2f6d8-ea81-77f2-8025-6720fb039145
ce-replyto: shop%20meal%20served
', X'7B226E616D65223A22736572766564222C22636F75727365223A317D', '2026-12-30 12:00:00.000000'),
('14', X'01A2F6D8ED6D7633B5C130D6EB9B5F76', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d8-ed6d-7633-b5c1-30d6eb9b5f76
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: slow%20and%20burnt
ce-source: shop
ce-correlationid: 01a2f6d8-ea97-77a0-b976-18d250e3fb28
ce-causationid: 01a2f6d8-ea97-77a0-b976-18d250e3fb28
ce-replyto: shop%20meal%20slow%20and%20burnt
', X'7B226E616D65223A22736C6F7720616E64206275726E74222C22636F75727365223A317D', '2026-12-30 12:00:00.000000'),
('15', X'01A2F6D8ED7D7666B4B1B857C8BB8A51', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d8-ed7d-7666-b4b1-b857c8bb8a51
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: slow
ce-source: shop
ce-correlationid: 01a2f6d8-ea90-738e-add9-5a0646aef038
ce-causationid: 01a2f6d8-ea90-738e-add9-5a0646aef038
ce-replyto: shop%20meal%20slow
', X'7B226E616D65223A22736C6F77222C22636F75727365223A317D', '2026-12-30 12:00:00.000000'),
('16', X'01A2F6D8EF1770A181408305CA53A64F', 'shop.kitchen.cooked', 'ce-specversion: 1.0
ce-id: 01a2f6d8-ef17-70a1-8140-8305ca53a64f
ce-type: shop.kitchen.cooked
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: served
ce-source: shop
ce-correlationid: 01a2f6d8-ea81-77f2-8025-6720fb039145
ce-causationid: 01a2f6d8-ed6f-7276-bf29-9cf112351175
ce-inreplyto: shop%20meal%20served/01a2f6d8-ed6f-7276-bf29-9cf112351175
ce-hopcount: 2
', X'7B226E616D65223A22736572766564222C22636F75727365223A317D', '2026-12-30 12:00:00.000000'),
('17', X'01A2F6D8F0D27471A7654DC099AA957D', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d8-f0d2-7471-a765-4dc099aa957d
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: served
ce-source: shop
ce-correlationid: 01a2f6d8-ea81-77f2-8025-6720fb039145
ce-causationid: 01a2f6d8-ef17-70a1-8140-8305ca53a64f
ce-replyto: shop%20meal%20served
ce-hopcount: 3
', X'7B226E616D65223A22736572766564222C22636F75727365223A327D', '2026-12-30 12:00:00.000000'),
('18', X'01A2F6D8F121779CB7CEC644DDD62364', 'shop.kitchen.cooked', 'ce-specversion: 1.0
ce-id: 01a2f6d8-f121-779c-b7ce-c644ddd62364
ce-type: shop.kitchen.cooked
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: served
ce-source: shop
ce-correlationid: 01a2f6d8-ea81-77f2-8025-6720fb039145
ce-causationid: 01a2f6d8-f0d2-7471-a765-4dc099aa957d
ce-inreplyto: shop%20meal%20served/01a2f6d8-f0d2-7471-a765-4dc099aa957d
ce-hopcount: 4
', X'7B226E616D65223A22736572766564222C22636F75727365223A327D', '2026-12-30 12:00:00.000000'),
('19', X'01A2F6D9033B7120A20D6F6FD802450C', 'shop.meals.ordered', 'ce-specversion: 1.0
ce-id: 01a2f6d9-033b-7120-a20d-6f6fd802450c
ce-type: shop.meals.ordered
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: cooked
ce-source: shop
', X'7B226E616D65223A22636F6F6B6564227D', '2026-12-30 12:00:00.000000'),
('20', X'01A2F6D9034173CF97BA0787874BA287', 'shop.meals.ordered', 'ce-specversion: 1.0
ce-id: 01a2f6d9-0341-73cf-97ba-0787874ba287
ce-type: shop.meals.ordered
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: burnt
ce-source: shop
', X'7B226E616D65223A226275726E74227D', '2026-12-30 12:00:00.000000'),
('21', X'01A2F6D904BC7427B796004E8D2EBC2A', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d9-04bc-7427-b796-004e8d2ebc2a
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: cooked
ce-source: shop
ce-correlationid: 01a2f6d9-033b-7120-a20d-6f6fd802450c
ce-causationid: 01a2f6d9-033b-7120-a20d-6f6fd802450c
ce-replyto: shop%20meal%20cooked
', X'7B226E616D65223A22636F6F6B6564222C22636F75727365223A317D', '2026-12-30 12:00:00.000000'),
('22', X'01A2F6D904C2735882AB52CA13F4FD5C', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d9-04c2-7358-82ab-52ca13f4fd5c
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: burnt
ce-source: shop
ce-correlationid: 01a2f6d9-0341-73cf-97ba-0787874ba287
ce-causationid: 01a2f6d9-0341-73cf-97ba-0787874ba287
ce-replyto: shop%20meal%20burnt
', X'7B226E616D65223A226275726E74222C22636F75727365223A317D', '2026-12-30 12:00:00.000000'),
('23', X'01A2F6D91CDB715081F1901DF0B59500', 'shop.kitchen.cooked', 'ce-specversion: 1.0
ce-id: 01a2f6d9-1cdb-7150-81f1-901df0b59500
ce-type: shop.kitchen.cooked
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: cooked
ce-source: shop
ce-correlationid: 01a2f6d9-033b-7120-a20d-6f6fd802450c
ce-causationid: 01a2f6d9-04bc-7427-b796-004e8d2ebc2a
ce-inreplyto: shop%20meal%20cooked/01a2f6d9-04bc-7427-b796-004e8d2ebc2a
ce-hopcount: 2
', X'7B226E616D65223A22636F6F6B6564222C22636F75727365223A317D', '2026-12-30 12:00:00.000000'),
('24', X'01A2F6D91D367798B12CBC27A1C2C69B', 'shop.kitchen.cook.dead', 'ce-specversion: 1.0
ce-id: 01a2f6d9-1d36-7798-b12c-bc27a1c2c69b
ce-type: shop.kitchen.cook.dead
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: burnt
ce-source: shop
ce-correlationid: 01a2f6d9-0341-73cf-97ba-0787874ba287
ce-causationid: 01a2f6d9-04c2-7358-82ab-52ca13f4fd5c
ce-inreplyto: shop%20meal%20burnt/01a2f6d9-04c2-7358-82ab-52ca13f4fd5c
ce-hopcount: 2
', X'7B226964223A2230316132663664392D303463322D373335382D383261622D353263613133663466643563222C226576656E745F74797065223A2273686F702E6B69746368656E2E636F6F6B222C2276657273696F6E223A312C227375626A656374223A2273686F702E6B69746368656E2E636F6F6B222C226B6579223A226275726E74222C2273657276696365223A2273686F70222C22636F6E73756D6572223A226B69746368656E222C22726561736F6E223A2272656A6563746564227D', '2026-12-30 12:00:00.000000'),
('25', X'01A2F6D9342E73B2AF4AC37EAC201AAD', 'shop.jobs.import', 'ce-specversion: 1.0
ce-id: 01a2f6d9-342e-73b2-af4a-c37eac201aad
ce-type: shop.jobs.import
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-source: shop
', X'7B226E616D65223A22696D706F7274227D', '2026-12-30 12:00:00.000000'),
('26', X'01A2F6D94C8871F78E594D7858491B6E', 'shop.jobs.import', 'ce-specversion: 1.0
ce-id: 01a2f6d9-4c88-71f7-8e59-4d7858491b6e
ce-type: shop.jobs.import
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-source: shop
', X'7B226E616D65223A2263616E63656C6C656420696D706F7274227D', '2026-12-30 12:00:00.000000');
INSERT INTO effects (effect) VALUES
('forgotten: reminded'),
('served: 2 courses'),
('import: chunk 1');
