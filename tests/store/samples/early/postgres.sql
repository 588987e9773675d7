-- The scripts and the rows of commit ccbfc3f5, after the script v1. Never change this file.
ALTER TABLE "outbox_queue_claim" ADD COLUMN job_hash BIGINT;

ALTER TABLE "outbox_queue_claim" ADD COLUMN running_until TIMESTAMPTZ(6);

DROP INDEX IF EXISTS "outbox_queue_claim_running";

CREATE INDEX "outbox_queue_claim_running" ON "outbox_queue_claim" (running_until) WHERE running_until IS NOT NULL;

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_queue_claim', 2, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_queue_claim' AND version = 2);
CREATE TABLE IF NOT EXISTS "outbox_saga" (
    id UUID NOT NULL PRIMARY KEY,
    service TEXT COLLATE "C" NOT NULL,
    name TEXT COLLATE "C" NOT NULL,
    saga_key TEXT COLLATE "C",
    status TEXT COLLATE "C" NOT NULL,
    started_at TIMESTAMPTZ(6) NOT NULL,
    status_at TIMESTAMPTZ(6) NOT NULL,
    journal BYTEA,
    state BYTEA
);

SELECT t.id, t.service, t.name, t.saga_key, t.status, t.started_at, t.status_at, t.journal, t.state FROM "outbox_saga" AS t WHERE 1 = 0;

CREATE INDEX IF NOT EXISTS "outbox_saga_status" ON "outbox_saga" (service, status, status_at, name);

COMMENT ON TABLE "outbox_saga" IS 'outbox (messaging library): the states of sagas, and the replies to requests. Deleting a row loses its saga.';

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_saga', 1, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_saga' AND version = 1);
INSERT INTO outbox_attempt (message_id, consumer, attempts, open_starts, isolated_starts, uncounted, waits, transaction_ended, first_error, last_error, last_start, last_end, exclusive_until, waiting_since, first_failed_at, last_failed_at, changed_at, event_id, event_type, ordering_key, next_attempt_at, receipt, request) OVERRIDING SYSTEM VALUE VALUES
('2da71e2e-7fae-5e34-b378-f1f159e6eea9', 'shop.kitchen', '1', '0', '0', '0', NULL, NULL, 'the handler failed: the oven is cold', 'the handler failed: the oven is cold', '01a2f6d1-c971-70a5-a105-e281d3a3ab82', '01a2f6d1-c971-70a5-a105-e281d3a3ab82', NULL, NULL, '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', '00000000-0000-0000-0000-000000000003', 'shop.kitchen.cook', 'slow takeaway', '2026-12-30 13:00:00+00', 'queue shop.kitchen 1798632000000003', NULL),
('58181e46-4e67-5cc8-964e-e52350689ef2', 'shop.meals', '0', '0', '0', '0', '1', NULL, 'the handler failed: the message waits for the start of its saga `meal`: the start is late, is a dead letter, or has another key. Or the saga has ended, and was pruned', 'the handler failed: the message waits for the start of its saga `meal`: the start is late, is a dead letter, or has another key. Or the saga has ended, and was pruned', NULL, '01a2f6d1-c9c7-729e-bbb8-4b9840d8ca2f', NULL, '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', '01a2f6d1-c97f-73d3-ab4d-9b48f74a79ba', 'shop.kitchen.cook.dead', 'takeaway burnt', '2026-12-30 12:00:00.02+00', 'queue shop.meals 1798632000000005', NULL),
('da6fd9d0-eaae-56aa-8825-5790e46217f6', 'shop.kitchen', '1', '0', '0', '0', NULL, NULL, 'the handler failed: the oven is cold', 'the handler failed: the oven is cold', '01a2f6d1-c9bd-736c-9e1d-157db38f9bc7', '01a2f6d1-c9bd-736c-9e1d-157db38f9bc7', NULL, NULL, '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', '01a2f6d1-c9ae-73e5-bf59-63cde7b0a13f', 'shop.kitchen.cook', 'slow', '2026-12-30 13:00:00+00', 'queue shop.kitchen 1798632000000006', NULL),
('a82e9f76-aca6-559f-8597-46be96f098a3', 'shop.kitchen', '1', '0', '0', '0', NULL, NULL, 'the handler failed: the oven is cold', 'the handler failed: the oven is cold', '01a2f6d1-c99d-75a4-8f85-22660d5e1231', '01a2f6d1-c99d-75a4-8f85-22660d5e1231', NULL, NULL, '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', '01a2f6d1-c989-7449-ad22-39a8c0ea1aac', 'shop.kitchen.cook', 'slow and burnt', '2026-12-30 13:00:00+00', 'queue shop.kitchen 1798632000000004', NULL),
('a913c44d-a3f2-564b-a2c4-50380bdbde45', 'shop.meals', '0', '0', '0', '0', '1', NULL, 'the handler failed: the message waits for the start of its saga `meal`: the start is late, is a dead letter, or has another key. Or the saga has ended, and was pruned', 'the handler failed: the message waits for the start of its saga `meal`: the start is late, is a dead letter, or has another key. Or the saga has ended, and was pruned', NULL, '01a2f6d1-c9d4-726b-b8d9-36d575db248f', NULL, '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', '01a2f6d1-c979-7354-80e7-753e51c15119', 'shop.kitchen.cooked', 'takeaway', '2026-12-30 12:00:00.02+00', 'queue shop.meals 1798632000000007', NULL);
INSERT INTO outbox_dead_letter (number, service, consumer, fingerprint, state, message_id, subject, headers, payload, stored_at, origin_stream, origin_seq, reason, error, first_error, attempts, deliveries, first_failed_at, dead_at, chain, blocking_seq, replays, replay_at, replay_deliveries, paced_by, entry, discarded_at, has_copy, copy_outdated_at) OVERRIDING SYSTEM VALUE VALUES
('1', 'shop', 'shop.kitchen', '06d7f7f6-c526-5e85-f177-ecf6d64350ee', 'dead', '00000000-0000-0000-0000-000000000002', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 00000000-0000-0000-0000-000000000002
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: takeaway%20burnt
ce-source: shop
ce-replyto: shop
outbox-announcement: 01a2f6d1-c97f-73d3-ab4d-9b48f74a79ba
', E'\\x7b226e616d65223a2274616b6561776179206275726e74222c22636f75727365223a317d', '2026-12-30 12:00:00+00', 'database', '6', 'rejected', 'the handler rejected the message: it is burnt', NULL, '1', '1', '2026-12-30 12:00:00+00', '2027-01-08 19:41:13.471656+00', '-6097427633766284323', NULL, '0', NULL, '0', NULL, NULL, NULL, '0', NULL),
('2', 'shop', 'shop.kitchen', '607ed749-edad-5227-b6fe-e77165ce5116', 'dead', '01a2f6d1-e13a-765b-989b-3668373e3a13', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d1-e13a-765b-989b-3668373e3a13
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: burnt
ce-source: shop
ce-correlationid: 01a2f6d1-e0c7-72e4-8dd8-53d9a95ea34c
ce-causationid: 01a2f6d1-e0c7-72e4-8dd8-53d9a95ea34c
outbox-announcement: 01a2f6d1-f8ea-7611-8735-415759af1bff
', E'\\x7b226e616d65223a226275726e74222c22636f75727365223a317d', '2026-12-30 12:00:00+00', 'database', '21', 'rejected', 'the handler rejected the message: it is burnt', NULL, '1', '1', '2026-12-30 12:00:00+00', '2027-01-08 19:41:25.610491+00', '-3421109754342344492', NULL, '0', NULL, '0', NULL, NULL, NULL, '0', NULL);
INSERT INTO outbox_event (seq, message_id, event_type, event_version, subject, ordering_key, headers, payload, occurred_at, service, attempts, first_error) OVERRIDING SYSTEM VALUE VALUES
('25', '01a2f6d2-101e-7026-a66a-06393011bbac', 'shop.meals.ordered', '1', 'shop.meals.ordered', 'unpublished', 'ce-source: shop
', E'\\x7b226e616d65223a22756e7075626c6973686564227d', '2026-12-30 12:00:00+00', 'shop', NULL, NULL);
INSERT INTO outbox_held (id, target, seq, reason, blocks_key, due_at, attempts, first_error, last_error, held_at, changed_at, timer_name, copies, entry, message_id, event_type, event_version, subject, ordering_key, headers, payload, occurred_at, service) OVERRIDING SYSTEM VALUE VALUES
('1', 'default', NULL, 'scheduled', '0', '2026-12-31 12:00:00+00', '0', NULL, NULL, '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', NULL, '1', NULL, '01a2f6d1-c98c-772c-90d8-6dee0ffeb770', 'shop.meals.overdue', '1', 'shop.meals.overdue', 'slow and burnt', 'ce-source: shop
ce-correlationid: 01a2f6d1-c908-7597-b36c-e9a824c97159
ce-causationid: 01a2f6d1-c908-7597-b36c-e9a824c97159
ce-sagadeadline: shop%20meal%20slow%20and%20burnt
', E'\\x7b226e616d65223a22736c6f7720616e64206275726e74227d', '2026-12-30 12:00:00+00', 'shop'),
('3', 'default', NULL, 'scheduled', '0', '2026-12-31 12:00:00+00', '0', NULL, NULL, '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', NULL, '1', NULL, '01a2f6d1-c9a8-742f-9101-9fd99e14bb84', 'shop.meals.overdue', '1', 'shop.meals.overdue', 'forgotten', 'ce-source: shop
ce-correlationid: 01a2f6d1-c906-71ae-9016-8214ccd776dd
ce-causationid: 01a2f6d1-c906-71ae-9016-8214ccd776dd
ce-sagadeadline: shop%20meal%20forgotten
', E'\\x7b226e616d65223a22666f72676f7474656e227d', '2026-12-30 12:00:00+00', 'shop'),
('4', 'default', NULL, 'scheduled', '0', '2026-12-31 12:00:00+00', '0', NULL, NULL, '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', NULL, '1', NULL, '01a2f6d1-c9b1-77a3-9fa5-ece29d06ca25', 'shop.meals.overdue', '1', 'shop.meals.overdue', 'slow', 'ce-source: shop
ce-correlationid: 01a2f6d1-c907-7001-8a2c-59cd12460489
ce-causationid: 01a2f6d1-c907-7001-8a2c-59cd12460489
ce-sagadeadline: shop%20meal%20slow
', E'\\x7b226e616d65223a22736c6f77227d', '2026-12-30 12:00:00+00', 'shop'),
('5', 'default', NULL, 'scheduled', '0', '2026-12-31 12:00:00+00', '0', NULL, NULL, '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', NULL, '1', NULL, '01a2f6d1-e13b-76ef-bd9d-e18091cb3fe6', 'shop.meals.overdue', '1', 'shop.meals.overdue', 'burnt', 'ce-source: shop
ce-correlationid: 01a2f6d1-e0c7-72e4-8dd8-53d9a95ea34c
ce-causationid: 01a2f6d1-e0c7-72e4-8dd8-53d9a95ea34c
ce-sagadeadline: shop%20meal%20burnt
', E'\\x7b226e616d65223a226275726e74227d', '2026-12-30 12:00:00+00', 'shop'),
('6', 'default', NULL, 'scheduled', '0', '2026-12-31 12:00:00+00', '0', NULL, NULL, '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', NULL, '1', NULL, '01a2f6d1-e142-7790-9052-850d21716dab', 'shop.meals.overdue', '1', 'shop.meals.overdue', 'cooked', 'ce-source: shop
ce-correlationid: 01a2f6d1-e0c6-7390-9113-78212b306be6
ce-causationid: 01a2f6d1-e0c6-7390-9113-78212b306be6
ce-sagadeadline: shop%20meal%20cooked
', E'\\x7b226e616d65223a22636f6f6b6564227d', '2026-12-30 12:00:00+00', 'shop');
INSERT INTO outbox_inbox (message_id, consumer, processed_at, fingerprint, unfinished, discarded) OVERRIDING SYSTEM VALUE VALUES
('01a2f6d1-c908-7597-b36c-e9a824c97159', 'shop.meals', '2026-12-30 12:00:00+00', '8dbd3340-dc7c-51e6-c59a-bd2e911e5dd6', '0', '0'),
('00000000-0000-0000-0000-000000000005', 'shop.quotes', '2026-12-30 12:00:00+00', 'e794e392-2944-530b-583d-37167e0d5fa9', '0', '0'),
('01a2f6d1-c904-7056-99fe-54c42ef14d97', 'shop.meals', '2026-12-30 12:00:00+00', '44597a7c-a007-59f6-4b2d-3dec9cd45130', '0', '0'),
('01a2f6d1-c906-71ae-9016-8214ccd776dd', 'shop.meals', '2026-12-30 12:00:00+00', '580b27f9-7e69-570c-5a2f-4e2569df585a', '0', '0'),
('01a2f6d1-c907-7001-8a2c-59cd12460489', 'shop.meals', '2026-12-30 12:00:00+00', 'a1af0ae4-15d5-540f-2c55-c67bba3d5b75', '0', '0'),
('00000000-0000-0000-0000-000000000004', 'shop.quotes', '2026-12-30 12:00:00+00', '096d22df-61e5-58d9-66f8-b280b1415b04', '0', '0'),
('00000000-0000-0000-0000-000000000001', 'shop.kitchen', '2026-12-30 12:00:00+00', '9e83a0e4-6427-59c9-3295-e58cf3345b02', '0', '0'),
('01a2f6d1-c9a8-742f-9101-9fda5b88c2cf', 'shop.meals', '2026-12-30 12:00:00+00', '400b975f-e0a4-5208-dbd5-b9347eb05ae4', '0', '0'),
('01a2f6d1-c9a2-77fb-a60a-4ccdbe33bb0b', 'shop.kitchen', '2026-12-30 12:00:00+00', '3dcd8842-0d0f-5123-a49f-351bf4ee5420', '0', '0'),
('01a2f6d1-c9d0-7337-ab46-11fd09088d0f', 'shop.meals', '2026-12-30 12:00:00+00', '81226a67-9a59-5816-49cf-90f97a405dff', '0', '0'),
('01a2f6d1-c9e8-75cd-9558-0f872b0e2025', 'shop.kitchen', '2026-12-30 12:00:00+00', 'a888d94f-7272-5002-1180-daa849095de3', '0', '0'),
('01a2f6d1-c9f5-71c6-bdb0-ae7541deb3b7', 'shop.meals', '2026-12-30 12:00:00+00', '85e97b70-6fbe-5b43-7f69-e617f5635274', '0', '0'),
('01a2f6d1-e0c7-72e4-8dd8-53d9a95ea34c', 'shop.meals', '2026-12-30 12:00:00+00', 'a5e36c8d-d1d4-5411-f1a5-e2bfcfd652fd', '0', '0'),
('01a2f6d1-e0c6-7390-9113-78212b306be6', 'shop.meals', '2026-12-30 12:00:00+00', 'e3cbbcac-9f92-5295-f6b8-dd2fa4575644', '0', '0'),
('01a2f6d1-e140-734c-8092-a0e2821d9623', 'shop.kitchen', '2026-12-30 12:00:00+00', 'cc53711a-3eb6-5dbd-a1f3-fab02ed2540a', '0', '0');
INSERT INTO outbox_lease (name, owner, leased_until, lease_ms, holder, taken_at, per_minute, first_seq, times_caught_up) OVERRIDING SYSTEM VALUE VALUES
('default', NULL, '2026-12-30 12:00:00+00', '10000', 'vm, process 9708', '2026-12-30 12:00:00+00', '2', '25', '0');
INSERT INTO outbox_process (id, service, description, status, pool_id, max_connections, started_at, heartbeat_at, stopped_at, last_error) OVERRIDING SYSTEM VALUE VALUES
('01a2f6d1-bcc3-7255-b0a3-5fa69645e6c8', 'shop', '{"host":"vm, process 9708","version":null,"environment":null,"outbox_version":"0.1.0","targets":[{"name":"default","broker":{"kind":"the database","addresses":[],"namespace":null,"settings":{},"is_source":false},"relay":true,"dead_blocks_key":false}],"consumers":[{"name":"meals","subjects":["shop.kitchen.cook.dead","shop.kitchen.cooked","shop.meals.ordered","shop.meals.overdue","shop.meals.reminder"],"handlers":[{"name":"writer::service::course_failed","event_type":"shop.kitchen.cook.dead","subject":null,"max_attempts":20,"timeout":60.0},{"name":"writer::service::join","event_type":"shop.kitchen.cooked","subject":null,"max_attempts":20,"timeout":60.0},{"name":"writer::service::start","event_type":"shop.meals.ordered","subject":null,"max_attempts":20,"timeout":60.0},{"name":"writer::service::overdue","event_type":"shop.meals.overdue","subject":null,"max_attempts":20,"timeout":60.0},{"name":"writer::service::remind","event_type":"shop.meals.reminder","subject":null,"max_attempts":20,"timeout":60.0}],"ordered":false,"without_inbox":false,"concurrency":8,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"ack_wait":30.0},{"name":"kitchen","subjects":["shop.kitchen.cook"],"handlers":[{"name":"writer::service::cook","event_type":"shop.kitchen.cook","subject":null,"max_attempts":20,"timeout":60.0}],"ordered":false,"without_inbox":false,"concurrency":16,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"ack_wait":30.0},{"name":"quotes","subjects":["shop.quotes.ask","shop.quotes.priced"],"handlers":[{"name":"writer::service::ask","event_type":"shop.quotes.ask","subject":null,"max_attempts":20,"timeout":60.0},{"name":"writer::service::answer","event_type":"shop.quotes.priced","subject":null,"max_attempts":20,"timeout":60.0}],"ordered":false,"without_inbox":false,"concurrency":8,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"ack_wait":30.0},{"name":"outbox-replies","subjects":["shop.kitchen.cook.dead","shop.kitchen.cooked","shop.quotes.ask.dead","shop.quotes.quoted"],"handlers":[{"name":"outbox::store_failure","event_type":"shop.kitchen.cook.dead","subject":null,"max_attempts":20,"timeout":60.0},{"name":"outbox::store_reply","event_type":"shop.kitchen.cooked","subject":null,"max_attempts":20,"timeout":60.0},{"name":"outbox::store_failure","event_type":"shop.quotes.ask.dead","subject":null,"max_attempts":20,"timeout":60.0},{"name":"outbox::store_reply","event_type":"shop.quotes.quoted","subject":null,"max_attempts":20,"timeout":60.0}],"ordered":false,"without_inbox":true,"concurrency":16,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"ack_wait":30.0}],"instance_consumers":[],"schedules":{}}', '{"problems":[],"idle":[],"last_received":[],"running":[],"samples":[],"subjects":[]}', 'cd588f71-9317-4e4e-a59d-998043e19090', '24', '2027-01-08 19:41:10.25003+00', '2027-01-08 19:41:13.34627+00', '2027-01-08 19:41:13.346271+00', NULL),
('01a2f6d1-e0c9-76bd-82ec-50026f51b82b', 'shop', '{"host":"vm, process 9708","version":null,"environment":null,"outbox_version":"0.1.0","targets":[{"name":"default","broker":{"kind":"the database","addresses":[],"namespace":null,"settings":{},"is_source":false},"relay":true,"dead_blocks_key":false}],"consumers":[{"name":"meals","subjects":["shop.kitchen.cook.dead","shop.kitchen.cooked","shop.meals.ordered","shop.meals.overdue","shop.meals.reminder"],"handlers":[{"name":"writer::service::course_failed","event_type":"shop.kitchen.cook.dead","subject":null,"max_attempts":20,"timeout":60.0},{"name":"writer::service::join","event_type":"shop.kitchen.cooked","subject":null,"max_attempts":20,"timeout":60.0},{"name":"writer::service::start","event_type":"shop.meals.ordered","subject":null,"max_attempts":20,"timeout":60.0},{"name":"writer::service::overdue","event_type":"shop.meals.overdue","subject":null,"max_attempts":20,"timeout":60.0},{"name":"writer::service::remind","event_type":"shop.meals.reminder","subject":null,"max_attempts":20,"timeout":60.0}],"ordered":false,"without_inbox":false,"concurrency":10,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"ack_wait":30.0}],"instance_consumers":[],"schedules":{}}', '{"problems":[],"idle":[],"last_received":[],"running":[],"samples":[],"subjects":[]}', 'cd588f71-9317-4e4e-a59d-998043e19090', '24', '2027-01-08 19:41:19.459457+00', '2027-01-08 19:41:25.485468+00', '2027-01-08 19:41:25.485468+00', NULL),
('01a2f6d1-c91c-71e4-abd3-d61626ee7885', 'shop', '{"host":"vm, process 9708","version":null,"environment":null,"outbox_version":"0.1.0","targets":[{"name":"default","broker":{"kind":"the database","addresses":[],"namespace":null,"settings":{},"is_source":false},"relay":true,"dead_blocks_key":false}],"consumers":[{"name":"meals","subjects":["shop.kitchen.cook.dead","shop.kitchen.cooked","shop.meals.ordered","shop.meals.overdue","shop.meals.reminder"],"handlers":[{"name":"writer::service::course_failed","event_type":"shop.kitchen.cook.dead","subject":null,"max_attempts":20,"timeout":60.0},{"name":"writer::service::join","event_type":"shop.kitchen.cooked","subject":null,"max_attempts":20,"timeout":60.0},{"name":"writer::service::start","event_type":"shop.meals.ordered","subject":null,"max_attempts":20,"timeout":60.0},{"name":"writer::service::overdue","event_type":"shop.meals.overdue","subject":null,"max_attempts":20,"timeout":60.0},{"name":"writer::service::remind","event_type":"shop.meals.reminder","subject":null,"max_attempts":20,"timeout":60.0}],"ordered":false,"without_inbox":false,"concurrency":8,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"ack_wait":30.0},{"name":"kitchen","subjects":["shop.kitchen.cook"],"handlers":[{"name":"writer::service::cook","event_type":"shop.kitchen.cook","subject":null,"max_attempts":20,"timeout":60.0}],"ordered":false,"without_inbox":false,"concurrency":16,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"ack_wait":30.0},{"name":"quotes","subjects":["shop.quotes.ask","shop.quotes.priced"],"handlers":[{"name":"writer::service::ask","event_type":"shop.quotes.ask","subject":null,"max_attempts":20,"timeout":60.0},{"name":"writer::service::answer","event_type":"shop.quotes.priced","subject":null,"max_attempts":20,"timeout":60.0}],"ordered":false,"without_inbox":false,"concurrency":8,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"ack_wait":30.0},{"name":"outbox-replies","subjects":["shop.kitchen.cook.dead","shop.kitchen.cooked","shop.quotes.ask.dead","shop.quotes.quoted"],"handlers":[{"name":"outbox::store_failure","event_type":"shop.kitchen.cook.dead","subject":null,"max_attempts":20,"timeout":60.0},{"name":"outbox::store_reply","event_type":"shop.kitchen.cooked","subject":null,"max_attempts":20,"timeout":60.0},{"name":"outbox::store_failure","event_type":"shop.quotes.ask.dead","subject":null,"max_attempts":20,"timeout":60.0},{"name":"outbox::store_reply","event_type":"shop.quotes.quoted","subject":null,"max_attempts":20,"timeout":60.0}],"ordered":false,"without_inbox":true,"concurrency":16,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"ack_wait":30.0}],"instance_consumers":[],"schedules":{}}', '{"problems":[{"code":"retrying","severity":"notice","summary":"consumer `kitchen` retries 3 messages","error":"the handler failed: the oven is cold","component":{"consumer":"kitchen"},"about":null,"count":3,"dead_letter":null,"since":"2027-01-08T19:41:13.474080329Z"}],"idle":[],"last_received":[{"consumer":"meals","at":"2027-01-08T19:41:13.598711029Z"},{"consumer":"kitchen","at":"2027-01-08T19:41:13.586318858Z"},{"consumer":"quotes","at":"2027-01-08T19:41:13.458352723Z"},{"consumer":"outbox-replies","at":"2027-01-08T19:41:13.598964274Z"}],"running":[],"samples":[{"consumer":null,"minute":29990621,"pending":9,"failed":0,"dead":0},{"consumer":"kitchen","minute":29990621,"pending":0,"failed":4,"dead":1},{"consumer":"meals","minute":29990621,"pending":0,"failed":2,"dead":0}],"subjects":["shop.kitchen.cook","shop.kitchen.cook.dead","shop.kitchen.cooked","shop.meals.ordered","shop.meals.reminder","shop.quotes.ask"]}', 'cd588f71-9317-4e4e-a59d-998043e19090', '24', '2027-01-08 19:41:13.403373+00', '2027-01-08 19:41:19.427761+00', '2027-01-08 19:41:19.427762+00', 'consumer `kitchen` retries 3 messages: the handler failed: the oven is cold'),
('01a2f6d1-f870-722d-92bd-6bd8a7b05286', 'shop', '{"host":"vm, process 9708","version":null,"environment":null,"outbox_version":"0.1.0","targets":[{"name":"default","broker":{"kind":"the database","addresses":[],"namespace":null,"settings":{},"is_source":false},"relay":true,"dead_blocks_key":false}],"consumers":[{"name":"kitchen","subjects":["shop.kitchen.cook"],"handlers":[{"name":"writer::service::cook","event_type":"shop.kitchen.cook","subject":null,"max_attempts":20,"timeout":60.0}],"ordered":false,"without_inbox":false,"concurrency":16,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"ack_wait":30.0}],"instance_consumers":[],"schedules":{}}', '{"problems":[],"idle":[],"last_received":[],"running":[],"samples":[],"subjects":[]}', 'cd588f71-9317-4e4e-a59d-998043e19090', '24', '2027-01-08 19:41:25.523161+00', '2027-01-08 19:41:31.549785+00', '2027-01-08 19:41:31.549785+00', NULL);
INSERT INTO outbox_queue (name, service, consumer, subjects, copied_seqs, state, last_seq, delivered_seq, low_seq, low_due_at) OVERRIDING SYSTEM VALUE VALUES
('shop.quotes', 'shop', 'quotes', 'shop.quotes.ask
shop.quotes.priced', NULL, 'live', '1798632000000002', '1798632000000002', '1798632000000001', '1970-01-01 00:00:00+00'),
('shop.kitchen', 'shop', 'kitchen', 'shop.kitchen.cook', NULL, 'live', '1798632000000009', '1798632000000009', '1798632000000003', '2026-12-30 11:59:45+00'),
('shop.meals', 'shop', 'meals', 'shop.kitchen.cook.dead
shop.kitchen.cooked
shop.meals.ordered
shop.meals.overdue
shop.meals.reminder', NULL, 'live', '1798632000000013', '1798632000000011', '1798632000000005', '2026-12-30 11:59:45+00'),
('shop.outbox-replies', 'shop', 'outbox-replies', 'shop.kitchen.cook.dead
shop.kitchen.cooked
shop.quotes.ask.dead
shop.quotes.quoted', NULL, 'live', '1798632000000006', '1798632000000004', '1798632000000001', '1970-01-01 00:00:00+00');
INSERT INTO outbox_queue_claim (queue, seq, state, deliveries, due_at, chain, job_hash, running_until) OVERRIDING SYSTEM VALUE VALUES
('shop.kitchen', '1798632000000003', 'active', '1', '2026-12-30 13:00:00+00', NULL, NULL, NULL),
('shop.meals', '1798632000000005', 'active', '1', '2026-12-30 12:00:00.02+00', NULL, NULL, NULL),
('shop.kitchen', '1798632000000006', 'active', '1', '2026-12-30 13:00:00+00', NULL, NULL, NULL),
('shop.kitchen', '1798632000000004', 'active', '1', '2026-12-30 13:00:00+00', NULL, NULL, NULL),
('shop.meals', '1798632000000007', 'active', '1', '2026-12-30 12:00:00.02+00', NULL, NULL, NULL);
INSERT INTO outbox_queue_message (queue, seq, message_id, subject, headers, payload, stored_at, origin_stream, origin_seq) OVERRIDING SYSTEM VALUE VALUES
('shop.kitchen', '1798632000000003', '00000000-0000-0000-0000-000000000003', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 00000000-0000-0000-0000-000000000003
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: slow%20takeaway
ce-source: shop
ce-replyto: shop
', E'\\x7b226e616d65223a22736c6f772074616b6561776179222c22636f75727365223a317d', '2026-12-30 12:00:00+00', 'database', '7'),
('shop.meals', '1798632000000005', '01a2f6d1-c97f-73d3-ab4d-9b48f74a79ba', 'shop.kitchen.cook.dead', 'ce-specversion: 1.0
ce-id: 01a2f6d1-c97f-73d3-ab4d-9b48f74a79ba
ce-type: shop.kitchen.cook.dead
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: takeaway%20burnt
ce-source: shop
ce-correlationid: 00000000-0000-0000-0000-000000000002
ce-causationid: 00000000-0000-0000-0000-000000000002
ce-inreplyto: shop/00000000-0000-0000-0000-000000000002
', E'\\x7b226964223a2230303030303030302d303030302d303030302d303030302d303030303030303030303032222c226576656e745f74797065223a2273686f702e6b69746368656e2e636f6f6b222c2276657273696f6e223a312c227375626a656374223a2273686f702e6b69746368656e2e636f6f6b222c226b6579223a2274616b6561776179206275726e74222c2273657276696365223a2273686f70222c22636f6e73756d6572223a226b69746368656e222c22726561736f6e223a2272656a6563746564227d', '2026-12-30 12:00:00+00', 'database', '10'),
('shop.kitchen', '1798632000000004', '01a2f6d1-c989-7449-ad22-39a8c0ea1aac', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d1-c989-7449-ad22-39a8c0ea1aac
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: slow%20and%20burnt
ce-source: shop
ce-correlationid: 01a2f6d1-c908-7597-b36c-e9a824c97159
ce-causationid: 01a2f6d1-c908-7597-b36c-e9a824c97159
', E'\\x7b226e616d65223a22736c6f7720616e64206275726e74222c22636f75727365223a317d', '2026-12-30 12:00:00+00', 'database', '11'),
('shop.kitchen', '1798632000000006', '01a2f6d1-c9ae-73e5-bf59-63cde7b0a13f', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d1-c9ae-73e5-bf59-63cde7b0a13f
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: slow
ce-source: shop
ce-correlationid: 01a2f6d1-c907-7001-8a2c-59cd12460489
ce-causationid: 01a2f6d1-c907-7001-8a2c-59cd12460489
', E'\\x7b226e616d65223a22736c6f77222c22636f75727365223a317d', '2026-12-30 12:00:00+00', 'database', '14'),
('shop.meals', '1798632000000007', '01a2f6d1-c979-7354-80e7-753e51c15119', 'shop.kitchen.cooked', 'ce-specversion: 1.0
ce-id: 01a2f6d1-c979-7354-80e7-753e51c15119
ce-type: shop.kitchen.cooked
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: takeaway
ce-source: shop
ce-correlationid: 00000000-0000-0000-0000-000000000001
ce-causationid: 00000000-0000-0000-0000-000000000001
ce-inreplyto: shop/00000000-0000-0000-0000-000000000001
', E'\\x7b226e616d65223a2274616b6561776179222c22636f75727365223a317d', '2026-12-30 12:00:00+00', 'database', '15'),
('shop.outbox-replies', '1798632000000005', '01a2f6d1-f8c8-770c-968a-43d0a2d188f2', 'shop.kitchen.cooked', 'ce-specversion: 1.0
ce-id: 01a2f6d1-f8c8-770c-968a-43d0a2d188f2
ce-type: shop.kitchen.cooked
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: cooked
ce-source: shop
ce-correlationid: 01a2f6d1-e0c6-7390-9113-78212b306be6
ce-causationid: 01a2f6d1-e140-734c-8092-a0e2821d9623
', E'\\x7b226e616d65223a22636f6f6b6564222c22636f75727365223a317d', '2026-12-30 12:00:00+00', 'database', '23'),
('shop.meals', '1798632000000012', '01a2f6d1-f8c8-770c-968a-43d0a2d188f2', 'shop.kitchen.cooked', 'ce-specversion: 1.0
ce-id: 01a2f6d1-f8c8-770c-968a-43d0a2d188f2
ce-type: shop.kitchen.cooked
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: cooked
ce-source: shop
ce-correlationid: 01a2f6d1-e0c6-7390-9113-78212b306be6
ce-causationid: 01a2f6d1-e140-734c-8092-a0e2821d9623
', E'\\x7b226e616d65223a22636f6f6b6564222c22636f75727365223a317d', '2026-12-30 12:00:00+00', 'database', '23'),
('shop.outbox-replies', '1798632000000006', '01a2f6d1-f8ea-7611-8735-415759af1bff', 'shop.kitchen.cook.dead', 'ce-specversion: 1.0
ce-id: 01a2f6d1-f8ea-7611-8735-415759af1bff
ce-type: shop.kitchen.cook.dead
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: burnt
ce-source: shop
ce-correlationid: 01a2f6d1-e0c7-72e4-8dd8-53d9a95ea34c
ce-causationid: 01a2f6d1-e13a-765b-989b-3668373e3a13
', E'\\x7b226964223a2230316132663664312d653133612d373635622d393839622d333636383337336533613133222c226576656e745f74797065223a2273686f702e6b69746368656e2e636f6f6b222c2276657273696f6e223a312c227375626a656374223a2273686f702e6b69746368656e2e636f6f6b222c226b6579223a226275726e74222c2273657276696365223a2273686f70222c22636f6e73756d6572223a226b69746368656e222c22726561736f6e223a2272656a6563746564227d', '2026-12-30 12:00:00+00', 'database', '24'),
('shop.meals', '1798632000000013', '01a2f6d1-f8ea-7611-8735-415759af1bff', 'shop.kitchen.cook.dead', 'ce-specversion: 1.0
ce-id: 01a2f6d1-f8ea-7611-8735-415759af1bff
ce-type: shop.kitchen.cook.dead
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: burnt
ce-source: shop
ce-correlationid: 01a2f6d1-e0c7-72e4-8dd8-53d9a95ea34c
ce-causationid: 01a2f6d1-e13a-765b-989b-3668373e3a13
', E'\\x7b226964223a2230316132663664312d653133612d373635622d393839622d333636383337336533613133222c226576656e745f74797065223a2273686f702e6b69746368656e2e636f6f6b222c2276657273696f6e223a312c227375626a656374223a2273686f702e6b69746368656e2e636f6f6b222c226b6579223a226275726e74222c2273657276696365223a2273686f70222c22636f6e73756d6572223a226b69746368656e222c22726561736f6e223a2272656a6563746564227d', '2026-12-30 12:00:00+00', 'database', '24');
INSERT INTO outbox_saga (id, service, name, saga_key, status, started_at, status_at, journal, state) OVERRIDING SYSTEM VALUE VALUES
('345658a7-b279-5ff9-b07a-fa3162e5f091', 'shop', 'shop.kitchen.cook', NULL, 'requested', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', NULL, NULL),
('ef6e0568-9976-5ce3-9d3e-f70504d83127', 'shop', 'shop.quotes.ask', NULL, 'requested', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', NULL, NULL),
('340e02e0-dd9f-5137-9726-c460677d4e52', 'shop', 'shop.quotes.ask', NULL, 'requested', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', NULL, NULL),
('bfa2e531-d194-5e15-827c-ff1e59d1aaeb', 'shop', 'meal', 'slow and burnt', 'open', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', E'\\x7b22646561646c696e6573223a5b7b226d6573736167655f6964223a2230316132663664312d633938632d373732632d393064382d366465653066666562373730222c226576656e745f74797065223a2273686f702e6d65616c732e6f766572647565222c226475655f6174223a22323032362d31322d33315431323a30303a30305a227d5d2c226d65737361676573223a5b7b226d6573736167655f6964223a2230316132663664312d633930382d373539372d623336632d653961383234633937313539222c226576656e745f74797065223a2273686f702e6d65616c732e6f726465726564222c22636f6e73756d6572223a226d65616c73222c226174223a22323032362d31322d33305431323a30303a30305a222c2273746570223a2273746172746564227d5d2c226f6d6974746564223a307d', E'\\x7b226e616d65223a22736c6f7720616e64206275726e74222c22636f7572736573223a307d'),
('59d9d7c3-dc8d-5c58-a627-3121e00ed150', 'shop', 'shop.kitchen.cook', NULL, 'failed', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', E'\\x7b226576656e745f74797065223a2273686f702e6b69746368656e2e636f6f6b2e64656164222c2276657273696f6e223a317d', E'\\x7b226964223a2230303030303030302d303030302d303030302d303030302d303030303030303030303032222c226576656e745f74797065223a2273686f702e6b69746368656e2e636f6f6b222c2276657273696f6e223a312c227375626a656374223a2273686f702e6b69746368656e2e636f6f6b222c226b6579223a2274616b6561776179206275726e74222c2273657276696365223a2273686f70222c22636f6e73756d6572223a226b69746368656e222c22726561736f6e223a2272656a6563746564227d'),
('c2a5215d-1865-578c-968f-a75aebd0cfb2', 'shop', 'quote', 'refused', 'open', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', E'\\x7b22646561646c696e6573223a5b5d2c226d65737361676573223a5b7b226d6573736167655f6964223a2230303030303030302d303030302d303030302d303030302d303030303030303030303035222c226576656e745f74797065223a2273686f702e71756f7465732e61736b222c22636f6e73756d6572223a2271756f746573222c226174223a22323032362d31322d33305431323a30303a30305a222c2273746570223a2273746172746564227d5d2c226f6d6974746564223a307d', E'\\x7b2261736b6572223a7b2261646472657373223a7b2273657276696365223a2273686f70222c2272657175657374223a2230303030303030302d303030302d303030302d303030302d303030303030303030303035227d7d7d'),
('5349f9dc-bf18-5062-bb8b-c9da6b1b3195', 'shop', 'meal', 'slow', 'open', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', E'\\x7b22646561646c696e6573223a5b7b226d6573736167655f6964223a2230316132663664312d633962312d373761332d396661352d656365323964303663613235222c226576656e745f74797065223a2273686f702e6d65616c732e6f766572647565222c226475655f6174223a22323032362d31322d33315431323a30303a30305a227d5d2c226d65737361676573223a5b7b226d6573736167655f6964223a2230316132663664312d633930372d373030312d386132632d353963643132343630343839222c226576656e745f74797065223a2273686f702e6d65616c732e6f726465726564222c22636f6e73756d6572223a226d65616c73222c226174223a22323032362d31322d33305431323a30303a30305a222c2273746570223a2273746172746564227d5d2c226f6d6974746564223a307d', E'\\x7b226e616d65223a22736c6f77222c22636f7572736573223a307d'),
('a3d8d7fc-e4ac-54be-bf54-8d6c0193c25b', 'shop', 'quote', 'granted', 'open', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', E'\\x7b22646561646c696e6573223a5b5d2c226d65737361676573223a5b7b226d6573736167655f6964223a2230303030303030302d303030302d303030302d303030302d303030303030303030303034222c226576656e745f74797065223a2273686f702e71756f7465732e61736b222c22636f6e73756d6572223a2271756f746573222c226174223a22323032362d31322d33305431323a30303a30305a222c2273746570223a2273746172746564227d5d2c226f6d6974746564223a307d', E'\\x7b2261736b6572223a7b2261646472657373223a7b2273657276696365223a2273686f70222c2272657175657374223a2230303030303030302d303030302d303030302d303030302d303030303030303030303034227d7d7d'),
('b5970b91-05a3-57b0-be1e-7f48220e28e2', 'shop', 'shop.kitchen.cook', NULL, 'replied', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', E'\\x7b226576656e745f74797065223a2273686f702e6b69746368656e2e636f6f6b6564222c2276657273696f6e223a317d', E'\\x7b226e616d65223a2274616b6561776179222c22636f75727365223a317d'),
('3544ac60-c8f5-5a77-aee8-2b37235155d4', 'shop', 'meal', 'forgotten', 'open', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', E'\\x7b22646561646c696e6573223a5b7b226d6573736167655f6964223a2230316132663664312d633961382d373432662d393130312d396664393965313462623834222c226576656e745f74797065223a2273686f702e6d65616c732e6f766572647565222c226475655f6174223a22323032362d31322d33315431323a30303a30305a227d2c7b226d6573736167655f6964223a2230316132663664312d633961382d373432662d393130312d396664613562383863326366222c226576656e745f74797065223a2273686f702e6d65616c732e72656d696e646572222c226475655f6174223a22323032362d31322d33305431323a30303a30305a227d5d2c226d65737361676573223a5b7b226d6573736167655f6964223a2230316132663664312d633930362d373161652d393031362d383231346363643737366464222c226576656e745f74797065223a2273686f702e6d65616c732e6f726465726564222c22636f6e73756d6572223a226d65616c73222c226174223a22323032362d31322d33305431323a30303a30305a222c2273746570223a2273746172746564227d2c7b226d6573736167655f6964223a2230316132663664312d633961382d373432662d393130312d396664613562383863326366222c226576656e745f74797065223a2273686f702e6d65616c732e72656d696e646572222c22636f6e73756d6572223a226d65616c73222c226174223a22323032362d31322d33305431323a30303a30305a222c2273746570223a2268616e646c6564227d5d2c226f6d6974746564223a307d', E'\\x7b226e616d65223a22666f72676f7474656e222c22636f7572736573223a307d'),
('732ba48c-ff13-5cb6-b8e8-d2a6698cbd44', 'shop', 'meal', 'served', 'ended', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', E'\\x7b22646561646c696e6573223a5b5d2c226d65737361676573223a5b7b226d6573736167655f6964223a2230316132663664312d633930342d373035362d393966652d353463343265663134643937222c226576656e745f74797065223a2273686f702e6d65616c732e6f726465726564222c22636f6e73756d6572223a226d65616c73222c226174223a22323032362d31322d33305431323a30303a30305a222c2273746570223a2273746172746564227d2c7b226d6573736167655f6964223a2230316132663664312d633964302d373333372d616234362d313166643039303838643066222c226576656e745f74797065223a2273686f702e6b69746368656e2e636f6f6b6564222c22636f6e73756d6572223a226d65616c73222c226174223a22323032362d31322d33305431323a30303a30305a222c2273746570223a2268616e646c6564227d2c7b226d6573736167655f6964223a2230316132663664312d633966352d373163362d626462302d616537353431646562336237222c226576656e745f74797065223a2273686f702e6b69746368656e2e636f6f6b6564222c22636f6e73756d6572223a226d65616c73222c226174223a22323032362d31322d33305431323a30303a30305a222c2273746570223a22656e646564227d5d2c226f6d6974746564223a307d', E'\\x7b226e616d65223a22736572766564222c22636f7572736573223a327d'),
('36351c63-1821-5f86-8d2f-41f5ab87064b', 'shop', 'meal', 'burnt', 'open', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', E'\\x7b22646561646c696e6573223a5b7b226d6573736167655f6964223a2230316132663664312d653133622d373665662d626439642d653138303931636233666536222c226576656e745f74797065223a2273686f702e6d65616c732e6f766572647565222c226475655f6174223a22323032362d31322d33315431323a30303a30305a227d5d2c226d65737361676573223a5b7b226d6573736167655f6964223a2230316132663664312d653063372d373265342d386464382d353364396139356561333463222c226576656e745f74797065223a2273686f702e6d65616c732e6f726465726564222c22636f6e73756d6572223a226d65616c73222c226174223a22323032362d31322d33305431323a30303a30305a222c2273746570223a2273746172746564227d5d2c226f6d6974746564223a307d', E'\\x7b226e616d65223a226275726e74222c22636f7572736573223a307d'),
('16435969-a293-5918-9c9f-ff1e8809058a', 'shop', 'meal', 'cooked', 'open', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', E'\\x7b22646561646c696e6573223a5b7b226d6573736167655f6964223a2230316132663664312d653134322d373739302d393035322d383530643231373136646162222c226576656e745f74797065223a2273686f702e6d65616c732e6f766572647565222c226475655f6174223a22323032362d31322d33315431323a30303a30305a227d5d2c226d65737361676573223a5b7b226d6573736167655f6964223a2230316132663664312d653063362d373339302d393131332d373832313262333036626536222c226576656e745f74797065223a2273686f702e6d65616c732e6f726465726564222c22636f6e73756d6572223a226d65616c73222c226174223a22323032362d31322d33305431323a30303a30305a222c2273746570223a2273746172746564227d5d2c226f6d6974746564223a307d', E'\\x7b226e616d65223a22636f6f6b6564222c22636f7572736573223a307d');
INSERT INTO outbox_stream (singleton, last_seq, pruned_seq) OVERRIDING SYSTEM VALUE VALUES
('1', '24', '0');
INSERT INTO outbox_stream_message (seq, message_id, subject, headers, payload, stored_at) OVERRIDING SYSTEM VALUE VALUES
('1', '01a2f6d1-c904-7056-99fe-54c42ef14d97', 'shop.meals.ordered', 'ce-specversion: 1.0
ce-id: 01a2f6d1-c904-7056-99fe-54c42ef14d97
ce-type: shop.meals.ordered
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: served
ce-source: shop
', E'\\x7b226e616d65223a22736572766564227d', '2026-12-30 12:00:00+00'),
('2', '01a2f6d1-c906-71ae-9016-8214ccd776dd', 'shop.meals.ordered', 'ce-specversion: 1.0
ce-id: 01a2f6d1-c906-71ae-9016-8214ccd776dd
ce-type: shop.meals.ordered
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: forgotten
ce-source: shop
', E'\\x7b226e616d65223a22666f72676f7474656e227d', '2026-12-30 12:00:00+00'),
('3', '01a2f6d1-c907-7001-8a2c-59cd12460489', 'shop.meals.ordered', 'ce-specversion: 1.0
ce-id: 01a2f6d1-c907-7001-8a2c-59cd12460489
ce-type: shop.meals.ordered
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: slow
ce-source: shop
', E'\\x7b226e616d65223a22736c6f77227d', '2026-12-30 12:00:00+00'),
('4', '01a2f6d1-c908-7597-b36c-e9a824c97159', 'shop.meals.ordered', 'ce-specversion: 1.0
ce-id: 01a2f6d1-c908-7597-b36c-e9a824c97159
ce-type: shop.meals.ordered
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: slow%20and%20burnt
ce-source: shop
', E'\\x7b226e616d65223a22736c6f7720616e64206275726e74227d', '2026-12-30 12:00:00+00'),
('5', '00000000-0000-0000-0000-000000000001', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 00000000-0000-0000-0000-000000000001
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: takeaway
ce-source: shop
ce-replyto: shop
', E'\\x7b226e616d65223a2274616b6561776179222c22636f75727365223a317d', '2026-12-30 12:00:00+00'),
('6', '00000000-0000-0000-0000-000000000002', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 00000000-0000-0000-0000-000000000002
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: takeaway%20burnt
ce-source: shop
ce-replyto: shop
', E'\\x7b226e616d65223a2274616b6561776179206275726e74222c22636f75727365223a317d', '2026-12-30 12:00:00+00'),
('7', '00000000-0000-0000-0000-000000000003', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 00000000-0000-0000-0000-000000000003
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: slow%20takeaway
ce-source: shop
ce-replyto: shop
', E'\\x7b226e616d65223a22736c6f772074616b6561776179222c22636f75727365223a317d', '2026-12-30 12:00:00+00'),
('8', '00000000-0000-0000-0000-000000000004', 'shop.quotes.ask', 'ce-specversion: 1.0
ce-id: 00000000-0000-0000-0000-000000000004
ce-type: shop.quotes.ask
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: granted
ce-source: shop
ce-replyto: shop
', E'\\x7b226e616d65223a226772616e746564227d', '2026-12-30 12:00:00+00'),
('9', '00000000-0000-0000-0000-000000000005', 'shop.quotes.ask', 'ce-specversion: 1.0
ce-id: 00000000-0000-0000-0000-000000000005
ce-type: shop.quotes.ask
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: refused
ce-source: shop
ce-replyto: shop
', E'\\x7b226e616d65223a2272656675736564227d', '2026-12-30 12:00:00+00'),
('10', '01a2f6d1-c97f-73d3-ab4d-9b48f74a79ba', 'shop.kitchen.cook.dead', 'ce-specversion: 1.0
ce-id: 01a2f6d1-c97f-73d3-ab4d-9b48f74a79ba
ce-type: shop.kitchen.cook.dead
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: takeaway%20burnt
ce-source: shop
ce-correlationid: 00000000-0000-0000-0000-000000000002
ce-causationid: 00000000-0000-0000-0000-000000000002
ce-inreplyto: shop/00000000-0000-0000-0000-000000000002
', E'\\x7b226964223a2230303030303030302d303030302d303030302d303030302d303030303030303030303032222c226576656e745f74797065223a2273686f702e6b69746368656e2e636f6f6b222c2276657273696f6e223a312c227375626a656374223a2273686f702e6b69746368656e2e636f6f6b222c226b6579223a2274616b6561776179206275726e74222c2273657276696365223a2273686f70222c22636f6e73756d6572223a226b69746368656e222c22726561736f6e223a2272656a6563746564227d', '2026-12-30 12:00:00+00'),
('11', '01a2f6d1-c989-7449-ad22-39a8c0ea1aac', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d1-c989-7449-ad22-39a8c0ea1aac
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: slow%20and%20burnt
ce-source: shop
ce-correlationid: 01a2f6d1-c908-7597-b36c-e9a824c97159
ce-causationid: 01a2f6d1-c908-7597-b36c-e9a824c97159
', E'\\x7b226e616d65223a22736c6f7720616e64206275726e74222c22636f75727365223a317d', '2026-12-30 12:00:00+00'),
('12', '01a2f6d1-c9a2-77fb-a60a-4ccdbe33bb0b', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d1-c9a2-77fb-a60a-4ccdbe33bb0b
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: served
ce-source: shop
ce-correlationid: 01a2f6d1-c904-7056-99fe-54c42ef14d97
ce-causationid: 01a2f6d1-c904-7056-99fe-54c42ef14d97
', E'\\x7b226e616d65223a22736572766564222c22636f75727365223a317d', '2026-12-30 12:00:00+00'),
('13', '01a2f6d1-c9a8-742f-9101-9fda5b88c2cf', 'shop.meals.reminder', 'ce-specversion: 1.0
ce-id: 01a2f6d1-c9a8-742f-9101-9fda5b88c2cf
ce-type: shop.meals.reminder
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: forgotten
ce-source: shop
ce-correlationid: 01a2f6d1-c906-71ae-9016-8214ccd776dd
ce-causationid: 01a2f6d1-c906-71ae-9016-8214ccd776dd
ce-sagadeadline: shop%20meal%20forgotten
', E'\\x7b226e616d65223a22666f72676f7474656e227d', '2026-12-30 12:00:00+00'),
('14', '01a2f6d1-c9ae-73e5-bf59-63cde7b0a13f', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d1-c9ae-73e5-bf59-63cde7b0a13f
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: slow
ce-source: shop
ce-correlationid: 01a2f6d1-c907-7001-8a2c-59cd12460489
ce-causationid: 01a2f6d1-c907-7001-8a2c-59cd12460489
', E'\\x7b226e616d65223a22736c6f77222c22636f75727365223a317d', '2026-12-30 12:00:00+00'),
('15', '01a2f6d1-c979-7354-80e7-753e51c15119', 'shop.kitchen.cooked', 'ce-specversion: 1.0
ce-id: 01a2f6d1-c979-7354-80e7-753e51c15119
ce-type: shop.kitchen.cooked
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: takeaway
ce-source: shop
ce-correlationid: 00000000-0000-0000-0000-000000000001
ce-causationid: 00000000-0000-0000-0000-000000000001
ce-inreplyto: shop/00000000-0000-0000-0000-000000000001
', E'\\x7b226e616d65223a2274616b6561776179222c22636f75727365223a317d', '2026-12-30 12:00:00+00'),
('16', '01a2f6d1-c9d0-7337-ab46-11fd09088d0f', 'shop.kitchen.cooked', 'ce-specversion: 1.0
ce-id: 01a2f6d1-c9d0-7337-ab46-11fd09088d0f
ce-type: shop.kitchen.cooked
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: served
ce-source: shop
ce-correlationid: 01a2f6d1-c904-7056-99fe-54c42ef14d97
ce-causationid: 01a2f6d1-c9a2-77fb-a60a-4ccdbe33bb0b
', E'\\x7b226e616d65223a22736572766564222c22636f75727365223a317d', '2026-12-30 12:00:00+00'),
('17', '01a2f6d1-c9e8-75cd-9558-0f872b0e2025', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d1-c9e8-75cd-9558-0f872b0e2025
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: served
ce-source: shop
ce-correlationid: 01a2f6d1-c904-7056-99fe-54c42ef14d97
ce-causationid: 01a2f6d1-c9d0-7337-ab46-11fd09088d0f
', E'\\x7b226e616d65223a22736572766564222c22636f75727365223a327d', '2026-12-30 12:00:00+00'),
('18', '01a2f6d1-c9f5-71c6-bdb0-ae7541deb3b7', 'shop.kitchen.cooked', 'ce-specversion: 1.0
ce-id: 01a2f6d1-c9f5-71c6-bdb0-ae7541deb3b7
ce-type: shop.kitchen.cooked
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: served
ce-source: shop
ce-correlationid: 01a2f6d1-c904-7056-99fe-54c42ef14d97
ce-causationid: 01a2f6d1-c9e8-75cd-9558-0f872b0e2025
', E'\\x7b226e616d65223a22736572766564222c22636f75727365223a327d', '2026-12-30 12:00:00+00'),
('19', '01a2f6d1-e0c6-7390-9113-78212b306be6', 'shop.meals.ordered', 'ce-specversion: 1.0
ce-id: 01a2f6d1-e0c6-7390-9113-78212b306be6
ce-type: shop.meals.ordered
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: cooked
ce-source: shop
', E'\\x7b226e616d65223a22636f6f6b6564227d', '2026-12-30 12:00:00+00'),
('20', '01a2f6d1-e0c7-72e4-8dd8-53d9a95ea34c', 'shop.meals.ordered', 'ce-specversion: 1.0
ce-id: 01a2f6d1-e0c7-72e4-8dd8-53d9a95ea34c
ce-type: shop.meals.ordered
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: burnt
ce-source: shop
', E'\\x7b226e616d65223a226275726e74227d', '2026-12-30 12:00:00+00'),
('21', '01a2f6d1-e13a-765b-989b-3668373e3a13', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d1-e13a-765b-989b-3668373e3a13
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: burnt
ce-source: shop
ce-correlationid: 01a2f6d1-e0c7-72e4-8dd8-53d9a95ea34c
ce-causationid: 01a2f6d1-e0c7-72e4-8dd8-53d9a95ea34c
', E'\\x7b226e616d65223a226275726e74222c22636f75727365223a317d', '2026-12-30 12:00:00+00'),
('22', '01a2f6d1-e140-734c-8092-a0e2821d9623', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d1-e140-734c-8092-a0e2821d9623
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: cooked
ce-source: shop
ce-correlationid: 01a2f6d1-e0c6-7390-9113-78212b306be6
ce-causationid: 01a2f6d1-e0c6-7390-9113-78212b306be6
', E'\\x7b226e616d65223a22636f6f6b6564222c22636f75727365223a317d', '2026-12-30 12:00:00+00'),
('23', '01a2f6d1-f8c8-770c-968a-43d0a2d188f2', 'shop.kitchen.cooked', 'ce-specversion: 1.0
ce-id: 01a2f6d1-f8c8-770c-968a-43d0a2d188f2
ce-type: shop.kitchen.cooked
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: cooked
ce-source: shop
ce-correlationid: 01a2f6d1-e0c6-7390-9113-78212b306be6
ce-causationid: 01a2f6d1-e140-734c-8092-a0e2821d9623
', E'\\x7b226e616d65223a22636f6f6b6564222c22636f75727365223a317d', '2026-12-30 12:00:00+00'),
('24', '01a2f6d1-f8ea-7611-8735-415759af1bff', 'shop.kitchen.cook.dead', 'ce-specversion: 1.0
ce-id: 01a2f6d1-f8ea-7611-8735-415759af1bff
ce-type: shop.kitchen.cook.dead
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: burnt
ce-source: shop
ce-correlationid: 01a2f6d1-e0c7-72e4-8dd8-53d9a95ea34c
ce-causationid: 01a2f6d1-e13a-765b-989b-3668373e3a13
', E'\\x7b226964223a2230316132663664312d653133612d373635622d393839622d333636383337336533613133222c226576656e745f74797065223a2273686f702e6b69746368656e2e636f6f6b222c2276657273696f6e223a312c227375626a656374223a2273686f702e6b69746368656e2e636f6f6b222c226b6579223a226275726e74222c2273657276696365223a2273686f70222c22636f6e73756d6572223a226b69746368656e222c22726561736f6e223a2272656a6563746564227d', '2026-12-30 12:00:00+00');
INSERT INTO effects (effect) OVERRIDING SYSTEM VALUE VALUES
('forgotten: reminded'),
('served: 2 courses');
SELECT setval('outbox_event_seq_seq', 25);
SELECT setval('outbox_held_id_seq', 6);
SELECT setval('outbox_dead_letter_number_seq', 2);
