-- The scripts and the rows of commit ccbfc3f5, after the script v1. Never change this file.
ALTER TABLE `outbox_queue_claim` ADD COLUMN job_hash BIGINT, LOCK = NONE;

ALTER TABLE `outbox_queue_claim` ADD COLUMN running_until DATETIME(6), LOCK = NONE;

CREATE INDEX `outbox_queue_claim_running` ON `outbox_queue_claim` (running_until) LOCK = NONE;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_queue_claim', 2, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_queue_claim' AND version = 2);
CREATE TABLE IF NOT EXISTS `outbox_saga` (
    id BINARY(16) NOT NULL PRIMARY KEY,
    service VARCHAR(64) NOT NULL,
    name VARCHAR(255) NOT NULL,
    saga_key VARBINARY(255),
    status VARCHAR(32) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
    started_at DATETIME(6) NOT NULL,
    status_at DATETIME(6) NOT NULL,
    journal LONGBLOB,
    state LONGBLOB,
    KEY `outbox_saga_status` (service, status, status_at, name)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin
COMMENT = 'outbox (messaging library): the states of sagas, and the replies to requests. Deleting a row loses its saga.';

SELECT t.id, t.service, t.name, t.saga_key, t.status, t.started_at, t.status_at, t.journal, t.state FROM `outbox_saga` AS t WHERE 1 = 0;

INSERT INTO `outbox_migration` (table_name, version, applied_at) SELECT 'outbox_saga', 1, UTC_TIMESTAMP(6) FROM DUAL WHERE NOT EXISTS (SELECT 1 FROM `outbox_migration` WHERE table_name = 'outbox_saga' AND version = 1);
INSERT INTO outbox_attempt (message_id, consumer, attempts, open_starts, isolated_starts, uncounted, waits, transaction_ended, first_error, last_error, last_start, last_end, exclusive_until, waiting_since, first_failed_at, last_failed_at, changed_at, event_id, event_type, ordering_key, next_attempt_at, receipt, request) VALUES
(X'2DA71E2E7FAE5E34B378F1F159E6EEA9', 'shop.kitchen', '1', '0', '0', '0', NULL, NULL, 'the handler failed: the oven is cold', 'the handler failed: the oven is cold', X'01A2F6D21EFE75A4AC19806BE2942B4D', X'01A2F6D21EFE75A4AC19806BE2942B4D', NULL, NULL, '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', X'00000000000000000000000000000003', 'shop.kitchen.cook', 'slow takeaway', '2026-12-30 13:00:00.000000', 'queue shop.kitchen 1798632000000003', NULL),
(X'50981B35BA3A5CF3A33FA42F80EDE655', 'shop.meals', '0', '0', '0', '0', '1', NULL, 'the handler failed: the message waits for the start of its saga `meal`: the start is late, is a dead letter, or has another key. Or the saga has ended, and was pruned', 'the handler failed: the message waits for the start of its saga `meal`: the start is late, is a dead letter, or has another key. Or the saga has ended, and was pruned', NULL, X'01A2F6D2205B73BDA91267AE997AF8CD', NULL, '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', X'01A2F6D21F1B72A1898E3DFF0F01E7F1', 'shop.kitchen.cooked', 'takeaway', '2026-12-30 12:00:00.020000', 'queue shop.meals 1798632000000007', NULL),
(X'75133B1D14165E2084BC78A96A4EA630', 'shop.kitchen', '1', '0', '0', '0', NULL, NULL, 'the handler failed: the oven is cold', 'the handler failed: the oven is cold', X'01A2F6D2203A758D89221FC024987A94', X'01A2F6D2203A758D89221FC024987A94', NULL, NULL, '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', X'01A2F6D21FC175799EA0F143FED38C6A', 'shop.kitchen.cook', 'slow', '2026-12-30 13:00:00.000000', 'queue shop.kitchen 1798632000000006', NULL),
(X'781238DF42805DF198D3879ED0BCA811', 'shop.kitchen', '1', '0', '0', '0', NULL, NULL, 'the handler failed: the oven is cold', 'the handler failed: the oven is cold', X'01A2F6D21FE573DEB71A75387CF38D4B', X'01A2F6D21FE573DEB71A75387CF38D4B', NULL, NULL, '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', X'01A2F6D21F2170EBBC5139C16DFD5037', 'shop.kitchen.cook', 'slow and burnt', '2026-12-30 13:00:00.000000', 'queue shop.kitchen 1798632000000004', NULL),
(X'8EAA453534275C288543B53D7FA852E9', 'shop.meals', '0', '0', '0', '0', '1', NULL, 'the handler failed: the message waits for the start of its saga `meal`: the start is late, is a dead letter, or has another key. Or the saga has ended, and was pruned', 'the handler failed: the message waits for the start of its saga `meal`: the start is late, is a dead letter, or has another key. Or the saga has ended, and was pruned', NULL, X'01A2F6D22006768CA4A19F62B0804E98', NULL, '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', X'01A2F6D21F59705BAA58345B46C11F09', 'shop.kitchen.cook.dead', 'takeaway burnt', '2026-12-30 12:00:00.020000', 'queue shop.meals 1798632000000005', NULL);
INSERT INTO outbox_dead_letter (number, service, consumer, fingerprint, state, message_id, subject, headers, payload, stored_at, origin_stream, origin_seq, reason, error, first_error, attempts, deliveries, first_failed_at, dead_at, chain, blocking_seq, replays, replay_at, replay_deliveries, paced_by, entry, discarded_at, has_copy, copy_outdated_at) VALUES
('1', 'shop', 'shop.kitchen', X'06D7F7F6C5265E85F177ECF6D64350EE', 'dead', X'00000000000000000000000000000002', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 00000000-0000-0000-0000-000000000002
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: takeaway%20burnt
ce-source: shop
ce-replyto: shop
outbox-announcement: 01a2f6d2-1f59-705b-aa58-345b46c11f09
', X'7B226E616D65223A2274616B6561776179206275726E74222C22636F75727365223A317D', '2026-12-30 12:00:00.000000', 'database', '6', 'rejected', 'the handler rejected the message: it is burnt', NULL, '1', '1', '2026-12-30 12:00:00.000000', '2027-01-08 19:41:35.449353', '-6097427633766284323', NULL, '0', NULL, '0', NULL, NULL, NULL, '0', NULL),
('2', 'shop', 'shop.kitchen', X'65638AABC4AB562AB6FEE77165CE5116', 'dead', X'01A2F6D2371A77B79A12E0A78E56034B', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d2-371a-77b7-9a12-e0a78e56034b
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: burnt
ce-source: shop
ce-correlationid: 01a2f6d2-363a-72c6-8fee-e422345b985d
ce-causationid: 01a2f6d2-363a-72c6-8fee-e422345b985d
outbox-announcement: 01a2f6d2-4ef7-72df-a139-5a7ebc9b6b80
', X'7B226E616D65223A226275726E74222C22636F75727365223A317D', '2026-12-30 12:00:00.000000', 'database', '22', 'rejected', 'the handler rejected the message: it is burnt', NULL, '1', '1', '2026-12-30 12:00:00.000000', '2027-01-08 19:41:47.638963', '-3421109754342344492', NULL, '0', NULL, '0', NULL, NULL, NULL, '0', NULL);
INSERT INTO outbox_event (seq, message_id, event_type, event_version, subject, ordering_key, headers, payload, occurred_at, service, attempts, first_error) VALUES
('25', X'01A2F6D2663A7360A6CEA5423D96B325', 'shop.meals.ordered', '1', 'shop.meals.ordered', X'756E7075626C6973686564', 'ce-source: shop
', X'7B226E616D65223A22756E7075626C6973686564227D', '2026-12-30 12:00:00.000000', 'shop', NULL, NULL);
INSERT INTO outbox_held (id, target, seq, reason, blocks_key, due_at, attempts, first_error, last_error, held_at, changed_at, timer_name, copies, entry, message_id, event_type, event_version, subject, ordering_key, headers, payload, occurred_at, service) VALUES
('1', 'default', NULL, 'scheduled', '0', '2026-12-31 12:00:00.000000', '0', NULL, NULL, '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', NULL, '1', NULL, X'01A2F6D21F4374DAAE0E941C915435F4', 'shop.meals.overdue', '1', 'shop.meals.overdue', X'736C6F7720616E64206275726E74', 'ce-source: shop
ce-correlationid: 01a2f6d2-1e0d-738f-a89c-96c9816783fa
ce-causationid: 01a2f6d2-1e0d-738f-a89c-96c9816783fa
ce-sagadeadline: shop%20meal%20slow%20and%20burnt
', X'7B226E616D65223A22736C6F7720616E64206275726E74227D', '2026-12-30 12:00:00.000000', 'shop'),
('2', 'default', NULL, 'scheduled', '0', '2026-12-31 12:00:00.000000', '0', NULL, NULL, '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', NULL, '1', NULL, X'01A2F6D21F8C71FE800CD2BF7D088EF3', 'shop.meals.overdue', '1', 'shop.meals.overdue', X'666F72676F7474656E', 'ce-source: shop
ce-correlationid: 01a2f6d2-1e09-75eb-bd74-9d984a52b410
ce-causationid: 01a2f6d2-1e09-75eb-bd74-9d984a52b410
ce-sagadeadline: shop%20meal%20forgotten
', X'7B226E616D65223A22666F72676F7474656E227D', '2026-12-30 12:00:00.000000', 'shop'),
('4', 'default', NULL, 'scheduled', '0', '2026-12-31 12:00:00.000000', '0', NULL, NULL, '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', NULL, '1', NULL, X'01A2F6D21FDD7661B43C34EFA99349B1', 'shop.meals.overdue', '1', 'shop.meals.overdue', X'736C6F77', 'ce-source: shop
ce-correlationid: 01a2f6d2-1e0b-7467-882c-64dd6eb34c12
ce-causationid: 01a2f6d2-1e0b-7467-882c-64dd6eb34c12
ce-sagadeadline: shop%20meal%20slow
', X'7B226E616D65223A22736C6F77227D', '2026-12-30 12:00:00.000000', 'shop'),
('5', 'default', NULL, 'scheduled', '0', '2026-12-31 12:00:00.000000', '0', NULL, NULL, '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', NULL, '1', NULL, X'01A2F6D2372072108102A24A30327721', 'shop.meals.overdue', '1', 'shop.meals.overdue', X'6275726E74', 'ce-source: shop
ce-correlationid: 01a2f6d2-363a-72c6-8fee-e422345b985d
ce-causationid: 01a2f6d2-363a-72c6-8fee-e422345b985d
ce-sagadeadline: shop%20meal%20burnt
', X'7B226E616D65223A226275726E74227D', '2026-12-30 12:00:00.000000', 'shop'),
('6', 'default', NULL, 'scheduled', '0', '2026-12-31 12:00:00.000000', '0', NULL, NULL, '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', NULL, '1', NULL, X'01A2F6D2371B71AEB230721DB85472A4', 'shop.meals.overdue', '1', 'shop.meals.overdue', X'636F6F6B6564', 'ce-source: shop
ce-correlationid: 01a2f6d2-3636-7434-9dba-a370f04f9e22
ce-causationid: 01a2f6d2-3636-7434-9dba-a370f04f9e22
ce-sagadeadline: shop%20meal%20cooked
', X'7B226E616D65223A22636F6F6B6564227D', '2026-12-30 12:00:00.000000', 'shop');
INSERT INTO outbox_inbox (message_id, consumer, processed_at, fingerprint, unfinished, discarded) VALUES
(X'00000000000000000000000000000001', 'shop.kitchen', '2026-12-30 12:00:00.000000', X'9E83A0E4642759C93295E58CF3345B02', '0', '0'),
(X'00000000000000000000000000000004', 'shop.quotes', '2026-12-30 12:00:00.000000', X'096D22DF61E558D966F8B280B1415B04', '0', '0'),
(X'00000000000000000000000000000005', 'shop.quotes', '2026-12-30 12:00:00.000000', X'E794E3922944530B583D37167E0D5FA9', '0', '0'),
(X'01A2F6D21E067449910CF2316266539B', 'shop.meals', '2026-12-30 12:00:00.000000', X'CE2DC6B6A52B54474B2D3DEC9CD45130', '0', '0'),
(X'01A2F6D21E0975EBBD749D984A52B410', 'shop.meals', '2026-12-30 12:00:00.000000', X'5BFCE0267E1D514A5A2F4E2569DF585A', '0', '0'),
(X'01A2F6D21E0B7467882C64DD6EB34C12', 'shop.meals', '2026-12-30 12:00:00.000000', X'1CD17DFA6BD85B3C2C55C67BBA3D5B75', '0', '0'),
(X'01A2F6D21E0D738FA89C96C9816783FA', 'shop.meals', '2026-12-30 12:00:00.000000', X'8071BC78AF645B8AC59ABD2E911E5DD6', '0', '0'),
(X'01A2F6D21F8E776B936DF240BFDCBF27', 'shop.meals', '2026-12-30 12:00:00.000000', X'3C8DA2D92CD25E45DBD5B9347EB05AE4', '0', '0'),
(X'01A2F6D21FB7726FA1D4243FBBC20E80', 'shop.kitchen', '2026-12-30 12:00:00.000000', X'E006EEE3C3DB53D8A49F351BF4EE5420', '0', '0'),
(X'01A2F6D2201C742781E8C4649FCAB726', 'shop.meals', '2026-12-30 12:00:00.000000', X'FCE5592C7300558D49CF90F97A405DFF', '0', '0'),
(X'01A2F6D220887175B89F5A67934A4A85', 'shop.kitchen', '2026-12-30 12:00:00.000000', X'E02ADFB944EE5F721180DAA849095DE3', '0', '0'),
(X'01A2F6D220F1767AA4C0EA7E9291400A', 'shop.meals', '2026-12-30 12:00:00.000000', X'16BC89871522500F7F69E617F5635274', '0', '0'),
(X'01A2F6D2363674349DBAA370F04F9E22', 'shop.meals', '2026-12-30 12:00:00.000000', X'D95390CEB5835EA6F6B8DD2FA4575644', '0', '0'),
(X'01A2F6D2363A72C68FEEE422345B985D', 'shop.meals', '2026-12-30 12:00:00.000000', X'3F2B4CDDE9FC5A39F1A5E2BFCFD652FD', '0', '0'),
(X'01A2F6D2371873169A80AC83B19E7A0E', 'shop.kitchen', '2026-12-30 12:00:00.000000', X'3CB5D5B3DA7C5759A1F3FAB02ED2540A', '0', '0');
INSERT INTO outbox_lease (name, owner, leased_until, lease_ms, holder, taken_at, per_minute, first_seq, times_caught_up) VALUES
('default', NULL, '2026-12-30 12:00:00.000000', '10000', 'vm, process 9747', '2026-12-30 12:00:00.000000', '2', '25', '0');
INSERT INTO outbox_process (id, service, description, status, pool_id, max_connections, started_at, heartbeat_at, stopped_at, last_error) VALUES
(X'01A2F6D211D773E29B1C4F631872D782', 'shop', '{"host":"vm, process 9747","version":null,"environment":null,"outbox_version":"0.1.0","targets":[{"name":"default","broker":{"kind":"the database","addresses":[],"namespace":null,"settings":{},"is_source":false},"relay":true,"dead_blocks_key":false}],"consumers":[{"name":"meals","subjects":["shop.kitchen.cook.dead","shop.kitchen.cooked","shop.meals.ordered","shop.meals.overdue","shop.meals.reminder"],"handlers":[{"name":"writer::service::course_failed","event_type":"shop.kitchen.cook.dead","subject":null,"max_attempts":20,"timeout":60.0},{"name":"writer::service::join","event_type":"shop.kitchen.cooked","subject":null,"max_attempts":20,"timeout":60.0},{"name":"writer::service::start","event_type":"shop.meals.ordered","subject":null,"max_attempts":20,"timeout":60.0},{"name":"writer::service::overdue","event_type":"shop.meals.overdue","subject":null,"max_attempts":20,"timeout":60.0},{"name":"writer::service::remind","event_type":"shop.meals.reminder","subject":null,"max_attempts":20,"timeout":60.0}],"ordered":false,"without_inbox":false,"concurrency":8,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"ack_wait":30.0},{"name":"kitchen","subjects":["shop.kitchen.cook"],"handlers":[{"name":"writer::service::cook","event_type":"shop.kitchen.cook","subject":null,"max_attempts":20,"timeout":60.0}],"ordered":false,"without_inbox":false,"concurrency":16,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"ack_wait":30.0},{"name":"quotes","subjects":["shop.quotes.ask","shop.quotes.priced"],"handlers":[{"name":"writer::service::ask","event_type":"shop.quotes.ask","subject":null,"max_attempts":20,"timeout":60.0},{"name":"writer::service::answer","event_type":"shop.quotes.priced","subject":null,"max_attempts":20,"timeout":60.0}],"ordered":false,"without_inbox":false,"concurrency":8,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"ack_wait":30.0},{"name":"outbox-replies","subjects":["shop.kitchen.cook.dead","shop.kitchen.cooked","shop.quotes.ask.dead","shop.quotes.quoted"],"handlers":[{"name":"outbox::store_failure","event_type":"shop.kitchen.cook.dead","subject":null,"max_attempts":20,"timeout":60.0},{"name":"outbox::store_reply","event_type":"shop.kitchen.cooked","subject":null,"max_attempts":20,"timeout":60.0},{"name":"outbox::store_failure","event_type":"shop.quotes.ask.dead","subject":null,"max_attempts":20,"timeout":60.0},{"name":"outbox::store_reply","event_type":"shop.quotes.quoted","subject":null,"max_attempts":20,"timeout":60.0}],"ordered":false,"without_inbox":true,"concurrency":16,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"ack_wait":30.0}],"instance_consumers":[],"schedules":{}}', '{"problems":[],"idle":[],"last_received":[],"running":[],"samples":[],"subjects":[]}', X'3A25CB847F9E42878A0F15BA0D45F7EA', '24', '2027-01-08 19:41:32.034350', '2027-01-08 19:41:35.096993', '2027-01-08 19:41:35.096993', NULL),
(X'01A2F6D21E247583B1AE5A4C491AA9E7', 'shop', '{"host":"vm, process 9747","version":null,"environment":null,"outbox_version":"0.1.0","targets":[{"name":"default","broker":{"kind":"the database","addresses":[],"namespace":null,"settings":{},"is_source":false},"relay":true,"dead_blocks_key":false}],"consumers":[{"name":"meals","subjects":["shop.kitchen.cook.dead","shop.kitchen.cooked","shop.meals.ordered","shop.meals.overdue","shop.meals.reminder"],"handlers":[{"name":"writer::service::course_failed","event_type":"shop.kitchen.cook.dead","subject":null,"max_attempts":20,"timeout":60.0},{"name":"writer::service::join","event_type":"shop.kitchen.cooked","subject":null,"max_attempts":20,"timeout":60.0},{"name":"writer::service::start","event_type":"shop.meals.ordered","subject":null,"max_attempts":20,"timeout":60.0},{"name":"writer::service::overdue","event_type":"shop.meals.overdue","subject":null,"max_attempts":20,"timeout":60.0},{"name":"writer::service::remind","event_type":"shop.meals.reminder","subject":null,"max_attempts":20,"timeout":60.0}],"ordered":false,"without_inbox":false,"concurrency":8,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"ack_wait":30.0},{"name":"kitchen","subjects":["shop.kitchen.cook"],"handlers":[{"name":"writer::service::cook","event_type":"shop.kitchen.cook","subject":null,"max_attempts":20,"timeout":60.0}],"ordered":false,"without_inbox":false,"concurrency":16,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"ack_wait":30.0},{"name":"quotes","subjects":["shop.quotes.ask","shop.quotes.priced"],"handlers":[{"name":"writer::service::ask","event_type":"shop.quotes.ask","subject":null,"max_attempts":20,"timeout":60.0},{"name":"writer::service::answer","event_type":"shop.quotes.priced","subject":null,"max_attempts":20,"timeout":60.0}],"ordered":false,"without_inbox":false,"concurrency":8,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"ack_wait":30.0},{"name":"outbox-replies","subjects":["shop.kitchen.cook.dead","shop.kitchen.cooked","shop.quotes.ask.dead","shop.quotes.quoted"],"handlers":[{"name":"outbox::store_failure","event_type":"shop.kitchen.cook.dead","subject":null,"max_attempts":20,"timeout":60.0},{"name":"outbox::store_reply","event_type":"shop.kitchen.cooked","subject":null,"max_attempts":20,"timeout":60.0},{"name":"outbox::store_failure","event_type":"shop.quotes.ask.dead","subject":null,"max_attempts":20,"timeout":60.0},{"name":"outbox::store_reply","event_type":"shop.quotes.quoted","subject":null,"max_attempts":20,"timeout":60.0}],"ordered":false,"without_inbox":true,"concurrency":16,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"ack_wait":30.0}],"instance_consumers":[],"schedules":{}}', '{"problems":[{"code":"retrying","severity":"notice","summary":"consumer `kitchen` retries 3 messages","error":"the handler failed: the oven is cold","component":{"consumer":"kitchen"},"about":null,"count":3,"dead_letter":null,"since":"2027-01-08T19:41:35.42356785Z"}],"idle":[],"last_received":[{"consumer":"meals","at":"2027-01-08T19:41:35.945819668Z"},{"consumer":"kitchen","at":"2027-01-08T19:41:35.839815332Z"},{"consumer":"quotes","at":"2027-01-08T19:41:35.360485952Z"},{"consumer":"outbox-replies","at":"2027-01-08T19:41:35.94602335Z"}],"running":[],"samples":[{"consumer":null,"minute":29990621,"pending":9,"failed":0,"dead":0},{"consumer":"kitchen","minute":29990621,"pending":0,"failed":4,"dead":1},{"consumer":"meals","minute":29990621,"pending":0,"failed":2,"dead":0}],"subjects":["shop.kitchen.cook","shop.kitchen.cook.dead","shop.kitchen.cooked","shop.meals.ordered","shop.meals.reminder","shop.quotes.ask"]}', X'3A25CB847F9E42878A0F15BA0D45F7EA', '24', '2027-01-08 19:41:35.249268', '2027-01-08 19:41:41.299176', '2027-01-08 19:41:41.299176', 'consumer `kitchen` retries 3 messages: the handler failed: the oven is cold'),
(X'01A2F6D236417462AA7A4BC8E4DFB354', 'shop', '{"host":"vm, process 9747","version":null,"environment":null,"outbox_version":"0.1.0","targets":[{"name":"default","broker":{"kind":"the database","addresses":[],"namespace":null,"settings":{},"is_source":false},"relay":true,"dead_blocks_key":false}],"consumers":[{"name":"meals","subjects":["shop.kitchen.cook.dead","shop.kitchen.cooked","shop.meals.ordered","shop.meals.overdue","shop.meals.reminder"],"handlers":[{"name":"writer::service::course_failed","event_type":"shop.kitchen.cook.dead","subject":null,"max_attempts":20,"timeout":60.0},{"name":"writer::service::join","event_type":"shop.kitchen.cooked","subject":null,"max_attempts":20,"timeout":60.0},{"name":"writer::service::start","event_type":"shop.meals.ordered","subject":null,"max_attempts":20,"timeout":60.0},{"name":"writer::service::overdue","event_type":"shop.meals.overdue","subject":null,"max_attempts":20,"timeout":60.0},{"name":"writer::service::remind","event_type":"shop.meals.reminder","subject":null,"max_attempts":20,"timeout":60.0}],"ordered":false,"without_inbox":false,"concurrency":10,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"ack_wait":30.0}],"instance_consumers":[],"schedules":{}}', '{"problems":[],"idle":[],"last_received":[],"running":[],"samples":[],"subjects":[]}', X'3A25CB847F9E42878A0F15BA0D45F7EA', '24', '2027-01-08 19:41:41.408325', '2027-01-08 19:41:47.453345', '2027-01-08 19:41:47.453345', NULL),
(X'01A2F6D24E45743D8FAA7032BE7D07E6', 'shop', '{"host":"vm, process 9747","version":null,"environment":null,"outbox_version":"0.1.0","targets":[{"name":"default","broker":{"kind":"the database","addresses":[],"namespace":null,"settings":{},"is_source":false},"relay":true,"dead_blocks_key":false}],"consumers":[{"name":"kitchen","subjects":["shop.kitchen.cook"],"handlers":[{"name":"writer::service::cook","event_type":"shop.kitchen.cook","subject":null,"max_attempts":20,"timeout":60.0}],"ordered":false,"without_inbox":false,"concurrency":16,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"ack_wait":30.0}],"instance_consumers":[],"schedules":{}}', '{"problems":[],"idle":[],"last_received":[],"running":[],"samples":[],"subjects":[]}', X'3A25CB847F9E42878A0F15BA0D45F7EA', '24', '2027-01-08 19:41:47.552060', '2027-01-08 19:41:53.591451', '2027-01-08 19:41:53.591451', NULL);
INSERT INTO outbox_queue (name, service, consumer, subjects, copied_seqs, state, last_seq, delivered_seq, low_seq, low_due_at) VALUES
('shop.kitchen', 'shop', 'kitchen', 'shop.kitchen.cook', NULL, 'live', '1798632000000009', '1798632000000009', '1798632000000003', '2026-12-30 11:59:45.000000'),
('shop.meals', 'shop', 'meals', 'shop.kitchen.cook.dead
shop.kitchen.cooked
shop.meals.ordered
shop.meals.overdue
shop.meals.reminder', NULL, 'live', '1798632000000013', '1798632000000011', '1798632000000005', '2026-12-30 11:59:45.000000'),
('shop.outbox-replies', 'shop', 'outbox-replies', 'shop.kitchen.cook.dead
shop.kitchen.cooked
shop.quotes.ask.dead
shop.quotes.quoted', NULL, 'live', '1798632000000006', '1798632000000004', '1798632000000001', '1970-01-01 00:00:00.000000'),
('shop.quotes', 'shop', 'quotes', 'shop.quotes.ask
shop.quotes.priced', NULL, 'live', '1798632000000002', '1798632000000002', '1798632000000001', '1970-01-01 00:00:00.000000');
INSERT INTO outbox_queue_claim (queue, seq, state, deliveries, due_at, chain, job_hash, running_until) VALUES
('shop.kitchen', '1798632000000003', 'active', '1', '2026-12-30 13:00:00.000000', NULL, NULL, NULL),
('shop.kitchen', '1798632000000004', 'active', '1', '2026-12-30 13:00:00.000000', NULL, NULL, NULL),
('shop.kitchen', '1798632000000006', 'active', '1', '2026-12-30 13:00:00.000000', NULL, NULL, NULL),
('shop.meals', '1798632000000005', 'active', '1', '2026-12-30 12:00:00.020000', NULL, NULL, NULL),
('shop.meals', '1798632000000007', 'active', '1', '2026-12-30 12:00:00.020000', NULL, NULL, NULL);
INSERT INTO outbox_queue_message (queue, seq, message_id, subject, headers, payload, stored_at, origin_stream, origin_seq) VALUES
('shop.kitchen', '1798632000000003', X'00000000000000000000000000000003', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 00000000-0000-0000-0000-000000000003
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: slow%20takeaway
ce-source: shop
ce-replyto: shop
', X'7B226E616D65223A22736C6F772074616B6561776179222C22636F75727365223A317D', '2026-12-30 12:00:00.000000', 'database', '7'),
('shop.kitchen', '1798632000000004', X'01A2F6D21F2170EBBC5139C16DFD5037', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d2-1f21-70eb-bc51-39c16dfd5037
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: slow%20and%20burnt
ce-source: shop
ce-correlationid: 01a2f6d2-1e0d-738f-a89c-96c9816783fa
ce-causationid: 01a2f6d2-1e0d-738f-a89c-96c9816783fa
', X'7B226E616D65223A22736C6F7720616E64206275726E74222C22636F75727365223A317D', '2026-12-30 12:00:00.000000', 'database', '10'),
('shop.kitchen', '1798632000000006', X'01A2F6D21FC175799EA0F143FED38C6A', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d2-1fc1-7579-9ea0-f143fed38c6a
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: slow
ce-source: shop
ce-correlationid: 01a2f6d2-1e0b-7467-882c-64dd6eb34c12
ce-causationid: 01a2f6d2-1e0b-7467-882c-64dd6eb34c12
', X'7B226E616D65223A22736C6F77222C22636F75727365223A317D', '2026-12-30 12:00:00.000000', 'database', '15'),
('shop.meals', '1798632000000005', X'01A2F6D21F59705BAA58345B46C11F09', 'shop.kitchen.cook.dead', 'ce-specversion: 1.0
ce-id: 01a2f6d2-1f59-705b-aa58-345b46c11f09
ce-type: shop.kitchen.cook.dead
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: takeaway%20burnt
ce-source: shop
ce-correlationid: 00000000-0000-0000-0000-000000000002
ce-causationid: 00000000-0000-0000-0000-000000000002
ce-inreplyto: shop/00000000-0000-0000-0000-000000000002
', X'7B226964223A2230303030303030302D303030302D303030302D303030302D303030303030303030303032222C226576656E745F74797065223A2273686F702E6B69746368656E2E636F6F6B222C2276657273696F6E223A312C227375626A656374223A2273686F702E6B69746368656E2E636F6F6B222C226B6579223A2274616B6561776179206275726E74222C2273657276696365223A2273686F70222C22636F6E73756D6572223A226B69746368656E222C22726561736F6E223A2272656A6563746564227D', '2026-12-30 12:00:00.000000', 'database', '11'),
('shop.meals', '1798632000000007', X'01A2F6D21F1B72A1898E3DFF0F01E7F1', 'shop.kitchen.cooked', 'ce-specversion: 1.0
ce-id: 01a2f6d2-1f1b-72a1-898e-3dff0f01e7f1
ce-type: shop.kitchen.cooked
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: takeaway
ce-source: shop
ce-correlationid: 00000000-0000-0000-0000-000000000001
ce-causationid: 00000000-0000-0000-0000-000000000001
ce-inreplyto: shop/00000000-0000-0000-0000-000000000001
', X'7B226E616D65223A2274616B6561776179222C22636F75727365223A317D', '2026-12-30 12:00:00.000000', 'database', '14'),
('shop.meals', '1798632000000012', X'01A2F6D24ED5714898E53D8F1EEC48B7', 'shop.kitchen.cooked', 'ce-specversion: 1.0
ce-id: 01a2f6d2-4ed5-7148-98e5-3d8f1eec48b7
ce-type: shop.kitchen.cooked
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: cooked
ce-source: shop
ce-correlationid: 01a2f6d2-3636-7434-9dba-a370f04f9e22
ce-causationid: 01a2f6d2-3718-7316-9a80-ac83b19e7a0e
', X'7B226E616D65223A22636F6F6B6564222C22636F75727365223A317D', '2026-12-30 12:00:00.000000', 'database', '23'),
('shop.meals', '1798632000000013', X'01A2F6D24EF772DFA1395A7EBC9B6B80', 'shop.kitchen.cook.dead', 'ce-specversion: 1.0
ce-id: 01a2f6d2-4ef7-72df-a139-5a7ebc9b6b80
ce-type: shop.kitchen.cook.dead
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: burnt
ce-source: shop
ce-correlationid: 01a2f6d2-363a-72c6-8fee-e422345b985d
ce-causationid: 01a2f6d2-371a-77b7-9a12-e0a78e56034b
', X'7B226964223A2230316132663664322D333731612D373762372D396131322D653061373865353630333462222C226576656E745F74797065223A2273686F702E6B69746368656E2E636F6F6B222C2276657273696F6E223A312C227375626A656374223A2273686F702E6B69746368656E2E636F6F6B222C226B6579223A226275726E74222C2273657276696365223A2273686F70222C22636F6E73756D6572223A226B69746368656E222C22726561736F6E223A2272656A6563746564227D', '2026-12-30 12:00:00.000000', 'database', '24'),
('shop.outbox-replies', '1798632000000005', X'01A2F6D24ED5714898E53D8F1EEC48B7', 'shop.kitchen.cooked', 'ce-specversion: 1.0
ce-id: 01a2f6d2-4ed5-7148-98e5-3d8f1eec48b7
ce-type: shop.kitchen.cooked
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: cooked
ce-source: shop
ce-correlationid: 01a2f6d2-3636-7434-9dba-a370f04f9e22
ce-causationid: 01a2f6d2-3718-7316-9a80-ac83b19e7a0e
', X'7B226E616D65223A22636F6F6B6564222C22636F75727365223A317D', '2026-12-30 12:00:00.000000', 'database', '23'),
('shop.outbox-replies', '1798632000000006', X'01A2F6D24EF772DFA1395A7EBC9B6B80', 'shop.kitchen.cook.dead', 'ce-specversion: 1.0
ce-id: 01a2f6d2-4ef7-72df-a139-5a7ebc9b6b80
ce-type: shop.kitchen.cook.dead
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: burnt
ce-source: shop
ce-correlationid: 01a2f6d2-363a-72c6-8fee-e422345b985d
ce-causationid: 01a2f6d2-371a-77b7-9a12-e0a78e56034b
', X'7B226964223A2230316132663664322D333731612D373762372D396131322D653061373865353630333462222C226576656E745F74797065223A2273686F702E6B69746368656E2E636F6F6B222C2276657273696F6E223A312C227375626A656374223A2273686F702E6B69746368656E2E636F6F6B222C226B6579223A226275726E74222C2273657276696365223A2273686F70222C22636F6E73756D6572223A226B69746368656E222C22726561736F6E223A2272656A6563746564227D', '2026-12-30 12:00:00.000000', 'database', '24');
INSERT INTO outbox_saga (id, service, name, saga_key, status, started_at, status_at, journal, state) VALUES
(X'16435969A29359189C9FFF1E8809058A', 'shop', 'meal', X'636F6F6B6564', 'open', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', X'7B22646561646C696E6573223A5B7B226D6573736167655F6964223A2230316132663664322D333731622D373161652D623233302D373231646238353437326134222C226576656E745F74797065223A2273686F702E6D65616C732E6F766572647565222C226475655F6174223A22323032362D31322D33315431323A30303A30305A227D5D2C226D65737361676573223A5B7B226D6573736167655F6964223A2230316132663664322D333633362D373433342D396462612D613337306630346639653232222C226576656E745F74797065223A2273686F702E6D65616C732E6F726465726564222C22636F6E73756D6572223A226D65616C73222C226174223A22323032362D31322D33305431323A30303A30305A222C2273746570223A2273746172746564227D5D2C226F6D6974746564223A307D', X'7B226E616D65223A22636F6F6B6564222C22636F7572736573223A307D'),
(X'340E02E0DD9F51379726C460677D4E52', 'shop', 'shop.quotes.ask', NULL, 'requested', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', NULL, NULL),
(X'345658A7B2795FF9B07AFA3162E5F091', 'shop', 'shop.kitchen.cook', NULL, 'requested', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', NULL, NULL),
(X'3544AC60C8F55A77AEE82B37235155D4', 'shop', 'meal', X'666F72676F7474656E', 'open', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', X'7B22646561646C696E6573223A5B7B226D6573736167655F6964223A2230316132663664322D316638632D373166652D383030632D643262663764303838656633222C226576656E745F74797065223A2273686F702E6D65616C732E6F766572647565222C226475655F6174223A22323032362D31322D33315431323A30303A30305A227D2C7B226D6573736167655F6964223A2230316132663664322D316638652D373736622D393336642D663234306266646362663237222C226576656E745F74797065223A2273686F702E6D65616C732E72656D696E646572222C226475655F6174223A22323032362D31322D33305431323A30303A30305A227D5D2C226D65737361676573223A5B7B226D6573736167655F6964223A2230316132663664322D316530392D373565622D626437342D396439383461353262343130222C226576656E745F74797065223A2273686F702E6D65616C732E6F726465726564222C22636F6E73756D6572223A226D65616C73222C226174223A22323032362D31322D33305431323A30303A30305A222C2273746570223A2273746172746564227D2C7B226D6573736167655F6964223A2230316132663664322D316638652D373736622D393336642D663234306266646362663237222C226576656E745F74797065223A2273686F702E6D65616C732E72656D696E646572222C22636F6E73756D6572223A226D65616C73222C226174223A22323032362D31322D33305431323A30303A30305A222C2273746570223A2268616E646C6564227D5D2C226F6D6974746564223A307D', X'7B226E616D65223A22666F72676F7474656E222C22636F7572736573223A307D'),
(X'36351C6318215F868D2F41F5AB87064B', 'shop', 'meal', X'6275726E74', 'open', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', X'7B22646561646C696E6573223A5B7B226D6573736167655F6964223A2230316132663664322D333732302D373231302D383130322D613234613330333237373231222C226576656E745F74797065223A2273686F702E6D65616C732E6F766572647565222C226475655F6174223A22323032362D31322D33315431323A30303A30305A227D5D2C226D65737361676573223A5B7B226D6573736167655F6964223A2230316132663664322D333633612D373263362D386665652D653432323334356239383564222C226576656E745F74797065223A2273686F702E6D65616C732E6F726465726564222C22636F6E73756D6572223A226D65616C73222C226174223A22323032362D31322D33305431323A30303A30305A222C2273746570223A2273746172746564227D5D2C226F6D6974746564223A307D', X'7B226E616D65223A226275726E74222C22636F7572736573223A307D'),
(X'5349F9DCBF185062BB8BC9DA6B1B3195', 'shop', 'meal', X'736C6F77', 'open', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', X'7B22646561646C696E6573223A5B7B226D6573736167655F6964223A2230316132663664322D316664642D373636312D623433632D333465666139393334396231222C226576656E745F74797065223A2273686F702E6D65616C732E6F766572647565222C226475655F6174223A22323032362D31322D33315431323A30303A30305A227D5D2C226D65737361676573223A5B7B226D6573736167655F6964223A2230316132663664322D316530622D373436372D383832632D363464643665623334633132222C226576656E745F74797065223A2273686F702E6D65616C732E6F726465726564222C22636F6E73756D6572223A226D65616C73222C226174223A22323032362D31322D33305431323A30303A30305A222C2273746570223A2273746172746564227D5D2C226F6D6974746564223A307D', X'7B226E616D65223A22736C6F77222C22636F7572736573223A307D'),
(X'59D9D7C3DC8D5C58A6273121E00ED150', 'shop', 'shop.kitchen.cook', NULL, 'failed', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', X'7B226576656E745F74797065223A2273686F702E6B69746368656E2E636F6F6B2E64656164222C2276657273696F6E223A317D', X'7B226964223A2230303030303030302D303030302D303030302D303030302D303030303030303030303032222C226576656E745F74797065223A2273686F702E6B69746368656E2E636F6F6B222C2276657273696F6E223A312C227375626A656374223A2273686F702E6B69746368656E2E636F6F6B222C226B6579223A2274616B6561776179206275726E74222C2273657276696365223A2273686F70222C22636F6E73756D6572223A226B69746368656E222C22726561736F6E223A2272656A6563746564227D'),
(X'732BA48CFF135CB6B8E8D2A6698CBD44', 'shop', 'meal', X'736572766564', 'ended', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', X'7B22646561646C696E6573223A5B5D2C226D65737361676573223A5B7B226D6573736167655F6964223A2230316132663664322D316530362D373434392D393130632D663233313632363635333962222C226576656E745F74797065223A2273686F702E6D65616C732E6F726465726564222C22636F6E73756D6572223A226D65616C73222C226174223A22323032362D31322D33305431323A30303A30305A222C2273746570223A2273746172746564227D2C7B226D6573736167655F6964223A2230316132663664322D323031632D373432372D383165382D633436343966636162373236222C226576656E745F74797065223A2273686F702E6B69746368656E2E636F6F6B6564222C22636F6E73756D6572223A226D65616C73222C226174223A22323032362D31322D33305431323A30303A30305A222C2273746570223A2268616E646C6564227D2C7B226D6573736167655F6964223A2230316132663664322D323066312D373637612D613463302D656137653932393134303061222C226576656E745F74797065223A2273686F702E6B69746368656E2E636F6F6B6564222C22636F6E73756D6572223A226D65616C73222C226174223A22323032362D31322D33305431323A30303A30305A222C2273746570223A22656E646564227D5D2C226F6D6974746564223A307D', X'7B226E616D65223A22736572766564222C22636F7572736573223A327D'),
(X'A3D8D7FCE4AC54BEBF548D6C0193C25B', 'shop', 'quote', X'6772616E746564', 'open', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', X'7B22646561646C696E6573223A5B5D2C226D65737361676573223A5B7B226D6573736167655F6964223A2230303030303030302D303030302D303030302D303030302D303030303030303030303034222C226576656E745F74797065223A2273686F702E71756F7465732E61736B222C22636F6E73756D6572223A2271756F746573222C226174223A22323032362D31322D33305431323A30303A30305A222C2273746570223A2273746172746564227D5D2C226F6D6974746564223A307D', X'7B2261736B6572223A7B2261646472657373223A7B2273657276696365223A2273686F70222C2272657175657374223A2230303030303030302D303030302D303030302D303030302D303030303030303030303034227D7D7D'),
(X'B5970B9105A357B0BE1E7F48220E28E2', 'shop', 'shop.kitchen.cook', NULL, 'replied', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', X'7B226576656E745F74797065223A2273686F702E6B69746368656E2E636F6F6B6564222C2276657273696F6E223A317D', X'7B226E616D65223A2274616B6561776179222C22636F75727365223A317D'),
(X'BFA2E531D1945E15827CFF1E59D1AAEB', 'shop', 'meal', X'736C6F7720616E64206275726E74', 'open', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', X'7B22646561646C696E6573223A5B7B226D6573736167655F6964223A2230316132663664322D316634332D373464612D616530652D393431633931353433356634222C226576656E745F74797065223A2273686F702E6D65616C732E6F766572647565222C226475655F6174223A22323032362D31322D33315431323A30303A30305A227D5D2C226D65737361676573223A5B7B226D6573736167655F6964223A2230316132663664322D316530642D373338662D613839632D393663393831363738336661222C226576656E745F74797065223A2273686F702E6D65616C732E6F726465726564222C22636F6E73756D6572223A226D65616C73222C226174223A22323032362D31322D33305431323A30303A30305A222C2273746570223A2273746172746564227D5D2C226F6D6974746564223A307D', X'7B226E616D65223A22736C6F7720616E64206275726E74222C22636F7572736573223A307D'),
(X'C2A5215D1865578C968FA75AEBD0CFB2', 'shop', 'quote', X'72656675736564', 'open', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', X'7B22646561646C696E6573223A5B5D2C226D65737361676573223A5B7B226D6573736167655F6964223A2230303030303030302D303030302D303030302D303030302D303030303030303030303035222C226576656E745F74797065223A2273686F702E71756F7465732E61736B222C22636F6E73756D6572223A2271756F746573222C226174223A22323032362D31322D33305431323A30303A30305A222C2273746570223A2273746172746564227D5D2C226F6D6974746564223A307D', X'7B2261736B6572223A7B2261646472657373223A7B2273657276696365223A2273686F70222C2272657175657374223A2230303030303030302D303030302D303030302D303030302D303030303030303030303035227D7D7D'),
(X'EF6E056899765CE39D3EF70504D83127', 'shop', 'shop.quotes.ask', NULL, 'requested', '2026-12-30 12:00:00.000000', '2026-12-30 12:00:00.000000', NULL, NULL);
INSERT INTO outbox_stream (singleton, last_seq, pruned_seq) VALUES
('1', '24', '0');
INSERT INTO outbox_stream_message (seq, message_id, subject, headers, payload, stored_at) VALUES
('1', X'01A2F6D21E067449910CF2316266539B', 'shop.meals.ordered', 'ce-specversion: 1.0
ce-id: 01a2f6d2-1e06-7449-910c-f2316266539b
ce-type: shop.meals.ordered
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: served
ce-source: shop
', X'7B226E616D65223A22736572766564227D', '2026-12-30 12:00:00.000000'),
('2', X'01A2F6D21E0975EBBD749D984A52B410', 'shop.meals.ordered', 'ce-specversion: 1.0
ce-id: 01a2f6d2-1e09-75eb-bd74-9d984a52b410
ce-type: shop.meals.ordered
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: forgotten
ce-source: shop
', X'7B226E616D65223A22666F72676F7474656E227D', '2026-12-30 12:00:00.000000'),
('3', X'01A2F6D21E0B7467882C64DD6EB34C12', 'shop.meals.ordered', 'ce-specversion: 1.0
ce-id: 01a2f6d2-1e0b-7467-882c-64dd6eb34c12
ce-type: shop.meals.ordered
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: slow
ce-source: shop
', X'7B226E616D65223A22736C6F77227D', '2026-12-30 12:00:00.000000'),
('4', X'01A2F6D21E0D738FA89C96C9816783FA', 'shop.meals.ordered', 'ce-specversion: 1.0
ce-id: 01a2f6d2-1e0d-738f-a89c-96c9816783fa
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
('10', X'01A2F6D21F2170EBBC5139C16DFD5037', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d2-1f21-70eb-bc51-39c16dfd5037
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: slow%20and%20burnt
ce-source: shop
ce-correlationid: 01a2f6d2-1e0d-738f-a89c-96c9816783fa
ce-causationid: 01a2f6d2-1e0d-738f-a89c-96c9816783fa
', X'7B226E616D65223A22736C6F7720616E64206275726E74222C22636F75727365223A317D', '2026-12-30 12:00:00.000000'),
('11', X'01A2F6D21F59705BAA58345B46C11F09', 'shop.kitchen.cook.dead', 'ce-specversion: 1.0
ce-id: 01a2f6d2-1f59-705b-aa58-345b46c11f09
ce-type: shop.kitchen.cook.dead
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: takeaway%20burnt
ce-source: shop
ce-correlationid: 00000000-0000-0000-0000-000000000002
ce-causationid: 00000000-0000-0000-0000-000000000002
ce-inreplyto: shop/00000000-0000-0000-0000-000000000002
', X'7B226964223A2230303030303030302D303030302D303030302D303030302D303030303030303030303032222C226576656E745F74797065223A2273686F702E6B69746368656E2E636F6F6B222C2276657273696F6E223A312C227375626A656374223A2273686F702E6B69746368656E2E636F6F6B222C226B6579223A2274616B6561776179206275726E74222C2273657276696365223A2273686F70222C22636F6E73756D6572223A226B69746368656E222C22726561736F6E223A2272656A6563746564227D', '2026-12-30 12:00:00.000000'),
('12', X'01A2F6D21F8E776B936DF240BFDCBF27', 'shop.meals.reminder', 'ce-specversion: 1.0
ce-id: 01a2f6d2-1f8e-776b-936d-f240bfdcbf27
ce-type: shop.meals.reminder
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: forgotten
ce-source: shop
ce-correlationid: 01a2f6d2-1e09-75eb-bd74-9d984a52b410
ce-causationid: 01a2f6d2-1e09-75eb-bd74-9d984a52b410
ce-sagadeadline: shop%20meal%20forgotten
', X'7B226E616D65223A22666F72676F7474656E227D', '2026-12-30 12:00:00.000000'),
('13', X'01A2F6D21FB7726FA1D4243FBBC20E80', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d2-1fb7-726f-a1d4-243fbbc20e80
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: served
ce-source: shop
ce-correlationid: 01a2f6d2-1e06-7449-910c-f2316266539b
ce-causationid: 01a2f6d2-1e06-7449-910c-f2316266539b
', X'7B226E616D65223A22736572766564222C22636F75727365223A317D', '2026-12-30 12:00:00.000000'),
('14', X'01A2F6D21F1B72A1898E3DFF0F01E7F1', 'shop.kitchen.cooked', 'ce-specversion: 1.0
ce-id: 01a2f6d2-1f1b-72a1-898e-3dff0f01e7f1
ce-type: shop.kitchen.cooked
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: takeaway
ce-source: shop
ce-correlationid: 00000000-0000-0000-0000-000000000001
ce-causationid: 00000000-0000-0000-0000-000000000001
ce-inreplyto: shop/00000000-0000-0000-0000-000000000001
', X'7B226E616D65223A2274616B6561776179222C22636F75727365223A317D', '2026-12-30 12:00:00.000000'),
('15', X'01A2F6D21FC175799EA0F143FED38C6A', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d2-1fc1-7579-9ea0-f143fed38c6a
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: slow
ce-source: shop
ce-correlationid: 01a2f6d2-1e0b-7467-882c-64dd6eb34c12
ce-causationid: 01a2f6d2-1e0b-7467-882c-64dd6eb34c12
', X'7B226E616D65223A22736C6F77222C22636F75727365223A317D', '2026-12-30 12:00:00.000000'),
('16', X'01A2F6D2201C742781E8C4649FCAB726', 'shop.kitchen.cooked', 'ce-specversion: 1.0
ce-id: 01a2f6d2-201c-7427-81e8-c4649fcab726
ce-type: shop.kitchen.cooked
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: served
ce-source: shop
ce-correlationid: 01a2f6d2-1e06-7449-910c-f2316266539b
ce-causationid: 01a2f6d2-1fb7-726f-a1d4-243fbbc20e80
', X'7B226E616D65223A22736572766564222C22636F75727365223A317D', '2026-12-30 12:00:00.000000'),
('17', X'01A2F6D220887175B89F5A67934A4A85', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d2-2088-7175-b89f-5a67934a4a85
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: served
ce-source: shop
ce-correlationid: 01a2f6d2-1e06-7449-910c-f2316266539b
ce-causationid: 01a2f6d2-201c-7427-81e8-c4649fcab726
', X'7B226E616D65223A22736572766564222C22636F75727365223A327D', '2026-12-30 12:00:00.000000'),
('18', X'01A2F6D220F1767AA4C0EA7E9291400A', 'shop.kitchen.cooked', 'ce-specversion: 1.0
ce-id: 01a2f6d2-20f1-767a-a4c0-ea7e9291400a
ce-type: shop.kitchen.cooked
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: served
ce-source: shop
ce-correlationid: 01a2f6d2-1e06-7449-910c-f2316266539b
ce-causationid: 01a2f6d2-2088-7175-b89f-5a67934a4a85
', X'7B226E616D65223A22736572766564222C22636F75727365223A327D', '2026-12-30 12:00:00.000000'),
('19', X'01A2F6D2363674349DBAA370F04F9E22', 'shop.meals.ordered', 'ce-specversion: 1.0
ce-id: 01a2f6d2-3636-7434-9dba-a370f04f9e22
ce-type: shop.meals.ordered
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: cooked
ce-source: shop
', X'7B226E616D65223A22636F6F6B6564227D', '2026-12-30 12:00:00.000000'),
('20', X'01A2F6D2363A72C68FEEE422345B985D', 'shop.meals.ordered', 'ce-specversion: 1.0
ce-id: 01a2f6d2-363a-72c6-8fee-e422345b985d
ce-type: shop.meals.ordered
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: burnt
ce-source: shop
', X'7B226E616D65223A226275726E74227D', '2026-12-30 12:00:00.000000'),
('21', X'01A2F6D2371873169A80AC83B19E7A0E', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d2-3718-7316-9a80-ac83b19e7a0e
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: cooked
ce-source: shop
ce-correlationid: 01a2f6d2-3636-7434-9dba-a370f04f9e22
ce-causationid: 01a2f6d2-3636-7434-9dba-a370f04f9e22
', X'7B226E616D65223A22636F6F6B6564222C22636F75727365223A317D', '2026-12-30 12:00:00.000000'),
('22', X'01A2F6D2371A77B79A12E0A78E56034B', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d2-371a-77b7-9a12-e0a78e56034b
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: burnt
ce-source: shop
ce-correlationid: 01a2f6d2-363a-72c6-8fee-e422345b985d
ce-causationid: 01a2f6d2-363a-72c6-8fee-e422345b985d
', X'7B226E616D65223A226275726E74222C22636F75727365223A317D', '2026-12-30 12:00:00.000000'),
('23', X'01A2F6D24ED5714898E53D8F1EEC48B7', 'shop.kitchen.cooked', 'ce-specversion: 1.0
ce-id: 01a2f6d2-4ed5-7148-98e5-3d8f1eec48b7
ce-type: shop.kitchen.cooked
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: cooked
ce-source: shop
ce-correlationid: 01a2f6d2-3636-7434-9dba-a370f04f9e22
ce-causationid: 01a2f6d2-3718-7316-9a80-ac83b19e7a0e
', X'7B226E616D65223A22636F6F6B6564222C22636F75727365223A317D', '2026-12-30 12:00:00.000000'),
('24', X'01A2F6D24EF772DFA1395A7EBC9B6B80', 'shop.kitchen.cook.dead', 'ce-specversion: 1.0
ce-id: 01a2f6d2-4ef7-72df-a139-5a7ebc9b6b80
ce-type: shop.kitchen.cook.dead
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: burnt
ce-source: shop
ce-correlationid: 01a2f6d2-363a-72c6-8fee-e422345b985d
ce-causationid: 01a2f6d2-371a-77b7-9a12-e0a78e56034b
', X'7B226964223A2230316132663664322D333731612D373762372D396131322D653061373865353630333462222C226576656E745F74797065223A2273686F702E6B69746368656E2E636F6F6B222C2276657273696F6E223A312C227375626A656374223A2273686F702E6B69746368656E2E636F6F6B222C226B6579223A226275726E74222C2273657276696365223A2273686F70222C22636F6E73756D6572223A226B69746368656E222C22726561736F6E223A2272656A6563746564227D', '2026-12-30 12:00:00.000000');
INSERT INTO effects (effect) VALUES
('forgotten: reminded'),
('served: 2 courses');
