-- The scripts and the rows of commit a08328f1, after the script v1. Never change this file.
ALTER TABLE "outbox_schedule" ADD COLUMN last_run_at TIMESTAMPTZ(6);

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_schedule', 2, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_schedule' AND version = 2);

DROP INDEX IF EXISTS "outbox_attempt_event";

CREATE INDEX "outbox_attempt_event" ON "outbox_attempt" (event_id) WHERE event_id IS NOT NULL;

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_attempt', 2, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_attempt' AND version = 2);

ALTER TABLE "outbox_queue_claim" ADD COLUMN job_hash BIGINT;

ALTER TABLE "outbox_queue_claim" ADD COLUMN running_until TIMESTAMPTZ(6);

DROP INDEX IF EXISTS "outbox_queue_claim_running";

CREATE INDEX "outbox_queue_claim_running" ON "outbox_queue_claim" (running_until) WHERE running_until IS NOT NULL;

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_queue_claim', 2, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_queue_claim' AND version = 2);

DROP INDEX IF EXISTS "outbox_dead_letter_message";

CREATE INDEX "outbox_dead_letter_message" ON "outbox_dead_letter" (message_id);

DROP INDEX IF EXISTS "outbox_dead_letter_reason";

CREATE INDEX "outbox_dead_letter_reason" ON "outbox_dead_letter" (reason);

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_dead_letter', 2, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_dead_letter' AND version = 2);

CREATE TABLE IF NOT EXISTS "outbox_job" (
    message_id UUID NOT NULL,
    consumer TEXT COLLATE "C" NOT NULL,
    kind TEXT COLLATE "C" NOT NULL,
    attempt_id UUID NOT NULL,
    service TEXT COLLATE "C",
    changed_at TIMESTAMPTZ(6) NOT NULL,
    is_delivered INTEGER NOT NULL DEFAULT 0,
    owner UUID,
    saves BIGINT NOT NULL DEFAULT 0,
    progress BYTEA,
    PRIMARY KEY (message_id, consumer, kind, attempt_id)
);

SELECT t.message_id, t.consumer, t.kind, t.attempt_id, t.service, t.changed_at, t.is_delivered, t.owner, t.saves, t.progress FROM "outbox_job" AS t WHERE 1 = 0;

CREATE INDEX IF NOT EXISTS "outbox_job_kind" ON "outbox_job" (service, kind, is_delivered, changed_at);

COMMENT ON TABLE "outbox_job" IS 'outbox (messaging library): the checkpoints of long jobs, and cancellations. Deleting a checkpoint repeats its chunks.';

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_job', 1, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_job' AND version = 1);
CREATE TABLE IF NOT EXISTS "outbox_saga" (
    id UUID NOT NULL PRIMARY KEY,
    service TEXT COLLATE "C" NOT NULL,
    name TEXT COLLATE "C" NOT NULL,
    saga_key TEXT COLLATE "C",
    status TEXT COLLATE "C" NOT NULL,
    started_at TIMESTAMPTZ(6) NOT NULL,
    status_at TIMESTAMPTZ(6) NOT NULL,
    due_at TIMESTAMPTZ(6),
    run UUID,
    event_type TEXT COLLATE "C",
    subject TEXT,
    fingerprint UUID,
    journal BYTEA,
    state BYTEA
);

SELECT t.id, t.service, t.name, t.saga_key, t.status, t.started_at, t.status_at, t.due_at, t.run, t.event_type, t.subject, t.fingerprint, t.journal, t.state FROM "outbox_saga" AS t WHERE 1 = 0;

CREATE INDEX IF NOT EXISTS "outbox_saga_status" ON "outbox_saga" (service, status, name, status_at);

CREATE INDEX IF NOT EXISTS "outbox_saga_due" ON "outbox_saga" (service, status, name, event_type, due_at) WHERE due_at IS NOT NULL;

CREATE INDEX IF NOT EXISTS "outbox_saga_run" ON "outbox_saga" (run, status) WHERE run IS NOT NULL;

COMMENT ON TABLE "outbox_saga" IS 'outbox (messaging library): the states of sagas, and the replies to requests. Deleting a row loses its saga.';

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_saga', 1, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_saga' AND version = 1);
INSERT INTO outbox_attempt (message_id, consumer, attempts, open_starts, isolated_starts, uncounted, waits, transaction_ended, first_error, last_error, last_start, last_end, exclusive_until, waiting_since, first_failed_at, last_failed_at, changed_at, event_id, event_type, ordering_key, next_attempt_at, receipt, request) OVERRIDING SYSTEM VALUE VALUES
('2da71e2e-7fae-5e34-b378-f1f159e6eea9', 'shop.kitchen', '1', '0', '0', '0', NULL, NULL, 'the handler failed: the oven is cold', 'the handler failed: the oven is cold', '01a2f6d8-5f4d-72bc-8276-c818228a951f', '01a2f6d8-5f4d-72bc-8276-c818228a951f', NULL, NULL, '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', '00000000-0000-0000-0000-000000000003', 'shop.kitchen.cook', 'slow takeaway', '2026-12-30 13:00:00+00', 'queue shop.kitchen 1798632000000003', NULL),
('6b78ee1e-9963-571b-89c0-ab580d0bdd14', 'shop.kitchen', '1', '0', '0', '0', NULL, NULL, 'the handler failed: the oven is cold', 'the handler failed: the oven is cold', '01a2f6d8-61af-7695-b39b-53a324006b10', '01a2f6d8-61af-7695-b39b-53a324006b10', NULL, NULL, '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', '01a2f6d8-60d3-7248-bcbb-8e00b791e2d7', 'shop.kitchen.cook', 'slow and burnt', '2026-12-30 13:00:00+00', 'queue shop.kitchen 1798632000000005', NULL),
('907751af-4be9-5fcb-b017-7c13e77a369f', 'shop.kitchen', '1', '0', '0', '0', NULL, NULL, 'the handler failed: the oven is cold', 'the handler failed: the oven is cold', '01a2f6d8-61a0-76b4-b3dc-aa25fd890c1b', '01a2f6d8-61a0-76b4-b3dc-aa25fd890c1b', NULL, NULL, '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', '01a2f6d8-611c-7798-b789-530fffc6e241', 'shop.kitchen.cook', 'slow', '2026-12-30 13:00:00+00', 'queue shop.kitchen 1798632000000006', NULL),
('537d6f82-5360-5c18-b679-75188d591e66', 'shop.imports', '0', '0', '0', '0', '0', NULL, 'the handler failed: the file is locked', 'the handler failed: the file is locked', '01a2f6d8-a7d2-70b6-8b8f-64df1bae9f8c', '01a2f6d8-a7d2-70b6-8b8f-64df1bae9f8c', NULL, NULL, '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', '01a2f6d8-a6ab-758b-a8cb-92135eec7e5c', 'shop.jobs.import', NULL, '2026-12-30 13:00:00+00', 'queue shop.imports 1798632000000001', NULL);
INSERT INTO outbox_dead_letter (number, service, consumer, fingerprint, state, message_id, subject, headers, payload, stored_at, origin_stream, origin_seq, reason, error, first_error, attempts, deliveries, first_failed_at, dead_at, chain, blocking_seq, replays, replay_at, replay_deliveries, paced_by, entry, discarded_at, has_copy, copy_outdated_at) OVERRIDING SYSTEM VALUE VALUES
('1', 'shop', 'shop.kitchen', '06d7f7f6-c526-5e85-f177-ecf6d64350ee', 'dead', '00000000-0000-0000-0000-000000000002', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 00000000-0000-0000-0000-000000000002
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: takeaway%20burnt
ce-source: shop
ce-replyto: shop
outbox-announcement: 01a2f6d8-6059-73aa-ab41-8736982e755b
', E'\\x7b226e616d65223a2274616b6561776179206275726e74222c22636f75727365223a317d', '2026-12-30 12:00:00+00', 'database', '6', 'rejected', 'the handler rejected the message: it is burnt', NULL, '1', '1', '2026-12-30 12:00:00+00', '2027-01-08 19:48:25.305829+00', '-6097427633766284323', NULL, '0', NULL, '0', NULL, NULL, NULL, '0', NULL),
('2', 'shop', 'shop.kitchen', '69f321c1-68d5-5e90-b6fe-e77165ce5116', 'dead', '01a2f6d8-77b1-77b2-8961-e62dc00e7103', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d8-77b1-77b2-8961-e62dc00e7103
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: burnt
ce-source: shop
ce-correlationid: 01a2f6d8-763a-7737-b465-6f67a905a113
ce-causationid: 01a2f6d8-763a-7737-b465-6f67a905a113
ce-replyto: shop%20meal%20burnt
outbox-announcement: 01a2f6d8-8fbe-725e-b507-49584aafd35b
', E'\\x7b226e616d65223a226275726e74222c22636f75727365223a317d', '2026-12-30 12:00:00+00', 'database', '22', 'rejected', 'the handler rejected the message: it is burnt', NULL, '1', '1', '2026-12-30 12:00:00+00', '2027-01-08 19:48:37.437981+00', '-3421109754342344492', NULL, '0', NULL, '0', NULL, NULL, NULL, '0', NULL);
INSERT INTO outbox_event (seq, message_id, event_type, event_version, subject, ordering_key, headers, payload, occurred_at, service, attempts, first_error) OVERRIDING SYSTEM VALUE VALUES
('27', '01a2f6d8-d6c6-74a0-9366-af8ae8242529', 'shop.meals.ordered', '1', 'shop.meals.ordered', 'unpublished', 'ce-source: shop
', E'\\x7b226e616d65223a22756e7075626c6973686564227d', '2026-12-30 12:00:00+00', 'shop', NULL, NULL);
INSERT INTO outbox_held (id, target, seq, reason, blocks_key, due_at, attempts, first_error, last_error, held_at, changed_at, timer_name, copies, entry, message_id, event_type, event_version, subject, ordering_key, headers, payload, occurred_at, service) OVERRIDING SYSTEM VALUE VALUES
('1', 'default', NULL, 'scheduled', '0', '2026-12-31 12:00:00+00', '0', NULL, NULL, '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', NULL, '1', NULL, '01a2f6d8-6082-7467-b028-dc4ec2b1b9cf', 'shop.meals.overdue', '1', 'shop.meals.overdue', 'forgotten', 'ce-source: shop
ce-correlationid: 01a2f6d8-5e0a-766e-aba9-e868f3e0882f
ce-causationid: 01a2f6d8-5e0a-766e-aba9-e868f3e0882f
ce-sagadeadline: shop%20meal%20forgotten
', E'\\x7b226e616d65223a22666f72676f7474656e227d', '2026-12-30 12:00:00+00', 'shop'),
('3', 'default', NULL, 'scheduled', '0', '2026-12-31 12:00:00+00', '0', NULL, NULL, '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', NULL, '1', NULL, '01a2f6d8-612c-7001-a4e6-8dac84e90ed9', 'shop.meals.overdue', '1', 'shop.meals.overdue', 'slow', 'ce-source: shop
ce-correlationid: 01a2f6d8-5e0a-766e-aba9-e869e8f0d547
ce-causationid: 01a2f6d8-5e0a-766e-aba9-e869e8f0d547
ce-sagadeadline: shop%20meal%20slow
', E'\\x7b226e616d65223a22736c6f77227d', '2026-12-30 12:00:00+00', 'shop'),
('4', 'default', NULL, 'scheduled', '0', '2026-12-31 12:00:00+00', '0', NULL, NULL, '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', NULL, '1', NULL, '01a2f6d8-6132-7611-b2a7-c60a17b9cbc7', 'shop.meals.overdue', '1', 'shop.meals.overdue', 'slow and burnt', 'ce-source: shop
ce-correlationid: 01a2f6d8-5e0d-72d1-976a-38f6fc110192
ce-causationid: 01a2f6d8-5e0d-72d1-976a-38f6fc110192
ce-sagadeadline: shop%20meal%20slow%20and%20burnt
', E'\\x7b226e616d65223a22736c6f7720616e64206275726e74227d', '2026-12-30 12:00:00+00', 'shop'),
('5', 'default', NULL, 'scheduled', '0', '2026-12-31 12:00:00+00', '0', NULL, NULL, '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', NULL, '1', NULL, '01a2f6d8-77b1-77b2-8961-e62e7c37a847', 'shop.meals.overdue', '1', 'shop.meals.overdue', 'cooked', 'ce-source: shop
ce-correlationid: 01a2f6d8-7639-765e-9632-a582171da40f
ce-causationid: 01a2f6d8-7639-765e-9632-a582171da40f
ce-sagadeadline: shop%20meal%20cooked
', E'\\x7b226e616d65223a22636f6f6b6564227d', '2026-12-30 12:00:00+00', 'shop'),
('6', 'default', NULL, 'scheduled', '0', '2026-12-31 12:00:00+00', '0', NULL, NULL, '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', NULL, '1', NULL, '01a2f6d8-77b6-72fd-95b4-5e4e814eb2b0', 'shop.meals.overdue', '1', 'shop.meals.overdue', 'burnt', 'ce-source: shop
ce-correlationid: 01a2f6d8-763a-7737-b465-6f67a905a113
ce-causationid: 01a2f6d8-763a-7737-b465-6f67a905a113
ce-sagadeadline: shop%20meal%20burnt
', E'\\x7b226e616d65223a226275726e74227d', '2026-12-30 12:00:00+00', 'shop');
INSERT INTO outbox_inbox (message_id, consumer, processed_at, fingerprint, unfinished, discarded) OVERRIDING SYSTEM VALUE VALUES
('00000000-0000-0000-0000-000000000005', 'shop.quotes', '2026-12-30 12:00:00+00', 'e794e392-2944-530b-583d-37167e0d5fa9', '0', '0'),
('00000000-0000-0000-0000-000000000004', 'shop.quotes', '2026-12-30 12:00:00+00', '096d22df-61e5-58d9-66f8-b280b1415b04', '0', '0'),
('01a2f6d8-5e0a-766e-aba9-e868f3e0882f', 'shop.meals', '2026-12-30 12:00:00+00', '8e4136f7-dbe9-5529-5a2f-4e2569df585a', '0', '0'),
('01a2f6d8-5e0a-766e-aba9-e869e8f0d547', 'shop.meals', '2026-12-30 12:00:00+00', '99cc937e-1557-56cf-2c55-c67bba3d5b75', '0', '0'),
('01a2f6d8-5e06-7421-ab03-bf4c38f66993', 'shop.meals', '2026-12-30 12:00:00+00', '3274a8bb-1d7e-5fa8-4b2d-3dec9cd45130', '0', '0'),
('01a2f6d8-5e0d-72d1-976a-38f6fc110192', 'shop.meals', '2026-12-30 12:00:00+00', 'f9dd601b-f454-5719-c59a-bd2e911e5dd6', '0', '0'),
('00000000-0000-0000-0000-000000000001', 'shop.kitchen', '2026-12-30 12:00:00+00', '9e83a0e4-6427-59c9-3295-e58cf3345b02', '0', '0'),
('01a2f6d8-609b-7403-972b-9b660ffae5ed', 'shop.meals', '2026-12-30 12:00:00+00', '6d4ae509-c611-5fa7-dbd5-b9347eb05ae4', '0', '0'),
('01a2f6d8-6059-73aa-ab41-8736982e755b', 'shop.meals', '2026-12-30 12:00:00+00', '4eeffc50-8cf3-5d1e-de25-67fd06125d4e', '0', '0'),
('01a2f6d8-60e9-7066-ac09-b972aa621479', 'shop.kitchen', '2026-12-30 12:00:00+00', 'c7342b13-84a3-5a30-a49f-351bf4ee5420', '0', '0'),
('01a2f6d8-6036-7299-b8c5-5ae8feec94b2', 'shop.meals', '2026-12-30 12:00:00+00', 'cbcd9b4e-6a1a-55ce-fd9b-8a32469055ee', '0', '0'),
('01a2f6d8-61ca-729a-90d6-1781877b05fe', 'shop.meals', '2026-12-30 12:00:00+00', 'ac68735c-5d7b-5e5b-49cf-90f97a405dff', '0', '0'),
('01a2f6d8-6228-74e6-b546-a6620624876a', 'shop.kitchen', '2026-12-30 12:00:00+00', '9f4e501f-eb35-5904-1180-daa849095de3', '0', '0'),
('01a2f6d8-629a-7501-8506-ce0c010a0972', 'shop.meals', '2026-12-30 12:00:00+00', 'd4706689-fe0c-5141-7f69-e617f5635274', '0', '0'),
('01a2f6d8-7639-765e-9632-a582171da40f', 'shop.meals', '2026-12-30 12:00:00+00', '3444d250-f844-5a41-f6b8-dd2fa4575644', '0', '0'),
('01a2f6d8-763a-7737-b465-6f67a905a113', 'shop.meals', '2026-12-30 12:00:00+00', 'cf77de1d-4e00-5787-f1a5-e2bfcfd652fd', '0', '0'),
('01a2f6d8-77a5-7065-8302-152a47564fca', 'shop.kitchen', '2026-12-30 12:00:00+00', '69de2cc6-426c-53fb-a1f3-fab02ed2540a', '0', '0');
INSERT INTO outbox_job (message_id, consumer, kind, attempt_id, service, changed_at, is_delivered, owner, saves, progress) OVERRIDING SYSTEM VALUE VALUES
('01a2f6d8-a6ab-758b-a8cb-92135eec7e5c', 'shop.imports', 'checkpoint', '537d6f82-5360-5c18-b679-75188d591e66', 'shop', '2026-12-30 12:00:00+00', '0', '01a2f6d8-a7df-70fd-90d2-f4bac791b0cc', '1', E'\\x31'),
('01a2f6d8-bed8-71e8-b74d-9b6a390137fd', 'shop.*', 'mark', '00000000-0000-0000-0000-000000000000', 'shop', '2026-12-30 12:00:00+00', '0', NULL, '0', NULL);
INSERT INTO outbox_lease (name, owner, leased_until, lease_ms, holder, taken_at, per_minute, first_seq, times_caught_up) OVERRIDING SYSTEM VALUE VALUES
('default', NULL, '2026-12-30 12:00:00+00', '10000', 'vm, process 12919', '2026-12-30 12:00:00+00', '1', '27', '0');
INSERT INTO outbox_process (id, service, description, status, pool_id, max_connections, started_at, heartbeat_at, stopped_at, last_error) OVERRIDING SYSTEM VALUE VALUES
('01a2f6d8-50f0-7451-90c4-aa425e788874', 'shop', '{"host":"vm, process 12919","version":null,"environment":null,"outbox_version":"0.1.0","targets":[{"name":"default","broker":{"kind":"the database","addresses":[],"namespace":null,"settings":{},"is_source":false},"relay":true,"dead_blocks_key":false}],"consumers":[{"name":"meals","subjects":["shop.kitchen.cook.dead","shop.kitchen.cooked","shop.meals.ordered","shop.meals.overdue","shop.meals.reminder"],"handlers":[{"name":"writer::service::course_failed","event_type":"shop.kitchen.cook.dead","subject":null,"event_subject":"shop.kitchen.cook.dead","max_attempts":20,"timeout":60.0,"saga":"meal"},{"name":"writer::service::join","event_type":"shop.kitchen.cooked","subject":null,"event_subject":"shop.kitchen.cooked","max_attempts":20,"timeout":60.0,"saga":"meal"},{"name":"writer::service::start","event_type":"shop.meals.ordered","subject":null,"event_subject":"shop.meals.ordered","max_attempts":20,"timeout":60.0,"saga":"meal"},{"name":"writer::service::overdue","event_type":"shop.meals.overdue","subject":null,"event_subject":"shop.meals.overdue","max_attempts":20,"timeout":60.0,"saga":"meal"},{"name":"writer::service::remind","event_type":"shop.meals.reminder","subject":null,"event_subject":"shop.meals.reminder","max_attempts":20,"timeout":60.0,"saga":"meal"}],"ordered":true,"without_inbox":false,"tolerates_failures":false,"concurrency":8,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"call_interval":null,"ack_wait":30.0},{"name":"kitchen","subjects":["shop.kitchen.cook"],"handlers":[{"name":"writer::service::cook","event_type":"shop.kitchen.cook","subject":null,"event_subject":"shop.kitchen.cook","max_attempts":20,"timeout":60.0,"replies":true}],"ordered":false,"without_inbox":false,"tolerates_failures":false,"concurrency":16,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"call_interval":null,"ack_wait":30.0},{"name":"quotes","subjects":["shop.quotes.ask","shop.quotes.priced"],"handlers":[{"name":"writer::service::ask","event_type":"shop.quotes.ask","subject":null,"event_subject":"shop.quotes.ask","max_attempts":20,"timeout":60.0,"saga":"quote","replies":true},{"name":"writer::service::answer","event_type":"shop.quotes.priced","subject":null,"event_subject":"shop.quotes.priced","max_attempts":20,"timeout":60.0,"saga":"quote"}],"ordered":true,"without_inbox":false,"tolerates_failures":false,"concurrency":8,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"call_interval":null,"ack_wait":30.0},{"name":"outbox-replies","subjects":["shop.kitchen.cook.dead","shop.kitchen.cooked","shop.quotes.ask.dead","shop.quotes.quoted"],"handlers":[{"name":"outbox::store_failure","event_type":"shop.kitchen.cook.dead","subject":null,"event_subject":"shop.kitchen.cook.dead","max_attempts":20,"timeout":60.0},{"name":"outbox::store_reply","event_type":"shop.kitchen.cooked","subject":null,"event_subject":"shop.kitchen.cooked","max_attempts":20,"timeout":60.0},{"name":"outbox::store_failure","event_type":"shop.quotes.ask.dead","subject":null,"event_subject":"shop.quotes.ask.dead","max_attempts":20,"timeout":60.0},{"name":"outbox::store_reply","event_type":"shop.quotes.quoted","subject":null,"event_subject":"shop.quotes.quoted","max_attempts":20,"timeout":60.0}],"ordered":false,"without_inbox":true,"tolerates_failures":false,"concurrency":16,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"call_interval":null,"ack_wait":30.0}],"instance_consumers":[],"schedules":{}}', '{"problems":[],"idle":[],"last_received":[],"running":[],"samples":[],"handlers":[],"subjects":[],"field_values":{"listed":[]}}', '89808a94-27ed-45a5-80cd-33f175796f54', '24', '2027-01-08 19:48:21.4489+00', '2027-01-08 19:48:24.704834+00', '2027-01-08 19:48:24.704834+00', NULL),
('01a2f6d8-5e3c-7138-a385-3ca1ec24c242', 'shop', '{"host":"vm, process 12919","version":null,"environment":null,"outbox_version":"0.1.0","targets":[{"name":"default","broker":{"kind":"the database","addresses":[],"namespace":null,"settings":{},"is_source":false},"relay":true,"dead_blocks_key":false}],"consumers":[{"name":"meals","subjects":["shop.kitchen.cook.dead","shop.kitchen.cooked","shop.meals.ordered","shop.meals.overdue","shop.meals.reminder"],"handlers":[{"name":"writer::service::course_failed","event_type":"shop.kitchen.cook.dead","subject":null,"event_subject":"shop.kitchen.cook.dead","max_attempts":20,"timeout":60.0,"saga":"meal"},{"name":"writer::service::join","event_type":"shop.kitchen.cooked","subject":null,"event_subject":"shop.kitchen.cooked","max_attempts":20,"timeout":60.0,"saga":"meal"},{"name":"writer::service::start","event_type":"shop.meals.ordered","subject":null,"event_subject":"shop.meals.ordered","max_attempts":20,"timeout":60.0,"saga":"meal"},{"name":"writer::service::overdue","event_type":"shop.meals.overdue","subject":null,"event_subject":"shop.meals.overdue","max_attempts":20,"timeout":60.0,"saga":"meal"},{"name":"writer::service::remind","event_type":"shop.meals.reminder","subject":null,"event_subject":"shop.meals.reminder","max_attempts":20,"timeout":60.0,"saga":"meal"}],"ordered":true,"without_inbox":false,"tolerates_failures":false,"concurrency":8,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"call_interval":null,"ack_wait":30.0},{"name":"kitchen","subjects":["shop.kitchen.cook"],"handlers":[{"name":"writer::service::cook","event_type":"shop.kitchen.cook","subject":null,"event_subject":"shop.kitchen.cook","max_attempts":20,"timeout":60.0,"replies":true}],"ordered":false,"without_inbox":false,"tolerates_failures":false,"concurrency":16,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"call_interval":null,"ack_wait":30.0},{"name":"quotes","subjects":["shop.quotes.ask","shop.quotes.priced"],"handlers":[{"name":"writer::service::ask","event_type":"shop.quotes.ask","subject":null,"event_subject":"shop.quotes.ask","max_attempts":20,"timeout":60.0,"saga":"quote","replies":true},{"name":"writer::service::answer","event_type":"shop.quotes.priced","subject":null,"event_subject":"shop.quotes.priced","max_attempts":20,"timeout":60.0,"saga":"quote"}],"ordered":true,"without_inbox":false,"tolerates_failures":false,"concurrency":8,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"call_interval":null,"ack_wait":30.0},{"name":"outbox-replies","subjects":["shop.kitchen.cook.dead","shop.kitchen.cooked","shop.quotes.ask.dead","shop.quotes.quoted"],"handlers":[{"name":"outbox::store_failure","event_type":"shop.kitchen.cook.dead","subject":null,"event_subject":"shop.kitchen.cook.dead","max_attempts":20,"timeout":60.0},{"name":"outbox::store_reply","event_type":"shop.kitchen.cooked","subject":null,"event_subject":"shop.kitchen.cooked","max_attempts":20,"timeout":60.0},{"name":"outbox::store_failure","event_type":"shop.quotes.ask.dead","subject":null,"event_subject":"shop.quotes.ask.dead","max_attempts":20,"timeout":60.0},{"name":"outbox::store_reply","event_type":"shop.quotes.quoted","subject":null,"event_subject":"shop.quotes.quoted","max_attempts":20,"timeout":60.0}],"ordered":false,"without_inbox":true,"tolerates_failures":false,"concurrency":16,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"call_interval":null,"ack_wait":30.0}],"instance_consumers":[],"schedules":{}}', '{"problems":[],"idle":[],"last_received":[{"consumer":"meals","at":"2027-01-08T19:48:26.006791202Z"},{"consumer":"kitchen","at":"2027-01-08T19:48:25.862417606Z"},{"consumer":"quotes","at":"2027-01-08T19:48:25.064838404Z"},{"consumer":"outbox-replies","at":"2027-01-08T19:48:25.923480196Z"}],"running":[],"samples":[{"consumer":null,"minute":29990628,"pending":9,"failed":0,"dead":0},{"consumer":"kitchen","minute":29990628,"pending":0,"failed":4,"dead":1}],"handlers":[{"consumer":"meals","handler":"writer::service::course_failed","minute":29990620,"calls":1,"failures":0,"total":0.011014347,"longest":0.011014347},{"consumer":"meals","handler":"writer::service::join","minute":29990620,"calls":3,"failures":0,"total":0.109380868,"longest":0.052176985},{"consumer":"meals","handler":"writer::service::remind","minute":29990620,"calls":1,"failures":0,"total":0.040643976,"longest":0.040643976},{"consumer":"meals","handler":"writer::service::start","minute":29990620,"calls":4,"failures":0,"total":1.428222665,"longest":0.411664598},{"consumer":"kitchen","handler":"writer::service::cook","minute":29990620,"calls":7,"failures":4,"total":0.785477064,"longest":0.365188244},{"consumer":"quotes","handler":"writer::service::ask","minute":29990620,"calls":2,"failures":0,"total":0.842030278,"longest":0.488708049},{"consumer":"outbox-replies","handler":"outbox::store_failure","minute":29990620,"calls":1,"failures":0,"total":0.073793075,"longest":0.073793075},{"consumer":"outbox-replies","handler":"outbox::store_reply","minute":29990620,"calls":3,"failures":0,"total":0.013248478,"longest":0.012525451}],"subjects":["shop.kitchen.cook","shop.kitchen.cook.dead","shop.kitchen.cooked","shop.meals.ordered","shop.meals.reminder","shop.quotes.ask"],"field_values":{"listed":[]}}', '89808a94-27ed-45a5-80cd-33f175796f54', '24', '2027-01-08 19:48:24.843608+00', '2027-01-08 19:48:30.898609+00', '2027-01-08 19:48:30.89861+00', 'consumer `kitchen` retries 3 messages: the handler failed: the oven is cold'),
('01a2f6d8-7644-7009-b8d3-5057fc56b87b', 'shop', '{"host":"vm, process 12919","version":null,"environment":null,"outbox_version":"0.1.0","targets":[{"name":"default","broker":{"kind":"the database","addresses":[],"namespace":null,"settings":{},"is_source":false},"relay":true,"dead_blocks_key":false}],"consumers":[{"name":"meals","subjects":["shop.kitchen.cook.dead","shop.kitchen.cooked","shop.meals.ordered","shop.meals.overdue","shop.meals.reminder"],"handlers":[{"name":"writer::service::course_failed","event_type":"shop.kitchen.cook.dead","subject":null,"event_subject":"shop.kitchen.cook.dead","max_attempts":20,"timeout":60.0,"saga":"meal"},{"name":"writer::service::join","event_type":"shop.kitchen.cooked","subject":null,"event_subject":"shop.kitchen.cooked","max_attempts":20,"timeout":60.0,"saga":"meal"},{"name":"writer::service::start","event_type":"shop.meals.ordered","subject":null,"event_subject":"shop.meals.ordered","max_attempts":20,"timeout":60.0,"saga":"meal"},{"name":"writer::service::overdue","event_type":"shop.meals.overdue","subject":null,"event_subject":"shop.meals.overdue","max_attempts":20,"timeout":60.0,"saga":"meal"},{"name":"writer::service::remind","event_type":"shop.meals.reminder","subject":null,"event_subject":"shop.meals.reminder","max_attempts":20,"timeout":60.0,"saga":"meal"}],"ordered":true,"without_inbox":false,"tolerates_failures":false,"concurrency":10,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"call_interval":null,"ack_wait":30.0}],"instance_consumers":[],"schedules":{}}', '{"problems":[],"idle":[],"last_received":[{"consumer":"meals","at":"2027-01-08T19:48:31.256592086Z"}],"running":[],"samples":[{"consumer":null,"minute":29990628,"pending":2,"failed":0,"dead":0},{"consumer":"kitchen","minute":29990628,"pending":3,"failed":0,"dead":0}],"handlers":[{"consumer":"meals","handler":"writer::service::start","minute":29990620,"calls":2,"failures":0,"total":0.0681801,"longest":0.036624919}],"subjects":["shop.kitchen.cook","shop.meals.ordered"],"field_values":{"listed":[]}}', '89808a94-27ed-45a5-80cd-33f175796f54', '24', '2027-01-08 19:48:31.017207+00', '2027-01-08 19:48:37.093977+00', '2027-01-08 19:48:37.093978+00', NULL),
('01a2f6d8-8e77-72e5-bb32-acb2d2b7235b', 'shop', '{"host":"vm, process 12919","version":null,"environment":null,"outbox_version":"0.1.0","targets":[{"name":"default","broker":{"kind":"the database","addresses":[],"namespace":null,"settings":{},"is_source":false},"relay":true,"dead_blocks_key":false}],"consumers":[{"name":"kitchen","subjects":["shop.kitchen.cook"],"handlers":[{"name":"writer::service::cook","event_type":"shop.kitchen.cook","subject":null,"event_subject":"shop.kitchen.cook","max_attempts":20,"timeout":60.0,"replies":true}],"ordered":false,"without_inbox":false,"tolerates_failures":false,"concurrency":16,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"call_interval":null,"ack_wait":30.0}],"instance_consumers":[],"schedules":{}}', '{"problems":[],"idle":[],"last_received":[{"consumer":"kitchen","at":"2027-01-08T19:48:37.29089116Z"}],"running":[],"samples":[{"consumer":"kitchen","minute":29990628,"pending":5,"failed":1,"dead":1}],"handlers":[{"consumer":"kitchen","handler":"writer::service::cook","minute":29990620,"calls":2,"failures":1,"total":0.087844197,"longest":0.0581993}],"subjects":["shop.kitchen.cook.dead","shop.kitchen.cooked"],"field_values":{"listed":[]}}', '89808a94-27ed-45a5-80cd-33f175796f54', '24', '2027-01-08 19:48:37.233615+00', '2027-01-08 19:48:43.297899+00', '2027-01-08 19:48:43.297899+00', NULL),
('01a2f6d8-bedd-7722-92af-fea33ae3a8f3', 'shop', '{"host":"vm, process 12919","version":null,"environment":null,"outbox_version":"0.1.0","targets":[{"name":"default","broker":{"kind":"the database","addresses":[],"namespace":null,"settings":{},"is_source":false},"relay":true,"dead_blocks_key":false}],"consumers":[],"instance_consumers":[],"schedules":{}}', '{"problems":[],"idle":[],"last_received":[],"running":[],"samples":[{"consumer":null,"minute":29990628,"pending":1,"failed":0,"dead":0}],"handlers":[],"subjects":["shop.jobs.import"],"field_values":{"listed":[]}}', '89808a94-27ed-45a5-80cd-33f175796f54', '24', '2027-01-08 19:48:49.561182+00', '2027-01-08 19:48:55.585472+00', '2027-01-08 19:48:55.585472+00', NULL),
('01a2f6d8-a6b2-76df-82f2-df2e19432e9b', 'shop', '{"host":"vm, process 12919","version":null,"environment":null,"outbox_version":"0.1.0","targets":[{"name":"default","broker":{"kind":"the database","addresses":[],"namespace":null,"settings":{},"is_source":false},"relay":true,"dead_blocks_key":false}],"consumers":[{"name":"imports","subjects":["shop.jobs.import"],"handlers":[{"name":"writer::jobs::import","event_type":"shop.jobs.import","subject":null,"event_subject":"shop.jobs.import","max_attempts":20,"timeout":60.0}],"ordered":false,"without_inbox":false,"tolerates_failures":false,"concurrency":16,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"call_interval":null,"ack_wait":30.0}],"instance_consumers":[],"schedules":{}}', '{"problems":[],"idle":[],"last_received":[{"consumer":"imports","at":"2027-01-08T19:48:43.602109072Z"}],"running":[],"samples":[{"consumer":null,"minute":29990628,"pending":1,"failed":0,"dead":0},{"consumer":"imports","minute":29990628,"pending":24,"failed":1,"dead":0},{"consumer":"kitchen","minute":29990628,"pending":3,"failed":0,"dead":0},{"consumer":"meals","minute":29990628,"pending":2,"failed":0,"dead":0},{"consumer":"outbox-replies","minute":29990628,"pending":2,"failed":0,"dead":0}],"handlers":[{"consumer":"imports","handler":"writer::jobs::import","minute":29990620,"calls":1,"failures":1,"total":0.037913134,"longest":0.037913134}],"subjects":["shop.jobs.import"],"field_values":{"listed":[]}}', '89808a94-27ed-45a5-80cd-33f175796f54', '24', '2027-01-08 19:48:43.421757+00', '2027-01-08 19:48:49.488502+00', '2027-01-08 19:48:49.488502+00', 'consumer `imports` retries 1 message: the handler failed: the file is locked');
INSERT INTO outbox_queue (name, service, consumer, subjects, copied_seqs, state, last_seq, delivered_seq, low_seq, low_due_at) OVERRIDING SYSTEM VALUE VALUES
('shop.quotes', 'shop', 'quotes', 'shop.quotes.ask
shop.quotes.priced', NULL, 'live', '1798632000000002', '1798632000000002', '1798632000000001', '1970-01-01 00:00:00+00'),
('shop.kitchen', 'shop', 'kitchen', 'shop.kitchen.cook', NULL, 'live', '1798632000000009', '1798632000000009', '1798632000000003', '2026-12-30 11:59:45+00'),
('shop.meals', 'shop', 'meals', 'shop.kitchen.cook.dead
shop.kitchen.cooked
shop.meals.ordered
shop.meals.overdue
shop.meals.reminder', NULL, 'live', '1798632000000013', '1798632000000011', '1798632000000010', '2026-12-30 11:59:45+00'),
('shop.outbox-replies', 'shop', 'outbox-replies', 'shop.kitchen.cook.dead
shop.kitchen.cooked
shop.quotes.ask.dead
shop.quotes.quoted', NULL, 'live', '1798632000000006', '1798632000000004', '1798632000000001', '1970-01-01 00:00:00+00'),
('shop.imports', 'shop', 'imports', 'shop.jobs.import', NULL, 'live', '1798632000000002', '1798632000000001', '1798632000000001', '1970-01-01 00:00:00+00');
INSERT INTO outbox_queue_claim (queue, seq, state, deliveries, due_at, chain, job_hash, running_until) OVERRIDING SYSTEM VALUE VALUES
('shop.kitchen', '1798632000000003', 'active', '1', '2026-12-30 13:00:00+00', NULL, NULL, NULL),
('shop.kitchen', '1798632000000005', 'active', '1', '2026-12-30 13:00:00+00', NULL, NULL, NULL),
('shop.kitchen', '1798632000000006', 'active', '1', '2026-12-30 13:00:00+00', NULL, NULL, NULL),
('shop.imports', '1798632000000001', 'active', '1', '2026-12-30 13:00:00+00', NULL, NULL, NULL);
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
('shop.kitchen', '1798632000000005', '01a2f6d8-60d3-7248-bcbb-8e00b791e2d7', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d8-60d3-7248-bcbb-8e00b791e2d7
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: slow%20and%20burnt
ce-source: shop
ce-correlationid: 01a2f6d8-5e0d-72d1-976a-38f6fc110192
ce-causationid: 01a2f6d8-5e0d-72d1-976a-38f6fc110192
ce-replyto: shop%20meal%20slow%20and%20burnt
', E'\\x7b226e616d65223a22736c6f7720616e64206275726e74222c22636f75727365223a317d', '2026-12-30 12:00:00+00', 'database', '13'),
('shop.kitchen', '1798632000000006', '01a2f6d8-611c-7798-b789-530fffc6e241', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d8-611c-7798-b789-530fffc6e241
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: slow
ce-source: shop
ce-correlationid: 01a2f6d8-5e0a-766e-aba9-e869e8f0d547
ce-causationid: 01a2f6d8-5e0a-766e-aba9-e869e8f0d547
ce-replyto: shop%20meal%20slow
', E'\\x7b226e616d65223a22736c6f77222c22636f75727365223a317d', '2026-12-30 12:00:00+00', 'database', '15'),
('shop.outbox-replies', '1798632000000005', '01a2f6d8-8f8b-7353-8854-db8dfe759c68', 'shop.kitchen.cooked', 'ce-specversion: 1.0
ce-id: 01a2f6d8-8f8b-7353-8854-db8dfe759c68
ce-type: shop.kitchen.cooked
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: cooked
ce-source: shop
ce-correlationid: 01a2f6d8-7639-765e-9632-a582171da40f
ce-causationid: 01a2f6d8-77a5-7065-8302-152a47564fca
ce-inreplyto: shop%20meal%20cooked/01a2f6d8-77a5-7065-8302-152a47564fca
ce-hopcount: 2
', E'\\x7b226e616d65223a22636f6f6b6564222c22636f75727365223a317d', '2026-12-30 12:00:00+00', 'database', '23'),
('shop.meals', '1798632000000012', '01a2f6d8-8f8b-7353-8854-db8dfe759c68', 'shop.kitchen.cooked', 'ce-specversion: 1.0
ce-id: 01a2f6d8-8f8b-7353-8854-db8dfe759c68
ce-type: shop.kitchen.cooked
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: cooked
ce-source: shop
ce-correlationid: 01a2f6d8-7639-765e-9632-a582171da40f
ce-causationid: 01a2f6d8-77a5-7065-8302-152a47564fca
ce-inreplyto: shop%20meal%20cooked/01a2f6d8-77a5-7065-8302-152a47564fca
ce-hopcount: 2
', E'\\x7b226e616d65223a22636f6f6b6564222c22636f75727365223a317d', '2026-12-30 12:00:00+00', 'database', '23'),
('shop.outbox-replies', '1798632000000006', '01a2f6d8-8fbe-725e-b507-49584aafd35b', 'shop.kitchen.cook.dead', 'ce-specversion: 1.0
ce-id: 01a2f6d8-8fbe-725e-b507-49584aafd35b
ce-type: shop.kitchen.cook.dead
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: burnt
ce-source: shop
ce-correlationid: 01a2f6d8-763a-7737-b465-6f67a905a113
ce-causationid: 01a2f6d8-77b1-77b2-8961-e62dc00e7103
ce-inreplyto: shop%20meal%20burnt/01a2f6d8-77b1-77b2-8961-e62dc00e7103
ce-hopcount: 2
', E'\\x7b226964223a2230316132663664382d373762312d373762322d383936312d653632646330306537313033222c226576656e745f74797065223a2273686f702e6b69746368656e2e636f6f6b222c2276657273696f6e223a312c227375626a656374223a2273686f702e6b69746368656e2e636f6f6b222c226b6579223a226275726e74222c2273657276696365223a2273686f70222c22636f6e73756d6572223a226b69746368656e222c22726561736f6e223a2272656a6563746564227d', '2026-12-30 12:00:00+00', 'database', '24'),
('shop.meals', '1798632000000013', '01a2f6d8-8fbe-725e-b507-49584aafd35b', 'shop.kitchen.cook.dead', 'ce-specversion: 1.0
ce-id: 01a2f6d8-8fbe-725e-b507-49584aafd35b
ce-type: shop.kitchen.cook.dead
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: burnt
ce-source: shop
ce-correlationid: 01a2f6d8-763a-7737-b465-6f67a905a113
ce-causationid: 01a2f6d8-77b1-77b2-8961-e62dc00e7103
ce-inreplyto: shop%20meal%20burnt/01a2f6d8-77b1-77b2-8961-e62dc00e7103
ce-hopcount: 2
', E'\\x7b226964223a2230316132663664382d373762312d373762322d383936312d653632646330306537313033222c226576656e745f74797065223a2273686f702e6b69746368656e2e636f6f6b222c2276657273696f6e223a312c227375626a656374223a2273686f702e6b69746368656e2e636f6f6b222c226b6579223a226275726e74222c2273657276696365223a2273686f70222c22636f6e73756d6572223a226b69746368656e222c22726561736f6e223a2272656a6563746564227d', '2026-12-30 12:00:00+00', 'database', '24'),
('shop.imports', '1798632000000001', '01a2f6d8-a6ab-758b-a8cb-92135eec7e5c', 'shop.jobs.import', 'ce-specversion: 1.0
ce-id: 01a2f6d8-a6ab-758b-a8cb-92135eec7e5c
ce-type: shop.jobs.import
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-source: shop
', E'\\x7b226e616d65223a22696d706f7274227d', '2026-12-30 12:00:00+00', 'database', '25'),
('shop.imports', '1798632000000002', '01a2f6d8-bed8-71e8-b74d-9b6a390137fd', 'shop.jobs.import', 'ce-specversion: 1.0
ce-id: 01a2f6d8-bed8-71e8-b74d-9b6a390137fd
ce-type: shop.jobs.import
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-source: shop
', E'\\x7b226e616d65223a2263616e63656c6c656420696d706f7274227d', '2026-12-30 12:00:00+00', 'database', '26');
INSERT INTO outbox_saga (id, service, name, saga_key, status, started_at, status_at, due_at, run, event_type, subject, fingerprint, journal, state) OVERRIDING SYSTEM VALUE VALUES
('345658a7-b279-5ff9-b07a-fa3162e5f091', 'shop', 'shop.kitchen.cook', NULL, 'requested', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', NULL, 'shop.kitchen.cook', 'shop.kitchen.cook', 'ae72ef62-ce52-50ca-bacb-7c07731872c9', NULL, NULL),
('ef6e0568-9976-5ce3-9d3e-f70504d83127', 'shop', 'shop.quotes.ask', NULL, 'requested', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', NULL, 'shop.quotes.ask', 'shop.quotes.ask', 'd75bb15f-4333-58da-b86b-05910ec2f01f', NULL, NULL),
('340e02e0-dd9f-5137-9726-c460677d4e52', 'shop', 'shop.quotes.ask', NULL, 'requested', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', NULL, 'shop.quotes.ask', 'shop.quotes.ask', '25170b76-6d57-5c83-91fe-789fe4b793ef', NULL, NULL),
('96b6ce79-cbc2-53d6-9449-3198f9b51b59', 'shop', 'meal', 'forgotten', 'seen', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', NULL, NULL, NULL, NULL, NULL, NULL, NULL),
('43174765-384b-50d7-a872-9a4aefe5ed22', 'shop', 'quote', 'refused', 'seen', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', NULL, NULL, NULL, NULL, NULL, NULL, NULL),
('a1467de6-a30d-5fb1-b5b4-73a870e06777', 'shop', 'quote', 'refused', 'taken', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', NULL, '01a2f6d8-6092-74d9-b181-be144760eaa9', NULL, NULL, NULL, E'\\x7b2261646472657373223a7b2261736b6572223a2273686f70222c2272657175657374223a2230303030303030302d303030302d303030302d303030302d303030303030303030303035227d2c22636f7272656c6174696f6e5f6964223a2230303030303030302d303030302d303030302d303030302d303030303030303030303035222c226661696c757265223a7b226964223a2230303030303030302d303030302d303030302d303030302d303030303030303030303035222c226576656e745f74797065223a2273686f702e71756f7465732e61736b222c2276657273696f6e223a312c227375626a656374223a2273686f702e71756f7465732e61736b222c226b6579223a2272656675736564222c2273657276696365223a2273686f70222c22636f6e73756d6572223a2271756f746573222c22726561736f6e223a22227d2c22616e6e6f756e63656d656e74223a7b226576656e745f74797065223a2273686f702e71756f7465732e61736b2e64656164222c227375626a656374223a2273686f702e71756f7465732e61736b2e64656164222c2266696c746572223a2273686f702e71756f7465732e61736b2e64656164227d2c22726f77223a2261313436376465362d613330642d356662312d623562342d373361383730653036373737227d', NULL),
('c2a5215d-1865-578c-968f-a75aebd0cfb2', 'shop', 'quote', 'refused', 'open', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', NULL, '01a2f6d8-6092-74d9-b181-be144760eaa9', NULL, NULL, NULL, E'\\x7b227374617274223a2234306261373638332d316436302d353135352d623034302d313636653336356539636262222c226669656c6473223a7b7d2c22646561646c696e6573223a5b5d2c227374657073223a7b7d2c226861735f74616b656e5f7265717565737473223a747275652c226d65737361676573223a5b7b226d6573736167655f6964223a2230303030303030302d303030302d303030302d303030302d303030303030303030303035222c226576656e745f74797065223a2273686f702e71756f7465732e61736b222c22636f6e73756d6572223a2271756f746573222c226174223a22323032362d31322d33305431323a30303a30305a222c22656666656374223a2273746172746564227d5d2c226f6d6974746564223a307d', E'\\x7b2261736b6572223a7b2261646472657373223a7b2261736b6572223a2273686f70222c2272657175657374223a2230303030303030302d303030302d303030302d303030302d303030303030303030303035227d2c22636f7272656c6174696f6e5f6964223a2230303030303030302d303030302d303030302d303030302d303030303030303030303035222c226661696c757265223a7b226964223a2230303030303030302d303030302d303030302d303030302d303030303030303030303035222c226576656e745f74797065223a2273686f702e71756f7465732e61736b222c2276657273696f6e223a312c227375626a656374223a2273686f702e71756f7465732e61736b222c226b6579223a2272656675736564222c2273657276696365223a2273686f70222c22636f6e73756d6572223a2271756f746573222c22726561736f6e223a22227d2c22616e6e6f756e63656d656e74223a7b226576656e745f74797065223a2273686f702e71756f7465732e61736b2e64656164222c227375626a656374223a2273686f702e71756f7465732e61736b2e64656164222c2266696c746572223a2273686f702e71756f7465732e61736b2e64656164227d2c22726f77223a2261313436376465362d613330642d356662312d623562342d373361383730653036373737227d7d'),
('3fd82944-2d32-552e-aade-a245e5b32a11', 'shop', 'meal', 'served', 'seen', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', NULL, NULL, NULL, NULL, NULL, NULL, NULL),
('b40a3819-d168-557e-aa21-8afd4f4b66ea', 'shop', 'meal', 'slow and burnt', 'seen', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', NULL, NULL, NULL, NULL, NULL, NULL, NULL),
('5458e7dc-e8aa-54ae-80e3-383267c46b59', 'shop', 'meal', 'slow', 'seen', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', NULL, NULL, NULL, NULL, NULL, NULL, NULL),
('b02f4e2f-e52c-5a3a-ada3-6cb5df2bdd80', 'shop', 'quote', 'granted', 'seen', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', NULL, NULL, NULL, NULL, NULL, NULL, NULL),
('59d9d7c3-dc8d-5c58-a627-3121e00ed150', 'shop', 'shop.kitchen.cook', NULL, 'failed', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', NULL, NULL, 'shop.kitchen.cook', 'shop.kitchen.cook', 'e484553f-45b1-5a46-902d-c337d7f2a8d8', E'\\x7b226576656e745f74797065223a2273686f702e6b69746368656e2e636f6f6b2e64656164222c2276657273696f6e223a317d', E'\\x7b226964223a2230303030303030302d303030302d303030302d303030302d303030303030303030303032222c226576656e745f74797065223a2273686f702e6b69746368656e2e636f6f6b222c2276657273696f6e223a312c227375626a656374223a2273686f702e6b69746368656e2e636f6f6b222c226b6579223a2274616b6561776179206275726e74222c2273657276696365223a2273686f70222c22636f6e73756d6572223a226b69746368656e222c22726561736f6e223a2272656a6563746564227d'),
('98d3cdba-6aa8-541f-a7fd-87db4ad9c353', 'shop', 'meal', 'slow and burnt', 'awaited', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', '01a2f6d8-60d2-7599-b233-67fa1997c810', 'shop.kitchen.cook', 'shop.kitchen.cook', '0ffbcfd4-1f2d-5720-8c1a-4a19599a6b4f', NULL, NULL),
('00233076-00a3-560b-b13f-8c8300733c94', 'shop', 'quote', 'granted', 'taken', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', NULL, '01a2f6d8-60ce-7320-9c37-b6d45f3bf524', NULL, NULL, NULL, E'\\x7b2261646472657373223a7b2261736b6572223a2273686f70222c2272657175657374223a2230303030303030302d303030302d303030302d303030302d303030303030303030303034227d2c22636f7272656c6174696f6e5f6964223a2230303030303030302d303030302d303030302d303030302d303030303030303030303034222c226661696c757265223a7b226964223a2230303030303030302d303030302d303030302d303030302d303030303030303030303034222c226576656e745f74797065223a2273686f702e71756f7465732e61736b222c2276657273696f6e223a312c227375626a656374223a2273686f702e71756f7465732e61736b222c226b6579223a226772616e746564222c2273657276696365223a2273686f70222c22636f6e73756d6572223a2271756f746573222c22726561736f6e223a22227d2c22616e6e6f756e63656d656e74223a7b226576656e745f74797065223a2273686f702e71756f7465732e61736b2e64656164222c227375626a656374223a2273686f702e71756f7465732e61736b2e64656164222c2266696c746572223a2273686f702e71756f7465732e61736b2e64656164227d2c22726f77223a2230303233333037362d303061332d353630622d623133662d386338333030373333633934227d', NULL),
('cf5d672d-b9dc-5ee8-943b-cc720ac6fc21', 'shop', 'meal', 'slow', 'awaited', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', '01a2f6d8-60c4-72c1-84a8-ac6dbe199476', 'shop.kitchen.cook', 'shop.kitchen.cook', '4dc8eafc-2e98-5779-aeb8-392bee5d275e', NULL, NULL),
('bfa2e531-d194-5e15-827c-ff1e59d1aaeb', 'shop', 'meal', 'slow and burnt', 'open', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', '2026-12-31 12:00:00+00', '01a2f6d8-60d2-7599-b233-67fa1997c810', NULL, NULL, NULL, E'\\x7b227374617274223a2265303136313866652d333735612d353737352d613837372d666464666232383034313032222c226669656c6473223a7b7d2c22646561646c696e6573223a5b7b226d6573736167655f6964223a2230316132663664382d363133322d373631312d623261372d633630613137623963626337222c226576656e745f74797065223a2273686f702e6d65616c732e6f766572647565222c226475655f6174223a22323032362d31322d33315431323a30303a30305a227d5d2c227374657073223a7b2273686f702e6b69746368656e2e636f6f6b223a7b227265706c795f74797065223a2273686f702e6b69746368656e2e636f6f6b6564222c226f70656e223a312c226861735f756e636f756e746564223a66616c73657d7d2c226861735f74616b656e5f7265717565737473223a66616c73652c226d65737361676573223a5b7b226d6573736167655f6964223a2230316132663664382d356530642d373264312d393736612d333866366663313130313932222c226576656e745f74797065223a2273686f702e6d65616c732e6f726465726564222c22636f6e73756d6572223a226d65616c73222c226174223a22323032362d31322d33305431323a30303a30305a222c22656666656374223a2273746172746564222c2273656e74223a7b2273686f702e6b69746368656e2e636f6f6b223a317d7d5d2c226f6d6974746564223a307d', E'\\x7b226e616d65223a22736c6f7720616e64206275726e74222c22636f7572736573223a307d'),
('3544ac60-c8f5-5a77-aee8-2b37235155d4', 'shop', 'meal', 'forgotten', 'open', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', '2026-12-31 12:00:00+00', '01a2f6d8-607a-7013-8ac4-01465d6ac4a3', NULL, NULL, NULL, E'\\x7b227374617274223a2238393134373738352d646264382d356364382d626134312d646530343233623332656337222c226669656c6473223a7b7d2c22646561646c696e6573223a5b7b226d6573736167655f6964223a2230316132663664382d363038322d373436372d623032382d646334656332623162396366222c226576656e745f74797065223a2273686f702e6d65616c732e6f766572647565222c226475655f6174223a22323032362d31322d33315431323a30303a30305a227d5d2c227374657073223a7b7d2c226861735f74616b656e5f7265717565737473223a66616c73652c226d65737361676573223a5b7b226d6573736167655f6964223a2230316132663664382d356530612d373636652d616261392d653836386633653038383266222c226576656e745f74797065223a2273686f702e6d65616c732e6f726465726564222c22636f6e73756d6572223a226d65616c73222c226174223a22323032362d31322d33305431323a30303a30305a222c22656666656374223a2273746172746564227d2c7b226d6573736167655f6964223a2230316132663664382d363039622d373430332d393732622d396236363066666165356564222c226576656e745f74797065223a2273686f702e6d65616c732e72656d696e646572222c22636f6e73756d6572223a226d65616c73222c226174223a22323032362d31322d33305431323a30303a30305a222c22656666656374223a2268616e646c6564227d5d2c226f6d6974746564223a307d', E'\\x7b226e616d65223a22666f72676f7474656e222c22636f7572736573223a307d'),
('b5970b91-05a3-57b0-be1e-7f48220e28e2', 'shop', 'shop.kitchen.cook', NULL, 'replied', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', NULL, NULL, 'shop.kitchen.cook', 'shop.kitchen.cook', '3e5d04f1-df0e-5a06-98d5-1e4c914a0eb4', E'\\x7b226576656e745f74797065223a2273686f702e6b69746368656e2e636f6f6b6564222c2276657273696f6e223a317d', E'\\x7b226e616d65223a2274616b6561776179222c22636f75727365223a317d'),
('5903eadd-0fcc-5239-924b-a29ac8b62989', 'shop', 'meal', 'served', 'closed', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', NULL, NULL, 'shop.kitchen.cook', 'shop.kitchen.cook', 'ac68735c-5d7b-5e5b-49cf-90f97a405dff', NULL, NULL),
('c5523198-f431-5757-b421-458b34a802a4', 'shop', 'meal', 'burnt', 'seen', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', NULL, NULL, NULL, NULL, NULL, NULL, NULL),
('732ba48c-ff13-5cb6-b8e8-d2a6698cbd44', 'shop', 'meal', 'served', 'ended', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', NULL, '01a2f6d8-60c6-7750-a2fe-050826f9c316', NULL, NULL, NULL, E'\\x7b227374617274223a2263393565393932352d356463632d353763642d393463652d663866363964623134353661222c226669656c6473223a7b7d2c22646561646c696e6573223a5b5d2c227374657073223a7b2273686f702e6b69746368656e2e636f6f6b223a7b227265706c795f74797065223a2273686f702e6b69746368656e2e636f6f6b6564222c226f70656e223a302c226861735f756e636f756e746564223a66616c73657d7d2c226861735f74616b656e5f7265717565737473223a66616c73652c226d65737361676573223a5b7b226d6573736167655f6964223a2230316132663664382d356530362d373432312d616230332d626634633338663636393933222c226576656e745f74797065223a2273686f702e6d65616c732e6f726465726564222c22636f6e73756d6572223a226d65616c73222c226174223a22323032362d31322d33305431323a30303a30305a222c22656666656374223a2273746172746564222c2273656e74223a7b2273686f702e6b69746368656e2e636f6f6b223a317d7d2c7b226d6573736167655f6964223a2230316132663664382d363163612d373239612d393064362d313738313837376230356665222c226576656e745f74797065223a2273686f702e6b69746368656e2e636f6f6b6564222c22636f6e73756d6572223a226d65616c73222c226174223a22323032362d31322d33305431323a30303a30305a222c22656666656374223a2268616e646c6564222c2273656e74223a7b2273686f702e6b69746368656e2e636f6f6b223a317d7d2c7b226d6573736167655f6964223a2230316132663664382d363239612d373530312d383530362d636530633031306130393732222c226576656e745f74797065223a2273686f702e6b69746368656e2e636f6f6b6564222c22636f6e73756d6572223a226d65616c73222c226174223a22323032362d31322d33305431323a30303a30305a222c22656666656374223a22656e646564227d5d2c226f6d6974746564223a307d', E'\\x7b226e616d65223a22736572766564222c22636f7572736573223a327d'),
('a1c9221d-38c3-5ad9-aec2-7f9874eabf7a', 'shop', 'meal', 'burnt', 'awaited', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', '01a2f6d8-77a9-73ef-987c-3c29a2d98148', 'shop.kitchen.cook', 'shop.kitchen.cook', '93f6abc7-21a6-5a7d-9848-6b97dcaa946f', NULL, NULL),
('36351c63-1821-5f86-8d2f-41f5ab87064b', 'shop', 'meal', 'burnt', 'open', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', '2026-12-31 12:00:00+00', '01a2f6d8-77a9-73ef-987c-3c29a2d98148', NULL, NULL, NULL, E'\\x7b227374617274223a2263636665663932372d656132332d356237642d393133632d653533636562316531653235222c226669656c6473223a7b7d2c22646561646c696e6573223a5b7b226d6573736167655f6964223a2230316132663664382d373762362d373266642d393562342d356534653831346562326230222c226576656e745f74797065223a2273686f702e6d65616c732e6f766572647565222c226475655f6174223a22323032362d31322d33315431323a30303a30305a227d5d2c227374657073223a7b2273686f702e6b69746368656e2e636f6f6b223a7b227265706c795f74797065223a2273686f702e6b69746368656e2e636f6f6b6564222c226f70656e223a312c226861735f756e636f756e746564223a66616c73657d7d2c226861735f74616b656e5f7265717565737473223a66616c73652c226d65737361676573223a5b7b226d6573736167655f6964223a2230316132663664382d373633612d373733372d623436352d366636376139303561313133222c226576656e745f74797065223a2273686f702e6d65616c732e6f726465726564222c22636f6e73756d6572223a226d65616c73222c226174223a22323032362d31322d33305431323a30303a30305a222c22656666656374223a2273746172746564222c2273656e74223a7b2273686f702e6b69746368656e2e636f6f6b223a317d7d5d2c226f6d6974746564223a307d', E'\\x7b226e616d65223a226275726e74222c22636f7572736573223a307d'),
('5349f9dc-bf18-5062-bb8b-c9da6b1b3195', 'shop', 'meal', 'slow', 'open', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', '2026-12-31 12:00:00+00', '01a2f6d8-60c4-72c1-84a8-ac6dbe199476', NULL, NULL, NULL, E'\\x7b227374617274223a2265333132346638302d333264612d353131622d623336322d353537626465653835633932222c226669656c6473223a7b7d2c22646561646c696e6573223a5b7b226d6573736167655f6964223a2230316132663664382d363132632d373030312d613465362d386461633834653930656439222c226576656e745f74797065223a2273686f702e6d65616c732e6f766572647565222c226475655f6174223a22323032362d31322d33315431323a30303a30305a227d5d2c227374657073223a7b2273686f702e6b69746368656e2e636f6f6b223a7b227265706c795f74797065223a2273686f702e6b69746368656e2e636f6f6b6564222c226f70656e223a312c226861735f756e636f756e746564223a66616c73657d7d2c226861735f74616b656e5f7265717565737473223a66616c73652c226d65737361676573223a5b7b226d6573736167655f6964223a2230316132663664382d356530612d373636652d616261392d653836396538663064353437222c226576656e745f74797065223a2273686f702e6d65616c732e6f726465726564222c22636f6e73756d6572223a226d65616c73222c226174223a22323032362d31322d33305431323a30303a30305a222c22656666656374223a2273746172746564222c2273656e74223a7b2273686f702e6b69746368656e2e636f6f6b223a317d7d5d2c226f6d6974746564223a307d', E'\\x7b226e616d65223a22736c6f77222c22636f7572736573223a307d'),
('a3d8d7fc-e4ac-54be-bf54-8d6c0193c25b', 'shop', 'quote', 'granted', 'open', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', NULL, '01a2f6d8-60ce-7320-9c37-b6d45f3bf524', NULL, NULL, NULL, E'\\x7b227374617274223a2263386439363030612d376630362d356434632d616162642d373332623431373034376434222c226669656c6473223a7b7d2c22646561646c696e6573223a5b5d2c227374657073223a7b7d2c226861735f74616b656e5f7265717565737473223a747275652c226d65737361676573223a5b7b226d6573736167655f6964223a2230303030303030302d303030302d303030302d303030302d303030303030303030303034222c226576656e745f74797065223a2273686f702e71756f7465732e61736b222c22636f6e73756d6572223a2271756f746573222c226174223a22323032362d31322d33305431323a30303a30305a222c22656666656374223a2273746172746564227d5d2c226f6d6974746564223a307d', E'\\x7b2261736b6572223a7b2261646472657373223a7b2261736b6572223a2273686f70222c2272657175657374223a2230303030303030302d303030302d303030302d303030302d303030303030303030303034227d2c22636f7272656c6174696f6e5f6964223a2230303030303030302d303030302d303030302d303030302d303030303030303030303034222c226661696c757265223a7b226964223a2230303030303030302d303030302d303030302d303030302d303030303030303030303034222c226576656e745f74797065223a2273686f702e71756f7465732e61736b222c2276657273696f6e223a312c227375626a656374223a2273686f702e71756f7465732e61736b222c226b6579223a226772616e746564222c2273657276696365223a2273686f70222c22636f6e73756d6572223a2271756f746573222c22726561736f6e223a22227d2c22616e6e6f756e63656d656e74223a7b226576656e745f74797065223a2273686f702e71756f7465732e61736b2e64656164222c227375626a656374223a2273686f702e71756f7465732e61736b2e64656164222c2266696c746572223a2273686f702e71756f7465732e61736b2e64656164227d2c22726f77223a2230303233333037362d303061332d353630622d623133662d386338333030373333633934227d7d'),
('1e493c6d-16a1-59df-b0ba-133e7d9662c4', 'shop', 'meal', 'served', 'closed', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', NULL, NULL, 'shop.kitchen.cook', 'shop.kitchen.cook', 'd4706689-fe0c-5141-7f69-e617f5635274', NULL, NULL),
('e68b9031-f352-5afb-8f9e-928224fb21fb', 'shop', 'meal', 'cooked', 'seen', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', NULL, NULL, NULL, NULL, NULL, NULL, NULL),
('638e3ee1-cbeb-519f-adc3-26e83bba764e', 'shop', 'meal', 'cooked', 'awaited', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', '01a2f6d8-77a0-7216-a058-f7397e63e60d', 'shop.kitchen.cook', 'shop.kitchen.cook', '705db2e2-ead1-52ec-bc9b-ea6167a2eec3', NULL, NULL),
('16435969-a293-5918-9c9f-ff1e8809058a', 'shop', 'meal', 'cooked', 'open', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', '2026-12-31 12:00:00+00', '01a2f6d8-77a0-7216-a058-f7397e63e60d', NULL, NULL, NULL, E'\\x7b227374617274223a2231363434396239392d313265642d353232622d616632662d323132633561616365376134222c226669656c6473223a7b7d2c22646561646c696e6573223a5b7b226d6573736167655f6964223a2230316132663664382d373762312d373762322d383936312d653632653763333761383437222c226576656e745f74797065223a2273686f702e6d65616c732e6f766572647565222c226475655f6174223a22323032362d31322d33315431323a30303a30305a227d5d2c227374657073223a7b2273686f702e6b69746368656e2e636f6f6b223a7b227265706c795f74797065223a2273686f702e6b69746368656e2e636f6f6b6564222c226f70656e223a312c226861735f756e636f756e746564223a66616c73657d7d2c226861735f74616b656e5f7265717565737473223a66616c73652c226d65737361676573223a5b7b226d6573736167655f6964223a2230316132663664382d373633392d373635652d393633322d613538323137316461343066222c226576656e745f74797065223a2273686f702e6d65616c732e6f726465726564222c22636f6e73756d6572223a226d65616c73222c226174223a22323032362d31322d33305431323a30303a30305a222c22656666656374223a2273746172746564222c2273656e74223a7b2273686f702e6b69746368656e2e636f6f6b223a317d7d5d2c226f6d6974746564223a307d', E'\\x7b226e616d65223a22636f6f6b6564222c22636f7572736573223a307d');
INSERT INTO outbox_stream (singleton, last_seq, pruned_seq) OVERRIDING SYSTEM VALUE VALUES
('1', '26', '0');
INSERT INTO outbox_stream_message (seq, message_id, subject, headers, payload, stored_at) OVERRIDING SYSTEM VALUE VALUES
('1', '01a2f6d8-5e06-7421-ab03-bf4c38f66993', 'shop.meals.ordered', 'ce-specversion: 1.0
ce-id: 01a2f6d8-5e06-7421-ab03-bf4c38f66993
ce-type: shop.meals.ordered
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: served
ce-source: shop
', E'\\x7b226e616d65223a22736572766564227d', '2026-12-30 12:00:00+00'),
('2', '01a2f6d8-5e0a-766e-aba9-e868f3e0882f', 'shop.meals.ordered', 'ce-specversion: 1.0
ce-id: 01a2f6d8-5e0a-766e-aba9-e868f3e0882f
ce-type: shop.meals.ordered
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: forgotten
ce-source: shop
', E'\\x7b226e616d65223a22666f72676f7474656e227d', '2026-12-30 12:00:00+00'),
('3', '01a2f6d8-5e0a-766e-aba9-e869e8f0d547', 'shop.meals.ordered', 'ce-specversion: 1.0
ce-id: 01a2f6d8-5e0a-766e-aba9-e869e8f0d547
ce-type: shop.meals.ordered
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: slow
ce-source: shop
', E'\\x7b226e616d65223a22736c6f77227d', '2026-12-30 12:00:00+00'),
('4', '01a2f6d8-5e0d-72d1-976a-38f6fc110192', 'shop.meals.ordered', 'ce-specversion: 1.0
ce-id: 01a2f6d8-5e0d-72d1-976a-38f6fc110192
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
('10', '01a2f6d8-6059-73aa-ab41-8736982e755b', 'shop.kitchen.cook.dead', 'ce-specversion: 1.0
ce-id: 01a2f6d8-6059-73aa-ab41-8736982e755b
ce-type: shop.kitchen.cook.dead
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: takeaway%20burnt
ce-source: shop
ce-correlationid: 00000000-0000-0000-0000-000000000002
ce-causationid: 00000000-0000-0000-0000-000000000002
ce-inreplyto: shop/00000000-0000-0000-0000-000000000002
', E'\\x7b226964223a2230303030303030302d303030302d303030302d303030302d303030303030303030303032222c226576656e745f74797065223a2273686f702e6b69746368656e2e636f6f6b222c2276657273696f6e223a312c227375626a656374223a2273686f702e6b69746368656e2e636f6f6b222c226b6579223a2274616b6561776179206275726e74222c2273657276696365223a2273686f70222c22636f6e73756d6572223a226b69746368656e222c22726561736f6e223a2272656a6563746564227d', '2026-12-30 12:00:00+00'),
('11', '01a2f6d8-609b-7403-972b-9b660ffae5ed', 'shop.meals.reminder', 'ce-specversion: 1.0
ce-id: 01a2f6d8-609b-7403-972b-9b660ffae5ed
ce-type: shop.meals.reminder
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: forgotten
ce-source: shop
ce-correlationid: 01a2f6d8-5e0a-766e-aba9-e868f3e0882f
ce-causationid: 01a2f6d8-5e0a-766e-aba9-e868f3e0882f
ce-sagadeadline: shop%20meal%20forgotten
', E'\\x7b226e616d65223a22666f72676f7474656e227d', '2026-12-30 12:00:00+00'),
('12', '01a2f6d8-60e9-7066-ac09-b972aa621479', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d8-60e9-7066-ac09-b972aa621479
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: served
ce-source: shop
ce-correlationid: 01a2f6d8-5e06-7421-ab03-bf4c38f66993
ce-causationid: 01a2f6d8-5e06-7421-ab03-bf4c38f66993
ce-replyto: shop%20meal%20served
', E'\\x7b226e616d65223a22736572766564222c22636f75727365223a317d', '2026-12-30 12:00:00+00'),
('13', '01a2f6d8-60d3-7248-bcbb-8e00b791e2d7', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d8-60d3-7248-bcbb-8e00b791e2d7
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: slow%20and%20burnt
ce-source: shop
ce-correlationid: 01a2f6d8-5e0d-72d1-976a-38f6fc110192
ce-causationid: 01a2f6d8-5e0d-72d1-976a-38f6fc110192
ce-replyto: shop%20meal%20slow%20and%20burnt
', E'\\x7b226e616d65223a22736c6f7720616e64206275726e74222c22636f75727365223a317d', '2026-12-30 12:00:00+00'),
('14', '01a2f6d8-6036-7299-b8c5-5ae8feec94b2', 'shop.kitchen.cooked', 'ce-specversion: 1.0
ce-id: 01a2f6d8-6036-7299-b8c5-5ae8feec94b2
ce-type: shop.kitchen.cooked
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: takeaway
ce-source: shop
ce-correlationid: 00000000-0000-0000-0000-000000000001
ce-causationid: 00000000-0000-0000-0000-000000000001
ce-inreplyto: shop/00000000-0000-0000-0000-000000000001
', E'\\x7b226e616d65223a2274616b6561776179222c22636f75727365223a317d', '2026-12-30 12:00:00+00'),
('15', '01a2f6d8-611c-7798-b789-530fffc6e241', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d8-611c-7798-b789-530fffc6e241
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: slow
ce-source: shop
ce-correlationid: 01a2f6d8-5e0a-766e-aba9-e869e8f0d547
ce-causationid: 01a2f6d8-5e0a-766e-aba9-e869e8f0d547
ce-replyto: shop%20meal%20slow
', E'\\x7b226e616d65223a22736c6f77222c22636f75727365223a317d', '2026-12-30 12:00:00+00'),
('16', '01a2f6d8-61ca-729a-90d6-1781877b05fe', 'shop.kitchen.cooked', 'ce-specversion: 1.0
ce-id: 01a2f6d8-61ca-729a-90d6-1781877b05fe
ce-type: shop.kitchen.cooked
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: served
ce-source: shop
ce-correlationid: 01a2f6d8-5e06-7421-ab03-bf4c38f66993
ce-causationid: 01a2f6d8-60e9-7066-ac09-b972aa621479
ce-inreplyto: shop%20meal%20served/01a2f6d8-60e9-7066-ac09-b972aa621479
ce-hopcount: 2
', E'\\x7b226e616d65223a22736572766564222c22636f75727365223a317d', '2026-12-30 12:00:00+00'),
('17', '01a2f6d8-6228-74e6-b546-a6620624876a', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d8-6228-74e6-b546-a6620624876a
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: served
ce-source: shop
ce-correlationid: 01a2f6d8-5e06-7421-ab03-bf4c38f66993
ce-causationid: 01a2f6d8-61ca-729a-90d6-1781877b05fe
ce-replyto: shop%20meal%20served
ce-hopcount: 3
', E'\\x7b226e616d65223a22736572766564222c22636f75727365223a327d', '2026-12-30 12:00:00+00'),
('18', '01a2f6d8-629a-7501-8506-ce0c010a0972', 'shop.kitchen.cooked', 'ce-specversion: 1.0
ce-id: 01a2f6d8-629a-7501-8506-ce0c010a0972
ce-type: shop.kitchen.cooked
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: served
ce-source: shop
ce-correlationid: 01a2f6d8-5e06-7421-ab03-bf4c38f66993
ce-causationid: 01a2f6d8-6228-74e6-b546-a6620624876a
ce-inreplyto: shop%20meal%20served/01a2f6d8-6228-74e6-b546-a6620624876a
ce-hopcount: 4
', E'\\x7b226e616d65223a22736572766564222c22636f75727365223a327d', '2026-12-30 12:00:00+00'),
('19', '01a2f6d8-7639-765e-9632-a582171da40f', 'shop.meals.ordered', 'ce-specversion: 1.0
ce-id: 01a2f6d8-7639-765e-9632-a582171da40f
ce-type: shop.meals.ordered
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: cooked
ce-source: shop
', E'\\x7b226e616d65223a22636f6f6b6564227d', '2026-12-30 12:00:00+00'),
('20', '01a2f6d8-763a-7737-b465-6f67a905a113', 'shop.meals.ordered', 'ce-specversion: 1.0
ce-id: 01a2f6d8-763a-7737-b465-6f67a905a113
ce-type: shop.meals.ordered
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: burnt
ce-source: shop
', E'\\x7b226e616d65223a226275726e74227d', '2026-12-30 12:00:00+00'),
('21', '01a2f6d8-77a5-7065-8302-152a47564fca', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d8-77a5-7065-8302-152a47564fca
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: cooked
ce-source: shop
ce-correlationid: 01a2f6d8-7639-765e-9632-a582171da40f
ce-causationid: 01a2f6d8-7639-765e-9632-a582171da40f
ce-replyto: shop%20meal%20cooked
', E'\\x7b226e616d65223a22636f6f6b6564222c22636f75727365223a317d', '2026-12-30 12:00:00+00'),
('22', '01a2f6d8-77b1-77b2-8961-e62dc00e7103', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d8-77b1-77b2-8961-e62dc00e7103
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: burnt
ce-source: shop
ce-correlationid: 01a2f6d8-763a-7737-b465-6f67a905a113
ce-causationid: 01a2f6d8-763a-7737-b465-6f67a905a113
ce-replyto: shop%20meal%20burnt
', E'\\x7b226e616d65223a226275726e74222c22636f75727365223a317d', '2026-12-30 12:00:00+00'),
('23', '01a2f6d8-8f8b-7353-8854-db8dfe759c68', 'shop.kitchen.cooked', 'ce-specversion: 1.0
ce-id: 01a2f6d8-8f8b-7353-8854-db8dfe759c68
ce-type: shop.kitchen.cooked
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: cooked
ce-source: shop
ce-correlationid: 01a2f6d8-7639-765e-9632-a582171da40f
ce-causationid: 01a2f6d8-77a5-7065-8302-152a47564fca
ce-inreplyto: shop%20meal%20cooked/01a2f6d8-77a5-7065-8302-152a47564fca
ce-hopcount: 2
', E'\\x7b226e616d65223a22636f6f6b6564222c22636f75727365223a317d', '2026-12-30 12:00:00+00'),
('24', '01a2f6d8-8fbe-725e-b507-49584aafd35b', 'shop.kitchen.cook.dead', 'ce-specversion: 1.0
ce-id: 01a2f6d8-8fbe-725e-b507-49584aafd35b
ce-type: shop.kitchen.cook.dead
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: burnt
ce-source: shop
ce-correlationid: 01a2f6d8-763a-7737-b465-6f67a905a113
ce-causationid: 01a2f6d8-77b1-77b2-8961-e62dc00e7103
ce-inreplyto: shop%20meal%20burnt/01a2f6d8-77b1-77b2-8961-e62dc00e7103
ce-hopcount: 2
', E'\\x7b226964223a2230316132663664382d373762312d373762322d383936312d653632646330306537313033222c226576656e745f74797065223a2273686f702e6b69746368656e2e636f6f6b222c2276657273696f6e223a312c227375626a656374223a2273686f702e6b69746368656e2e636f6f6b222c226b6579223a226275726e74222c2273657276696365223a2273686f70222c22636f6e73756d6572223a226b69746368656e222c22726561736f6e223a2272656a6563746564227d', '2026-12-30 12:00:00+00'),
('25', '01a2f6d8-a6ab-758b-a8cb-92135eec7e5c', 'shop.jobs.import', 'ce-specversion: 1.0
ce-id: 01a2f6d8-a6ab-758b-a8cb-92135eec7e5c
ce-type: shop.jobs.import
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-source: shop
', E'\\x7b226e616d65223a22696d706f7274227d', '2026-12-30 12:00:00+00'),
('26', '01a2f6d8-bed8-71e8-b74d-9b6a390137fd', 'shop.jobs.import', 'ce-specversion: 1.0
ce-id: 01a2f6d8-bed8-71e8-b74d-9b6a390137fd
ce-type: shop.jobs.import
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-source: shop
', E'\\x7b226e616d65223a2263616e63656c6c656420696d706f7274227d', '2026-12-30 12:00:00+00');
INSERT INTO effects (effect) OVERRIDING SYSTEM VALUE VALUES
('forgotten: reminded'),
('served: 2 courses'),
('import: chunk 1');
SELECT setval('outbox_event_seq_seq', 27);
SELECT setval('outbox_held_id_seq', 6);
SELECT setval('outbox_dead_letter_number_seq', 2);
