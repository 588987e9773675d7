-- The scripts and the rows of commit a08328f1, after the script v1. Never change this file.
ALTER TABLE "outbox_schedule" ADD COLUMN last_run_at INTEGER;

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_schedule', 2, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_schedule' AND version = 2);

CREATE INDEX "outbox_attempt_event" ON "outbox_attempt" (event_id) WHERE event_id IS NOT NULL;

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_attempt', 2, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_attempt' AND version = 2);

ALTER TABLE "outbox_queue_claim" ADD COLUMN job_hash INTEGER;

ALTER TABLE "outbox_queue_claim" ADD COLUMN running_until INTEGER;

CREATE INDEX "outbox_queue_claim_running" ON "outbox_queue_claim" (running_until) WHERE running_until IS NOT NULL;

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_queue_claim', 2, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_queue_claim' AND version = 2);

CREATE INDEX "outbox_dead_letter_message" ON "outbox_dead_letter" (message_id);

CREATE INDEX "outbox_dead_letter_reason" ON "outbox_dead_letter" (reason);

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_dead_letter', 2, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_dead_letter' AND version = 2);

CREATE TABLE IF NOT EXISTS "outbox_job" (
    message_id BLOB NOT NULL,
    consumer TEXT NOT NULL,
    kind TEXT NOT NULL,
    attempt_id BLOB NOT NULL,
    service TEXT,
    changed_at INTEGER NOT NULL,
    is_delivered INTEGER NOT NULL DEFAULT 0,
    owner BLOB,
    saves INTEGER NOT NULL DEFAULT 0,
    progress BLOB,
    PRIMARY KEY (message_id, consumer, kind, attempt_id)
) STRICT;

SELECT t.message_id, t.consumer, t.kind, t.attempt_id, t.service, t.changed_at, t.is_delivered, t.owner, t.saves, t.progress FROM "outbox_job" AS t WHERE 1 = 0;

CREATE INDEX IF NOT EXISTS "outbox_job_kind" ON "outbox_job" (service, kind, is_delivered, changed_at);

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_job', 1, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_job' AND version = 1);
CREATE TABLE IF NOT EXISTS "outbox_saga" (
    id BLOB NOT NULL PRIMARY KEY,
    service TEXT NOT NULL,
    name TEXT NOT NULL,
    saga_key TEXT,
    status TEXT NOT NULL,
    started_at INTEGER NOT NULL,
    status_at INTEGER NOT NULL,
    due_at INTEGER,
    run BLOB,
    event_type TEXT,
    subject TEXT,
    fingerprint BLOB,
    journal BLOB,
    state BLOB
) STRICT;

SELECT t.id, t.service, t.name, t.saga_key, t.status, t.started_at, t.status_at, t.due_at, t.run, t.event_type, t.subject, t.fingerprint, t.journal, t.state FROM "outbox_saga" AS t WHERE 1 = 0;

CREATE INDEX IF NOT EXISTS "outbox_saga_status" ON "outbox_saga" (service, status, name, status_at);

CREATE INDEX IF NOT EXISTS "outbox_saga_due" ON "outbox_saga" (service, status, name, event_type, due_at) WHERE due_at IS NOT NULL;

CREATE INDEX IF NOT EXISTS "outbox_saga_run" ON "outbox_saga" (run, status) WHERE run IS NOT NULL;

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_saga', 1, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_saga' AND version = 1);
INSERT INTO outbox_attempt (message_id, consumer, attempts, open_starts, isolated_starts, uncounted, waits, transaction_ended, first_error, last_error, last_start, last_end, exclusive_until, waiting_since, first_failed_at, last_failed_at, changed_at, event_id, event_type, ordering_key, next_attempt_at, receipt, request) VALUES
(X'00972DDE354659DBBCB39DCBC8434F80', 'shop.imports', 0, 0, 0, 0, 0, NULL, 'the handler failed: the file is locked', 'the handler failed: the file is locked', X'01A2F6D81F37759FB47E77B39AFB19F2', X'01A2F6D81F37759FB47E77B39AFB19F2', NULL, NULL, 1798632000000000, 1798632000000000, 1798632000000000, X'01A2F6D81E727075B04B1544D9943E20', 'shop.jobs.import', NULL, 1798635600000000, 'queue shop.imports 1798632000000001', NULL),
(X'2DA71E2E7FAE5E34B378F1F159E6EEA9', 'shop.kitchen', 1, 0, 0, 0, NULL, NULL, 'the handler failed: the oven is cold', 'the handler failed: the oven is cold', X'01A2F6D7D6AE727387277BED0313E820', X'01A2F6D7D6AE727387277BED0313E820', NULL, NULL, 1798632000000000, 1798632000000000, 1798632000000000, X'00000000000000000000000000000003', 'shop.kitchen.cook', 'slow takeaway', 1798635600000000, 'queue shop.kitchen 1798632000000003', NULL),
(X'34E2064483EB5281B40A2C45FEFA734B', 'shop.kitchen', 1, 0, 0, 0, NULL, NULL, 'the handler failed: the oven is cold', 'the handler failed: the oven is cold', X'01A2F6D7D90777B0829E768CF3A99D96', X'01A2F6D7D90777B0829E768CF3A99D96', NULL, NULL, 1798632000000000, 1798632000000000, 1798632000000000, X'01A2F6D7D84877DA86F83EEE99D687FA', 'shop.kitchen.cook', 'slow', 1798635600000000, 'queue shop.kitchen 1798632000000005', NULL),
(X'DFB5393DD2EF5E4FB193F5825EB53C86', 'shop.kitchen', 1, 0, 0, 0, NULL, NULL, 'the handler failed: the oven is cold', 'the handler failed: the oven is cold', X'01A2F6D7D93175028B6D168964F27EC7', X'01A2F6D7D93175028B6D168964F27EC7', NULL, NULL, 1798632000000000, 1798632000000000, 1798632000000000, X'01A2F6D7D8C975BE988E8EC329242080', 'shop.kitchen.cook', 'slow and burnt', 1798635600000000, 'queue shop.kitchen 1798632000000006', NULL);
INSERT INTO outbox_dead_letter (number, service, consumer, fingerprint, state, message_id, subject, headers, payload, stored_at, origin_stream, origin_seq, reason, error, first_error, attempts, deliveries, first_failed_at, dead_at, chain, blocking_seq, replays, replay_at, replay_deliveries, paced_by, entry, discarded_at, has_copy, copy_outdated_at) VALUES
(1, 'shop', 'shop.kitchen', X'06D7F7F6C5265E85F177ECF6D64350EE', 'dead', X'00000000000000000000000000000002', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 00000000-0000-0000-0000-000000000002
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: takeaway%20burnt
ce-source: shop
ce-replyto: shop
outbox-announcement: 01a2f6d7-d789-76ea-8aa8-9b19bb6958dc
', X'7B226E616D65223A2274616B6561776179206275726E74222C22636F75727365223A317D', 1798632000000000, 'database', 6, 'rejected', 'the handler rejected the message: it is burnt', NULL, 1, 1, 1798632000000000, 1799437670281714, -6097427633766284323, NULL, 0, NULL, 0, NULL, NULL, NULL, 0, NULL),
(2, 'shop', 'shop.kitchen', X'E188A4674D2650B3B6FEE77165CE5116', 'dead', X'01A2F6D7EF3876549E824200AFBDD5C9', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d7-ef38-7654-9e82-4200afbdd5c9
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: burnt
ce-source: shop
ce-correlationid: 01a2f6d7-ee12-749d-b90b-35d2aacbb292
ce-causationid: 01a2f6d7-ee12-749d-b90b-35d2aacbb292
ce-replyto: shop%20meal%20burnt
outbox-announcement: 01a2f6d8-073f-75a5-9457-6732a62eaa54
', X'7B226E616D65223A226275726E74222C22636F75727365223A317D', 1798632000000000, 'database', 22, 'rejected', 'the handler rejected the message: it is burnt', NULL, 1, 1, 1798632000000000, 1799437682494583, -3421109754342344492, NULL, 0, NULL, 0, NULL, NULL, NULL, 0, NULL);
INSERT INTO outbox_event (seq, message_id, event_type, event_version, subject, ordering_key, headers, payload, occurred_at, service, attempts, first_error) VALUES
(27, X'01A2F6D84E4B713192AB2E4C35D226FF', 'shop.meals.ordered', 1, 'shop.meals.ordered', 'unpublished', 'ce-source: shop
', X'7B226E616D65223A22756E7075626C6973686564227D', 1798632000000000, 'shop', NULL, NULL);
INSERT INTO outbox_held (id, target, seq, reason, blocks_key, due_at, attempts, first_error, last_error, held_at, changed_at, timer_name, copies, entry, message_id, event_type, event_version, subject, ordering_key, headers, payload, occurred_at, service) VALUES
(2, 'default', NULL, 'scheduled', 0, 1798718400000000, 0, NULL, NULL, 1798632000000000, 1798632000000000, NULL, 1, NULL, X'01A2F6D7D7CD758698367167E94504FC', 'shop.meals.overdue', 1, 'shop.meals.overdue', 'forgotten', 'ce-source: shop
ce-correlationid: 01a2f6d7-d60d-76f0-9c5f-7226de0aa966
ce-causationid: 01a2f6d7-d60d-76f0-9c5f-7226de0aa966
ce-sagadeadline: shop%20meal%20forgotten
', X'7B226E616D65223A22666F72676F7474656E227D', 1798632000000000, 'shop'),
(3, 'default', NULL, 'scheduled', 0, 1798718400000000, 0, NULL, NULL, 1798632000000000, 1798632000000000, NULL, 1, NULL, X'01A2F6D7D8577440A62704C840EE05D3', 'shop.meals.overdue', 1, 'shop.meals.overdue', 'slow', 'ce-source: shop
ce-correlationid: 01a2f6d7-d60e-755a-bbd4-8bdeb229cb97
ce-causationid: 01a2f6d7-d60e-755a-bbd4-8bdeb229cb97
ce-sagadeadline: shop%20meal%20slow
', X'7B226E616D65223A22736C6F77227D', 1798632000000000, 'shop'),
(4, 'default', NULL, 'scheduled', 0, 1798718400000000, 0, NULL, NULL, 1798632000000000, 1798632000000000, NULL, 1, NULL, X'01A2F6D7D8CD70DE979596F88D899E0A', 'shop.meals.overdue', 1, 'shop.meals.overdue', 'slow and burnt', 'ce-source: shop
ce-correlationid: 01a2f6d7-d60f-7144-899b-b274ebda0ae8
ce-causationid: 01a2f6d7-d60f-7144-899b-b274ebda0ae8
ce-sagadeadline: shop%20meal%20slow%20and%20burnt
', X'7B226E616D65223A22736C6F7720616E64206275726E74227D', 1798632000000000, 'shop'),
(5, 'default', NULL, 'scheduled', 0, 1798718400000000, 0, NULL, NULL, 1798632000000000, 1798632000000000, NULL, 1, NULL, X'01A2F6D7EF14722DA44542592515EE0D', 'shop.meals.overdue', 1, 'shop.meals.overdue', 'cooked', 'ce-source: shop
ce-correlationid: 01a2f6d7-ee0d-755b-9d38-c9a2c49fd8a0
ce-causationid: 01a2f6d7-ee0d-755b-9d38-c9a2c49fd8a0
ce-sagadeadline: shop%20meal%20cooked
', X'7B226E616D65223A22636F6F6B6564227D', 1798632000000000, 'shop'),
(6, 'default', NULL, 'scheduled', 0, 1798718400000000, 0, NULL, NULL, 1798632000000000, 1798632000000000, NULL, 1, NULL, X'01A2F6D7EF3F705EAD37D30A3AED5EB0', 'shop.meals.overdue', 1, 'shop.meals.overdue', 'burnt', 'ce-source: shop
ce-correlationid: 01a2f6d7-ee12-749d-b90b-35d2aacbb292
ce-causationid: 01a2f6d7-ee12-749d-b90b-35d2aacbb292
ce-sagadeadline: shop%20meal%20burnt
', X'7B226E616D65223A226275726E74227D', 1798632000000000, 'shop');
INSERT INTO outbox_inbox (message_id, consumer, processed_at, fingerprint, unfinished, discarded) VALUES
(X'00000000000000000000000000000001', 'shop.kitchen', 1798632000000000, X'9E83A0E4642759C93295E58CF3345B02', 0, 0),
(X'00000000000000000000000000000004', 'shop.quotes', 1798632000000000, X'096D22DF61E558D966F8B280B1415B04', 0, 0),
(X'00000000000000000000000000000005', 'shop.quotes', 1798632000000000, X'E794E3922944530B583D37167E0D5FA9', 0, 0),
(X'01A2F6D7D60C72EABD9D1EE720CB1E96', 'shop.meals', 1798632000000000, X'EAAD8915234553254B2D3DEC9CD45130', 0, 0),
(X'01A2F6D7D60D76F09C5F7226DE0AA966', 'shop.meals', 1798632000000000, X'D6A0FB808B4754015A2F4E2569DF585A', 0, 0),
(X'01A2F6D7D60E755ABBD48BDEB229CB97', 'shop.meals', 1798632000000000, X'705C4E0D35115BBF2C55C67BBA3D5B75', 0, 0),
(X'01A2F6D7D60F7144899BB274EBDA0AE8', 'shop.meals', 1798632000000000, X'DD42668F213C5828C59ABD2E911E5DD6', 0, 0),
(X'01A2F6D7D735707E8FC98CFA1CA54BD1', 'shop.meals', 1798632000000000, X'1BF1434BD3F259D2FD9B8A32469055EE', 0, 0),
(X'01A2F6D7D73B74CE943972BA01FF230F', 'shop.kitchen', 1798632000000000, X'CE4A538F755C5707A49F351BF4EE5420', 0, 0),
(X'01A2F6D7D78976EA8AA89B19BB6958DC', 'shop.meals', 1798632000000000, X'F8809E0203B658FDDE2567FD06125D4E', 0, 0),
(X'01A2F6D7D7D07432BA0EDC2091715368', 'shop.meals', 1798632000000000, X'2F16B49DE89F5D18DBD5B9347EB05AE4', 0, 0),
(X'01A2F6D7D80E757FA660465FDFB0EDC3', 'shop.meals', 1798632000000000, X'AD4846B69630568E49CF90F97A405DFF', 0, 0),
(X'01A2F6D7D970748D97186AD0AB67AE17', 'shop.kitchen', 1798632000000000, X'A5CDFF7103F8512B1180DAA849095DE3', 0, 0),
(X'01A2F6D7DA1F74229F9902BC075C6C34', 'shop.meals', 1798632000000000, X'D5E567340CCB50D97F69E617F5635274', 0, 0),
(X'01A2F6D7EE0D755B9D38C9A2C49FD8A0', 'shop.meals', 1798632000000000, X'A91934E8D5335C63F6B8DD2FA4575644', 0, 0),
(X'01A2F6D7EE12749DB90B35D2AACBB292', 'shop.meals', 1798632000000000, X'CCB8F367C96C56F6F1A5E2BFCFD652FD', 0, 0),
(X'01A2F6D7EF0F74648F76A707FD82D378', 'shop.kitchen', 1798632000000000, X'A12FCA219C9952E5A1F3FAB02ED2540A', 0, 0);
INSERT INTO outbox_job (message_id, consumer, kind, attempt_id, service, changed_at, is_delivered, owner, saves, progress) VALUES
(X'01A2F6D81E727075B04B1544D9943E20', 'shop.imports', 'checkpoint', X'00972DDE354659DBBCB39DCBC8434F80', 'shop', 1798632000000000, 0, X'01A2F6D81F3D7092A92D4D42DAC2EC53', 1, X'31'),
(X'01A2F6D8366676E5922664FBCD686DC8', 'shop.*', 'mark', X'00000000000000000000000000000000', 'shop', 1798632000000000, 0, NULL, 0, NULL);
INSERT INTO outbox_lease (name, owner, leased_until, lease_ms, holder, taken_at, per_minute, first_seq, times_caught_up) VALUES
('default', NULL, 1798632000000000, 10000, 'vm, process 12490', 1798632000000000, 1, 27, 0);
INSERT INTO outbox_process (id, service, description, status, pool_id, max_connections, started_at, heartbeat_at, stopped_at, last_error) VALUES
(X'01A2F6D7C9ED7214AADC2E655851CFCA', 'shop', '{"host":"vm, process 12490","version":null,"environment":null,"outbox_version":"0.1.0","targets":[{"name":"default","broker":{"kind":"the database","addresses":[],"namespace":null,"settings":{},"is_source":false},"relay":true,"dead_blocks_key":false}],"consumers":[{"name":"meals","subjects":["shop.kitchen.cook.dead","shop.kitchen.cooked","shop.meals.ordered","shop.meals.overdue","shop.meals.reminder"],"handlers":[{"name":"writer::service::course_failed","event_type":"shop.kitchen.cook.dead","subject":null,"event_subject":"shop.kitchen.cook.dead","max_attempts":20,"timeout":60.0,"saga":"meal"},{"name":"writer::service::join","event_type":"shop.kitchen.cooked","subject":null,"event_subject":"shop.kitchen.cooked","max_attempts":20,"timeout":60.0,"saga":"meal"},{"name":"writer::service::start","event_type":"shop.meals.ordered","subject":null,"event_subject":"shop.meals.ordered","max_attempts":20,"timeout":60.0,"saga":"meal"},{"name":"writer::service::overdue","event_type":"shop.meals.overdue","subject":null,"event_subject":"shop.meals.overdue","max_attempts":20,"timeout":60.0,"saga":"meal"},{"name":"writer::service::remind","event_type":"shop.meals.reminder","subject":null,"event_subject":"shop.meals.reminder","max_attempts":20,"timeout":60.0,"saga":"meal"}],"ordered":true,"without_inbox":false,"tolerates_failures":false,"concurrency":8,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"call_interval":null,"ack_wait":30.0},{"name":"kitchen","subjects":["shop.kitchen.cook"],"handlers":[{"name":"writer::service::cook","event_type":"shop.kitchen.cook","subject":null,"event_subject":"shop.kitchen.cook","max_attempts":20,"timeout":60.0,"replies":true}],"ordered":false,"without_inbox":false,"tolerates_failures":false,"concurrency":16,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"call_interval":null,"ack_wait":30.0},{"name":"quotes","subjects":["shop.quotes.ask","shop.quotes.priced"],"handlers":[{"name":"writer::service::ask","event_type":"shop.quotes.ask","subject":null,"event_subject":"shop.quotes.ask","max_attempts":20,"timeout":60.0,"saga":"quote","replies":true},{"name":"writer::service::answer","event_type":"shop.quotes.priced","subject":null,"event_subject":"shop.quotes.priced","max_attempts":20,"timeout":60.0,"saga":"quote"}],"ordered":true,"without_inbox":false,"tolerates_failures":false,"concurrency":8,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"call_interval":null,"ack_wait":30.0},{"name":"outbox-replies","subjects":["shop.kitchen.cook.dead","shop.kitchen.cooked","shop.quotes.ask.dead","shop.quotes.quoted"],"handlers":[{"name":"outbox::store_failure","event_type":"shop.kitchen.cook.dead","subject":null,"event_subject":"shop.kitchen.cook.dead","max_attempts":20,"timeout":60.0},{"name":"outbox::store_reply","event_type":"shop.kitchen.cooked","subject":null,"event_subject":"shop.kitchen.cooked","max_attempts":20,"timeout":60.0},{"name":"outbox::store_failure","event_type":"shop.quotes.ask.dead","subject":null,"event_subject":"shop.quotes.ask.dead","max_attempts":20,"timeout":60.0},{"name":"outbox::store_reply","event_type":"shop.quotes.quoted","subject":null,"event_subject":"shop.quotes.quoted","max_attempts":20,"timeout":60.0}],"ordered":false,"without_inbox":true,"tolerates_failures":false,"concurrency":16,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"call_interval":null,"ack_wait":30.0}],"instance_consumers":[],"schedules":{}}', '{"problems":[],"idle":[],"last_received":[],"running":[],"samples":[],"handlers":[],"subjects":[],"field_values":{"listed":[]}}', X'1F13E1E131784B95A6970B003C8DEB42', 15, 1799437666835000, 1799437669893000, 1799437669893000, NULL),
(X'01A2F6D7D62776FB82675DBDAC518F40', 'shop', '{"host":"vm, process 12490","version":null,"environment":null,"outbox_version":"0.1.0","targets":[{"name":"default","broker":{"kind":"the database","addresses":[],"namespace":null,"settings":{},"is_source":false},"relay":true,"dead_blocks_key":false}],"consumers":[{"name":"meals","subjects":["shop.kitchen.cook.dead","shop.kitchen.cooked","shop.meals.ordered","shop.meals.overdue","shop.meals.reminder"],"handlers":[{"name":"writer::service::course_failed","event_type":"shop.kitchen.cook.dead","subject":null,"event_subject":"shop.kitchen.cook.dead","max_attempts":20,"timeout":60.0,"saga":"meal"},{"name":"writer::service::join","event_type":"shop.kitchen.cooked","subject":null,"event_subject":"shop.kitchen.cooked","max_attempts":20,"timeout":60.0,"saga":"meal"},{"name":"writer::service::start","event_type":"shop.meals.ordered","subject":null,"event_subject":"shop.meals.ordered","max_attempts":20,"timeout":60.0,"saga":"meal"},{"name":"writer::service::overdue","event_type":"shop.meals.overdue","subject":null,"event_subject":"shop.meals.overdue","max_attempts":20,"timeout":60.0,"saga":"meal"},{"name":"writer::service::remind","event_type":"shop.meals.reminder","subject":null,"event_subject":"shop.meals.reminder","max_attempts":20,"timeout":60.0,"saga":"meal"}],"ordered":true,"without_inbox":false,"tolerates_failures":false,"concurrency":8,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"call_interval":null,"ack_wait":30.0},{"name":"kitchen","subjects":["shop.kitchen.cook"],"handlers":[{"name":"writer::service::cook","event_type":"shop.kitchen.cook","subject":null,"event_subject":"shop.kitchen.cook","max_attempts":20,"timeout":60.0,"replies":true}],"ordered":false,"without_inbox":false,"tolerates_failures":false,"concurrency":16,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"call_interval":null,"ack_wait":30.0},{"name":"quotes","subjects":["shop.quotes.ask","shop.quotes.priced"],"handlers":[{"name":"writer::service::ask","event_type":"shop.quotes.ask","subject":null,"event_subject":"shop.quotes.ask","max_attempts":20,"timeout":60.0,"saga":"quote","replies":true},{"name":"writer::service::answer","event_type":"shop.quotes.priced","subject":null,"event_subject":"shop.quotes.priced","max_attempts":20,"timeout":60.0,"saga":"quote"}],"ordered":true,"without_inbox":false,"tolerates_failures":false,"concurrency":8,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"call_interval":null,"ack_wait":30.0},{"name":"outbox-replies","subjects":["shop.kitchen.cook.dead","shop.kitchen.cooked","shop.quotes.ask.dead","shop.quotes.quoted"],"handlers":[{"name":"outbox::store_failure","event_type":"shop.kitchen.cook.dead","subject":null,"event_subject":"shop.kitchen.cook.dead","max_attempts":20,"timeout":60.0},{"name":"outbox::store_reply","event_type":"shop.kitchen.cooked","subject":null,"event_subject":"shop.kitchen.cooked","max_attempts":20,"timeout":60.0},{"name":"outbox::store_failure","event_type":"shop.quotes.ask.dead","subject":null,"event_subject":"shop.quotes.ask.dead","max_attempts":20,"timeout":60.0},{"name":"outbox::store_reply","event_type":"shop.quotes.quoted","subject":null,"event_subject":"shop.quotes.quoted","max_attempts":20,"timeout":60.0}],"ordered":false,"without_inbox":true,"tolerates_failures":false,"concurrency":16,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"call_interval":null,"ack_wait":30.0}],"instance_consumers":[],"schedules":{}}', '{"problems":[],"idle":[],"last_received":[{"consumer":"meals","at":"2027-01-08T19:47:51.072374179Z"},{"consumer":"kitchen","at":"2027-01-08T19:47:50.844657326Z"},{"consumer":"quotes","at":"2027-01-08T19:47:50.16297331Z"},{"consumer":"outbox-replies","at":"2027-01-08T19:47:51.050997017Z"}],"running":[],"samples":[{"consumer":null,"minute":29990627,"pending":9,"failed":0,"dead":0},{"consumer":"kitchen","minute":29990627,"pending":0,"failed":4,"dead":1}],"handlers":[{"consumer":"meals","handler":"writer::service::course_failed","minute":29990620,"calls":1,"failures":0,"total":0.040157113,"longest":0.040157113},{"consumer":"meals","handler":"writer::service::join","minute":29990620,"calls":3,"failures":0,"total":0.098698173,"longest":0.053248425},{"consumer":"meals","handler":"writer::service::remind","minute":29990620,"calls":1,"failures":0,"total":0.084081171,"longest":0.084081171},{"consumer":"meals","handler":"writer::service::start","minute":29990620,"calls":4,"failures":0,"total":0.318775177,"longest":0.112392988},{"consumer":"kitchen","handler":"writer::service::cook","minute":29990620,"calls":7,"failures":4,"total":0.200652663,"longest":0.060534579},{"consumer":"quotes","handler":"writer::service::ask","minute":29990620,"calls":2,"failures":0,"total":0.098660212,"longest":0.07069774},{"consumer":"outbox-replies","handler":"outbox::store_failure","minute":29990620,"calls":1,"failures":0,"total":0.124514031,"longest":0.124514031},{"consumer":"outbox-replies","handler":"outbox::store_reply","minute":29990620,"calls":3,"failures":0,"total":0.14794782,"longest":0.147677091}],"subjects":["shop.kitchen.cook","shop.kitchen.cook.dead","shop.kitchen.cooked","shop.meals.ordered","shop.meals.reminder","shop.quotes.ask"],"field_values":{"listed":[]}}', X'1F13E1E131784B95A6970B003C8DEB42', 15, 1799437669973000, 1799437676029000, 1799437676029000, 'the runtime is not running'),
(X'01A2F6D7EE26750D8BCA5BA0AB6A1E3B', 'shop', '{"host":"vm, process 12490","version":null,"environment":null,"outbox_version":"0.1.0","targets":[{"name":"default","broker":{"kind":"the database","addresses":[],"namespace":null,"settings":{},"is_source":false},"relay":true,"dead_blocks_key":false}],"consumers":[{"name":"meals","subjects":["shop.kitchen.cook.dead","shop.kitchen.cooked","shop.meals.ordered","shop.meals.overdue","shop.meals.reminder"],"handlers":[{"name":"writer::service::course_failed","event_type":"shop.kitchen.cook.dead","subject":null,"event_subject":"shop.kitchen.cook.dead","max_attempts":20,"timeout":60.0,"saga":"meal"},{"name":"writer::service::join","event_type":"shop.kitchen.cooked","subject":null,"event_subject":"shop.kitchen.cooked","max_attempts":20,"timeout":60.0,"saga":"meal"},{"name":"writer::service::start","event_type":"shop.meals.ordered","subject":null,"event_subject":"shop.meals.ordered","max_attempts":20,"timeout":60.0,"saga":"meal"},{"name":"writer::service::overdue","event_type":"shop.meals.overdue","subject":null,"event_subject":"shop.meals.overdue","max_attempts":20,"timeout":60.0,"saga":"meal"},{"name":"writer::service::remind","event_type":"shop.meals.reminder","subject":null,"event_subject":"shop.meals.reminder","max_attempts":20,"timeout":60.0,"saga":"meal"}],"ordered":true,"without_inbox":false,"tolerates_failures":false,"concurrency":10,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"call_interval":null,"ack_wait":30.0}],"instance_consumers":[],"schedules":{}}', '{"problems":[],"idle":[],"last_received":[{"consumer":"meals","at":"2027-01-08T19:47:56.294296959Z"}],"running":[],"samples":[{"consumer":null,"minute":29990627,"pending":2,"failed":0,"dead":0},{"consumer":"kitchen","minute":29990627,"pending":3,"failed":0,"dead":0},{"consumer":null,"minute":29990628,"pending":2,"failed":0,"dead":0}],"handlers":[{"consumer":"meals","handler":"writer::service::start","minute":29990620,"calls":2,"failures":0,"total":0.064111999,"longest":0.043404303}],"subjects":["shop.kitchen.cook","shop.meals.ordered"],"field_values":{"listed":[]}}', X'1F13E1E131784B95A6970B003C8DEB42', 15, 1799437676174000, 1799437682212000, 1799437682212000, NULL),
(X'01A2F6D806377034A85617648A158145', 'shop', '{"host":"vm, process 12490","version":null,"environment":null,"outbox_version":"0.1.0","targets":[{"name":"default","broker":{"kind":"the database","addresses":[],"namespace":null,"settings":{},"is_source":false},"relay":true,"dead_blocks_key":false}],"consumers":[{"name":"kitchen","subjects":["shop.kitchen.cook"],"handlers":[{"name":"writer::service::cook","event_type":"shop.kitchen.cook","subject":null,"event_subject":"shop.kitchen.cook","max_attempts":20,"timeout":60.0,"replies":true}],"ordered":false,"without_inbox":false,"tolerates_failures":false,"concurrency":16,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"call_interval":null,"ack_wait":30.0}],"instance_consumers":[],"schedules":{}}', '{"problems":[],"idle":[],"last_received":[{"consumer":"kitchen","at":"2027-01-08T19:48:02.40552566Z"}],"running":[],"samples":[{"consumer":"kitchen","minute":29990628,"pending":5,"failed":1,"dead":1}],"handlers":[{"consumer":"kitchen","handler":"writer::service::cook","minute":29990620,"calls":2,"failures":1,"total":0.072310815,"longest":0.048643448}],"subjects":["shop.kitchen.cook.dead","shop.kitchen.cooked"],"field_values":{"listed":[]}}', X'1F13E1E131784B95A6970B003C8DEB42', 15, 1799437682342000, 1799437688426000, 1799437688426000, NULL),
(X'01A2F6D81E77718DBC73C2B3EF463B9E', 'shop', '{"host":"vm, process 12490","version":null,"environment":null,"outbox_version":"0.1.0","targets":[{"name":"default","broker":{"kind":"the database","addresses":[],"namespace":null,"settings":{},"is_source":false},"relay":true,"dead_blocks_key":false}],"consumers":[{"name":"imports","subjects":["shop.jobs.import"],"handlers":[{"name":"writer::jobs::import","event_type":"shop.jobs.import","subject":null,"event_subject":"shop.jobs.import","max_attempts":20,"timeout":60.0}],"ordered":false,"without_inbox":false,"tolerates_failures":false,"concurrency":16,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"call_interval":null,"ack_wait":30.0}],"instance_consumers":[],"schedules":{}}', '{"problems":[],"idle":[],"last_received":[{"consumer":"imports","at":"2027-01-08T19:48:08.63122165Z"}],"running":[],"samples":[{"consumer":null,"minute":29990628,"pending":1,"failed":0,"dead":0},{"consumer":"imports","minute":29990628,"pending":0,"failed":1,"dead":0},{"consumer":"kitchen","minute":29990628,"pending":3,"failed":0,"dead":0},{"consumer":"meals","minute":29990628,"pending":2,"failed":0,"dead":0},{"consumer":"outbox-replies","minute":29990628,"pending":2,"failed":0,"dead":0}],"handlers":[{"consumer":"imports","handler":"writer::jobs::import","minute":29990620,"calls":1,"failures":1,"total":0.02753994,"longest":0.02753994}],"subjects":["shop.jobs.import"],"field_values":{"listed":[]}}', X'1F13E1E131784B95A6970B003C8DEB42', 15, 1799437688501000, 1799437694552000, 1799437694552000, 'consumer `imports` retries 1 message: the handler failed: the file is locked'),
(X'01A2F6D8366D714D974B7C9AA717A1BD', 'shop', '{"host":"vm, process 12490","version":null,"environment":null,"outbox_version":"0.1.0","targets":[{"name":"default","broker":{"kind":"the database","addresses":[],"namespace":null,"settings":{},"is_source":false},"relay":true,"dead_blocks_key":false}],"consumers":[],"instance_consumers":[],"schedules":{}}', '{"problems":[],"idle":[],"last_received":[],"running":[],"samples":[{"consumer":null,"minute":29990628,"pending":1,"failed":0,"dead":0}],"handlers":[],"subjects":["shop.jobs.import"],"field_values":{"listed":[]}}', X'1F13E1E131784B95A6970B003C8DEB42', 15, 1799437694637000, 1799437700662000, 1799437700662000, NULL);
INSERT INTO outbox_queue (name, service, consumer, subjects, copied_seqs, state, last_seq, delivered_seq, low_seq, low_due_at) VALUES
('shop.meals', 'shop', 'meals', 'shop.kitchen.cook.dead
shop.kitchen.cooked
shop.meals.ordered
shop.meals.overdue
shop.meals.reminder', NULL, 'live', 1798632000000013, 1798632000000011, 1798632000000010, 1798631985000000),
('shop.quotes', 'shop', 'quotes', 'shop.quotes.ask
shop.quotes.priced', NULL, 'live', 1798632000000002, 1798632000000002, 1798632000000001, 0),
('shop.outbox-replies', 'shop', 'outbox-replies', 'shop.kitchen.cook.dead
shop.kitchen.cooked
shop.quotes.ask.dead
shop.quotes.quoted', NULL, 'live', 1798632000000006, 1798632000000004, 1798632000000001, 0),
('shop.kitchen', 'shop', 'kitchen', 'shop.kitchen.cook', NULL, 'live', 1798632000000009, 1798632000000009, 1798632000000003, 1798631985000000),
('shop.imports', 'shop', 'imports', 'shop.jobs.import', NULL, 'live', 1798632000000002, 1798632000000001, 1798632000000001, 0);
INSERT INTO outbox_queue_claim (queue, seq, state, deliveries, due_at, chain, job_hash, running_until) VALUES
('shop.kitchen', 1798632000000003, 'active', 1, 1798635600000000, NULL, NULL, NULL),
('shop.kitchen', 1798632000000005, 'active', 1, 1798635600000000, NULL, NULL, NULL),
('shop.kitchen', 1798632000000006, 'active', 1, 1798635600000000, NULL, NULL, NULL),
('shop.imports', 1798632000000001, 'active', 1, 1798635600000000, NULL, NULL, NULL);
INSERT INTO outbox_queue_message (queue, seq, message_id, subject, headers, payload, stored_at, origin_stream, origin_seq) VALUES
('shop.kitchen', 1798632000000003, X'00000000000000000000000000000003', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 00000000-0000-0000-0000-000000000003
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: slow%20takeaway
ce-source: shop
ce-replyto: shop
', X'7B226E616D65223A22736C6F772074616B6561776179222C22636F75727365223A317D', 1798632000000000, 'database', 7),
('shop.kitchen', 1798632000000005, X'01A2F6D7D84877DA86F83EEE99D687FA', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d7-d848-77da-86f8-3eee99d687fa
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: slow
ce-source: shop
ce-correlationid: 01a2f6d7-d60e-755a-bbd4-8bdeb229cb97
ce-causationid: 01a2f6d7-d60e-755a-bbd4-8bdeb229cb97
ce-replyto: shop%20meal%20slow
', X'7B226E616D65223A22736C6F77222C22636F75727365223A317D', 1798632000000000, 'database', 15),
('shop.kitchen', 1798632000000006, X'01A2F6D7D8C975BE988E8EC329242080', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d7-d8c9-75be-988e-8ec329242080
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: slow%20and%20burnt
ce-source: shop
ce-correlationid: 01a2f6d7-d60f-7144-899b-b274ebda0ae8
ce-causationid: 01a2f6d7-d60f-7144-899b-b274ebda0ae8
ce-replyto: shop%20meal%20slow%20and%20burnt
', X'7B226E616D65223A22736C6F7720616E64206275726E74222C22636F75727365223A317D', 1798632000000000, 'database', 16),
('shop.meals', 1798632000000012, X'01A2F6D8071770D9A0769768854B5EC3', 'shop.kitchen.cooked', 'ce-specversion: 1.0
ce-id: 01a2f6d8-0717-70d9-a076-9768854b5ec3
ce-type: shop.kitchen.cooked
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: cooked
ce-source: shop
ce-correlationid: 01a2f6d7-ee0d-755b-9d38-c9a2c49fd8a0
ce-causationid: 01a2f6d7-ef0f-7464-8f76-a707fd82d378
ce-inreplyto: shop%20meal%20cooked/01a2f6d7-ef0f-7464-8f76-a707fd82d378
ce-hopcount: 2
', X'7B226E616D65223A22636F6F6B6564222C22636F75727365223A317D', 1798632000000000, 'database', 23),
('shop.outbox-replies', 1798632000000005, X'01A2F6D8071770D9A0769768854B5EC3', 'shop.kitchen.cooked', 'ce-specversion: 1.0
ce-id: 01a2f6d8-0717-70d9-a076-9768854b5ec3
ce-type: shop.kitchen.cooked
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: cooked
ce-source: shop
ce-correlationid: 01a2f6d7-ee0d-755b-9d38-c9a2c49fd8a0
ce-causationid: 01a2f6d7-ef0f-7464-8f76-a707fd82d378
ce-inreplyto: shop%20meal%20cooked/01a2f6d7-ef0f-7464-8f76-a707fd82d378
ce-hopcount: 2
', X'7B226E616D65223A22636F6F6B6564222C22636F75727365223A317D', 1798632000000000, 'database', 23),
('shop.meals', 1798632000000013, X'01A2F6D8073F75A594576732A62EAA54', 'shop.kitchen.cook.dead', 'ce-specversion: 1.0
ce-id: 01a2f6d8-073f-75a5-9457-6732a62eaa54
ce-type: shop.kitchen.cook.dead
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: burnt
ce-source: shop
ce-correlationid: 01a2f6d7-ee12-749d-b90b-35d2aacbb292
ce-causationid: 01a2f6d7-ef38-7654-9e82-4200afbdd5c9
ce-inreplyto: shop%20meal%20burnt/01a2f6d7-ef38-7654-9e82-4200afbdd5c9
ce-hopcount: 2
', X'7B226964223A2230316132663664372D656633382D373635342D396538322D343230306166626464356339222C226576656E745F74797065223A2273686F702E6B69746368656E2E636F6F6B222C2276657273696F6E223A312C227375626A656374223A2273686F702E6B69746368656E2E636F6F6B222C226B6579223A226275726E74222C2273657276696365223A2273686F70222C22636F6E73756D6572223A226B69746368656E222C22726561736F6E223A2272656A6563746564227D', 1798632000000000, 'database', 24),
('shop.outbox-replies', 1798632000000006, X'01A2F6D8073F75A594576732A62EAA54', 'shop.kitchen.cook.dead', 'ce-specversion: 1.0
ce-id: 01a2f6d8-073f-75a5-9457-6732a62eaa54
ce-type: shop.kitchen.cook.dead
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: burnt
ce-source: shop
ce-correlationid: 01a2f6d7-ee12-749d-b90b-35d2aacbb292
ce-causationid: 01a2f6d7-ef38-7654-9e82-4200afbdd5c9
ce-inreplyto: shop%20meal%20burnt/01a2f6d7-ef38-7654-9e82-4200afbdd5c9
ce-hopcount: 2
', X'7B226964223A2230316132663664372D656633382D373635342D396538322D343230306166626464356339222C226576656E745F74797065223A2273686F702E6B69746368656E2E636F6F6B222C2276657273696F6E223A312C227375626A656374223A2273686F702E6B69746368656E2E636F6F6B222C226B6579223A226275726E74222C2273657276696365223A2273686F70222C22636F6E73756D6572223A226B69746368656E222C22726561736F6E223A2272656A6563746564227D', 1798632000000000, 'database', 24),
('shop.imports', 1798632000000001, X'01A2F6D81E727075B04B1544D9943E20', 'shop.jobs.import', 'ce-specversion: 1.0
ce-id: 01a2f6d8-1e72-7075-b04b-1544d9943e20
ce-type: shop.jobs.import
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-source: shop
', X'7B226E616D65223A22696D706F7274227D', 1798632000000000, 'database', 25),
('shop.imports', 1798632000000002, X'01A2F6D8366676E5922664FBCD686DC8', 'shop.jobs.import', 'ce-specversion: 1.0
ce-id: 01a2f6d8-3666-76e5-9226-64fbcd686dc8
ce-type: shop.jobs.import
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-source: shop
', X'7B226E616D65223A2263616E63656C6C656420696D706F7274227D', 1798632000000000, 'database', 26);
INSERT INTO outbox_saga (id, service, name, saga_key, status, started_at, status_at, due_at, run, event_type, subject, fingerprint, journal, state) VALUES
(X'B5970B9105A357B0BE1E7F48220E28E2', 'shop', 'shop.kitchen.cook', NULL, 'replied', 1798632000000000, 1798632000000000, NULL, NULL, 'shop.kitchen.cook', 'shop.kitchen.cook', X'3E5D04F1DF0E5A0698D51E4C914A0EB4', X'7B226576656E745F74797065223A2273686F702E6B69746368656E2E636F6F6B6564222C2276657273696F6E223A317D', X'7B226E616D65223A2274616B6561776179222C22636F75727365223A317D'),
(X'59D9D7C3DC8D5C58A6273121E00ED150', 'shop', 'shop.kitchen.cook', NULL, 'failed', 1798632000000000, 1798632000000000, NULL, NULL, 'shop.kitchen.cook', 'shop.kitchen.cook', X'E484553F45B15A46902DC337D7F2A8D8', X'7B226576656E745F74797065223A2273686F702E6B69746368656E2E636F6F6B2E64656164222C2276657273696F6E223A317D', X'7B226964223A2230303030303030302D303030302D303030302D303030302D303030303030303030303032222C226576656E745F74797065223A2273686F702E6B69746368656E2E636F6F6B222C2276657273696F6E223A312C227375626A656374223A2273686F702E6B69746368656E2E636F6F6B222C226B6579223A2274616B6561776179206275726E74222C2273657276696365223A2273686F70222C22636F6E73756D6572223A226B69746368656E222C22726561736F6E223A2272656A6563746564227D'),
(X'345658A7B2795FF9B07AFA3162E5F091', 'shop', 'shop.kitchen.cook', NULL, 'requested', 1798632000000000, 1798632000000000, 1798632000000000, NULL, 'shop.kitchen.cook', 'shop.kitchen.cook', X'AE72EF62CE5250CABACB7C07731872C9', NULL, NULL),
(X'EF6E056899765CE39D3EF70504D83127', 'shop', 'shop.quotes.ask', NULL, 'requested', 1798632000000000, 1798632000000000, 1798632000000000, NULL, 'shop.quotes.ask', 'shop.quotes.ask', X'D75BB15F433358DAB86B05910EC2F01F', NULL, NULL),
(X'340E02E0DD9F51379726C460677D4E52', 'shop', 'shop.quotes.ask', NULL, 'requested', 1798632000000000, 1798632000000000, 1798632000000000, NULL, 'shop.quotes.ask', 'shop.quotes.ask', X'25170B766D575C8391FE789FE4B793EF', NULL, NULL),
(X'732BA48CFF135CB6B8E8D2A6698CBD44', 'shop', 'meal', 'served', 'ended', 1798632000000000, 1798632000000000, NULL, X'01A2F6D7D73971F2B54777EB7F1E4A92', NULL, NULL, NULL, X'7B227374617274223A2263393565393932352D356463632D353763642D393463652D663866363964623134353661222C226669656C6473223A7B7D2C22646561646C696E6573223A5B5D2C227374657073223A7B2273686F702E6B69746368656E2E636F6F6B223A7B227265706C795F74797065223A2273686F702E6B69746368656E2E636F6F6B6564222C226F70656E223A302C226861735F756E636F756E746564223A66616C73657D7D2C226861735F74616B656E5F7265717565737473223A66616C73652C226D65737361676573223A5B7B226D6573736167655F6964223A2230316132663664372D643630632D373265612D626439642D316565373230636231653936222C226576656E745F74797065223A2273686F702E6D65616C732E6F726465726564222C22636F6E73756D6572223A226D65616C73222C226174223A22323032362D31322D33305431323A30303A30305A222C22656666656374223A2273746172746564222C2273656E74223A7B2273686F702E6B69746368656E2E636F6F6B223A317D7D2C7B226D6573736167655F6964223A2230316132663664372D643830652D373537662D613636302D343635666466623065646333222C226576656E745F74797065223A2273686F702E6B69746368656E2E636F6F6B6564222C22636F6E73756D6572223A226D65616C73222C226174223A22323032362D31322D33305431323A30303A30305A222C22656666656374223A2268616E646C6564222C2273656E74223A7B2273686F702E6B69746368656E2E636F6F6B223A317D7D2C7B226D6573736167655F6964223A2230316132663664372D646131662D373432322D396639392D303262633037356336633334222C226576656E745F74797065223A2273686F702E6B69746368656E2E636F6F6B6564222C22636F6E73756D6572223A226D65616C73222C226174223A22323032362D31322D33305431323A30303A30305A222C22656666656374223A22656E646564227D5D2C226F6D6974746564223A307D', X'7B226E616D65223A22736572766564222C22636F7572736573223A327D'),
(X'61139E8DE95E5D6795FE2D1894142FEC', 'shop', 'meal', 'served', 'seen', 1798632000000000, 1798632000000000, NULL, NULL, NULL, NULL, NULL, NULL, NULL),
(X'98C4108B124059249882F9C2D24F5DFA', 'shop', 'meal', 'served', 'closed', 1798632000000000, 1798632000000000, NULL, NULL, 'shop.kitchen.cook', 'shop.kitchen.cook', X'AD4846B69630568E49CF90F97A405DFF', NULL, NULL),
(X'A3D8D7FCE4AC54BEBF548D6C0193C25B', 'shop', 'quote', 'granted', 'open', 1798632000000000, 1798632000000000, NULL, X'01A2F6D7D76476EF92FED300444361EC', NULL, NULL, NULL, X'7B227374617274223A2263386439363030612D376630362D356434632D616162642D373332623431373034376434222C226669656C6473223A7B7D2C22646561646C696E6573223A5B5D2C227374657073223A7B7D2C226861735F74616B656E5F7265717565737473223A747275652C226D65737361676573223A5B7B226D6573736167655F6964223A2230303030303030302D303030302D303030302D303030302D303030303030303030303034222C226576656E745F74797065223A2273686F702E71756F7465732E61736B222C22636F6E73756D6572223A2271756F746573222C226174223A22323032362D31322D33305431323A30303A30305A222C22656666656374223A2273746172746564227D5D2C226F6D6974746564223A307D', X'7B2261736B6572223A7B2261646472657373223A7B2261736B6572223A2273686F70222C2272657175657374223A2230303030303030302D303030302D303030302D303030302D303030303030303030303034227D2C22636F7272656C6174696F6E5F6964223A2230303030303030302D303030302D303030302D303030302D303030303030303030303034222C226661696C757265223A7B226964223A2230303030303030302D303030302D303030302D303030302D303030303030303030303034222C226576656E745F74797065223A2273686F702E71756F7465732E61736B222C2276657273696F6E223A312C227375626A656374223A2273686F702E71756F7465732E61736B222C226B6579223A226772616E746564222C2273657276696365223A2273686F70222C22636F6E73756D6572223A2271756F746573222C22726561736F6E223A22227D2C22616E6E6F756E63656D656E74223A7B226576656E745F74797065223A2273686F702E71756F7465732E61736B2E64656164222C227375626A656374223A2273686F702E71756F7465732E61736B2E64656164222C2266696C746572223A2273686F702E71756F7465732E61736B2E64656164227D2C22726F77223A2230303233333037362D303061332D353630622D623133662D386338333030373333633934227D7D'),
(X'B02F4E2FE52C5A3AADA36CB5DF2BDD80', 'shop', 'quote', 'granted', 'seen', 1798632000000000, 1798632000000000, NULL, NULL, NULL, NULL, NULL, NULL, NULL),
(X'0023307600A3560BB13F8C8300733C94', 'shop', 'quote', 'granted', 'taken', 1798632000000000, 1798632000000000, NULL, X'01A2F6D7D76476EF92FED300444361EC', NULL, NULL, NULL, X'7B2261646472657373223A7B2261736B6572223A2273686F70222C2272657175657374223A2230303030303030302D303030302D303030302D303030302D303030303030303030303034227D2C22636F7272656C6174696F6E5F6964223A2230303030303030302D303030302D303030302D303030302D303030303030303030303034222C226661696C757265223A7B226964223A2230303030303030302D303030302D303030302D303030302D303030303030303030303034222C226576656E745F74797065223A2273686F702E71756F7465732E61736B222C2276657273696F6E223A312C227375626A656374223A2273686F702E71756F7465732E61736B222C226B6579223A226772616E746564222C2273657276696365223A2273686F70222C22636F6E73756D6572223A2271756F746573222C22726561736F6E223A22227D2C22616E6E6F756E63656D656E74223A7B226576656E745F74797065223A2273686F702E71756F7465732E61736B2E64656164222C227375626A656374223A2273686F702E71756F7465732E61736B2E64656164222C2266696C746572223A2273686F702E71756F7465732E61736B2E64656164227D2C22726F77223A2230303233333037362D303061332D353630622D623133662D386338333030373333633934227D', NULL),
(X'3544AC60C8F55A77AEE82B37235155D4', 'shop', 'meal', 'forgotten', 'open', 1798632000000000, 1798632000000000, 1798718400000000, X'01A2F6D7D7CB75B9987617740194F03C', NULL, NULL, NULL, X'7B227374617274223A2238393134373738352D646264382D356364382D626134312D646530343233623332656337222C226669656C6473223A7B7D2C22646561646C696E6573223A5B7B226D6573736167655F6964223A2230316132663664372D643763642D373538362D393833362D373136376539343530346663222C226576656E745F74797065223A2273686F702E6D65616C732E6F766572647565222C226475655F6174223A22323032362D31322D33315431323A30303A30305A227D5D2C227374657073223A7B7D2C226861735F74616B656E5F7265717565737473223A66616C73652C226D65737361676573223A5B7B226D6573736167655F6964223A2230316132663664372D643630642D373666302D396335662D373232366465306161393636222C226576656E745F74797065223A2273686F702E6D65616C732E6F726465726564222C22636F6E73756D6572223A226D65616C73222C226174223A22323032362D31322D33305431323A30303A30305A222C22656666656374223A2273746172746564227D2C7B226D6573736167655F6964223A2230316132663664372D643764302D373433322D626130652D646332303931373135333638222C226576656E745F74797065223A2273686F702E6D65616C732E72656D696E646572222C22636F6E73756D6572223A226D65616C73222C226174223A22323032362D31322D33305431323A30303A30305A222C22656666656374223A2268616E646C6564227D5D2C226F6D6974746564223A307D', X'7B226E616D65223A22666F72676F7474656E222C22636F7572736573223A307D'),
(X'C4E9456BDFE350828397B160C6027927', 'shop', 'meal', 'forgotten', 'seen', 1798632000000000, 1798632000000000, NULL, NULL, NULL, NULL, NULL, NULL, NULL),
(X'C2A5215D1865578C968FA75AEBD0CFB2', 'shop', 'quote', 'refused', 'open', 1798632000000000, 1798632000000000, NULL, X'01A2F6D7D81C7100822A58BC7E5A5DA8', NULL, NULL, NULL, X'7B227374617274223A2234306261373638332D316436302D353135352D623034302D313636653336356539636262222C226669656C6473223A7B7D2C22646561646C696E6573223A5B5D2C227374657073223A7B7D2C226861735F74616B656E5F7265717565737473223A747275652C226D65737361676573223A5B7B226D6573736167655F6964223A2230303030303030302D303030302D303030302D303030302D303030303030303030303035222C226576656E745F74797065223A2273686F702E71756F7465732E61736B222C22636F6E73756D6572223A2271756F746573222C226174223A22323032362D31322D33305431323A30303A30305A222C22656666656374223A2273746172746564227D5D2C226F6D6974746564223A307D', X'7B2261736B6572223A7B2261646472657373223A7B2261736B6572223A2273686F70222C2272657175657374223A2230303030303030302D303030302D303030302D303030302D303030303030303030303035227D2C22636F7272656C6174696F6E5F6964223A2230303030303030302D303030302D303030302D303030302D303030303030303030303035222C226661696C757265223A7B226964223A2230303030303030302D303030302D303030302D303030302D303030303030303030303035222C226576656E745F74797065223A2273686F702E71756F7465732E61736B222C2276657273696F6E223A312C227375626A656374223A2273686F702E71756F7465732E61736B222C226B6579223A2272656675736564222C2273657276696365223A2273686F70222C22636F6E73756D6572223A2271756F746573222C22726561736F6E223A22227D2C22616E6E6F756E63656D656E74223A7B226576656E745F74797065223A2273686F702E71756F7465732E61736B2E64656164222C227375626A656374223A2273686F702E71756F7465732E61736B2E64656164222C2266696C746572223A2273686F702E71756F7465732E61736B2E64656164227D2C22726F77223A2261313436376465362D613330642D356662312D623562342D373361383730653036373737227D7D'),
(X'43174765384B50D7A8729A4AEFE5ED22', 'shop', 'quote', 'refused', 'seen', 1798632000000000, 1798632000000000, NULL, NULL, NULL, NULL, NULL, NULL, NULL),
(X'A1467DE6A30D5FB1B5B473A870E06777', 'shop', 'quote', 'refused', 'taken', 1798632000000000, 1798632000000000, NULL, X'01A2F6D7D81C7100822A58BC7E5A5DA8', NULL, NULL, NULL, X'7B2261646472657373223A7B2261736B6572223A2273686F70222C2272657175657374223A2230303030303030302D303030302D303030302D303030302D303030303030303030303035227D2C22636F7272656C6174696F6E5F6964223A2230303030303030302D303030302D303030302D303030302D303030303030303030303035222C226661696C757265223A7B226964223A2230303030303030302D303030302D303030302D303030302D303030303030303030303035222C226576656E745F74797065223A2273686F702E71756F7465732E61736B222C2276657273696F6E223A312C227375626A656374223A2273686F702E71756F7465732E61736B222C226B6579223A2272656675736564222C2273657276696365223A2273686F70222C22636F6E73756D6572223A2271756F746573222C22726561736F6E223A22227D2C22616E6E6F756E63656D656E74223A7B226576656E745F74797065223A2273686F702E71756F7465732E61736B2E64656164222C227375626A656374223A2273686F702E71756F7465732E61736B2E64656164222C2266696C746572223A2273686F702E71756F7465732E61736B2E64656164227D2C22726F77223A2261313436376465362D613330642D356662312D623562342D373361383730653036373737227D', NULL),
(X'5349F9DCBF185062BB8BC9DA6B1B3195', 'shop', 'meal', 'slow', 'open', 1798632000000000, 1798632000000000, 1798718400000000, X'01A2F6D7D847771AB58856EF6D9BE500', NULL, NULL, NULL, X'7B227374617274223A2265333132346638302D333264612D353131622D623336322D353537626465653835633932222C226669656C6473223A7B7D2C22646561646C696E6573223A5B7B226D6573736167655F6964223A2230316132663664372D643835372D373434302D613632372D303463383430656530356433222C226576656E745F74797065223A2273686F702E6D65616C732E6F766572647565222C226475655F6174223A22323032362D31322D33315431323A30303A30305A227D5D2C227374657073223A7B2273686F702E6B69746368656E2E636F6F6B223A7B227265706C795F74797065223A2273686F702E6B69746368656E2E636F6F6B6564222C226F70656E223A312C226861735F756E636F756E746564223A66616C73657D7D2C226861735F74616B656E5F7265717565737473223A66616C73652C226D65737361676573223A5B7B226D6573736167655F6964223A2230316132663664372D643630652D373535612D626264342D386264656232323963623937222C226576656E745F74797065223A2273686F702E6D65616C732E6F726465726564222C22636F6E73756D6572223A226D65616C73222C226174223A22323032362D31322D33305431323A30303A30305A222C22656666656374223A2273746172746564222C2273656E74223A7B2273686F702E6B69746368656E2E636F6F6B223A317D7D5D2C226F6D6974746564223A307D', X'7B226E616D65223A22736C6F77222C22636F7572736573223A307D'),
(X'8E2EFDB67F55523780481BC17B6074BE', 'shop', 'meal', 'slow', 'seen', 1798632000000000, 1798632000000000, NULL, NULL, NULL, NULL, NULL, NULL, NULL),
(X'A76DE46E89235287B913B8FAED41104C', 'shop', 'meal', 'slow', 'awaited', 1798632000000000, 1798632000000000, 1798632000000000, X'01A2F6D7D847771AB58856EF6D9BE500', 'shop.kitchen.cook', 'shop.kitchen.cook', X'4DC8EAFC2E985779AEB8392BEE5D275E', NULL, NULL),
(X'BFA2E531D1945E15827CFF1E59D1AAEB', 'shop', 'meal', 'slow and burnt', 'open', 1798632000000000, 1798632000000000, 1798718400000000, X'01A2F6D7D8C87605812252500C8C0315', NULL, NULL, NULL, X'7B227374617274223A2265303136313866652D333735612D353737352D613837372D666464666232383034313032222C226669656C6473223A7B7D2C22646561646C696E6573223A5B7B226D6573736167655F6964223A2230316132663664372D643863642D373064652D393739352D393666383864383939653061222C226576656E745F74797065223A2273686F702E6D65616C732E6F766572647565222C226475655F6174223A22323032362D31322D33315431323A30303A30305A227D5D2C227374657073223A7B2273686F702E6B69746368656E2E636F6F6B223A7B227265706C795F74797065223A2273686F702E6B69746368656E2E636F6F6B6564222C226F70656E223A312C226861735F756E636F756E746564223A66616C73657D7D2C226861735F74616B656E5F7265717565737473223A66616C73652C226D65737361676573223A5B7B226D6573736167655F6964223A2230316132663664372D643630662D373134342D383939622D623237346562646130616538222C226576656E745F74797065223A2273686F702E6D65616C732E6F726465726564222C22636F6E73756D6572223A226D65616C73222C226174223A22323032362D31322D33305431323A30303A30305A222C22656666656374223A2273746172746564222C2273656E74223A7B2273686F702E6B69746368656E2E636F6F6B223A317D7D5D2C226F6D6974746564223A307D', X'7B226E616D65223A22736C6F7720616E64206275726E74222C22636F7572736573223A307D'),
(X'16AD8B967C465099B10BF6B9F18C47F7', 'shop', 'meal', 'slow and burnt', 'seen', 1798632000000000, 1798632000000000, NULL, NULL, NULL, NULL, NULL, NULL, NULL),
(X'275191F7FF4756EAB71324A2200CFAE1', 'shop', 'meal', 'slow and burnt', 'awaited', 1798632000000000, 1798632000000000, 1798632000000000, X'01A2F6D7D8C87605812252500C8C0315', 'shop.kitchen.cook', 'shop.kitchen.cook', X'0FFBCFD41F2D57208C1A4A19599A6B4F', NULL, NULL),
(X'D36F2BDD98A556C0A8B7FE36BB3EC584', 'shop', 'meal', 'served', 'closed', 1798632000000000, 1798632000000000, NULL, NULL, 'shop.kitchen.cook', 'shop.kitchen.cook', X'D5E567340CCB50D97F69E617F5635274', NULL, NULL),
(X'16435969A29359189C9FFF1E8809058A', 'shop', 'meal', 'cooked', 'open', 1798632000000000, 1798632000000000, 1798718400000000, X'01A2F6D7EF0E76B98E00449E76F59C55', NULL, NULL, NULL, X'7B227374617274223A2231363434396239392D313265642D353232622D616632662D323132633561616365376134222C226669656C6473223A7B7D2C22646561646C696E6573223A5B7B226D6573736167655F6964223A2230316132663664372D656631342D373232642D613434352D343235393235313565653064222C226576656E745F74797065223A2273686F702E6D65616C732E6F766572647565222C226475655F6174223A22323032362D31322D33315431323A30303A30305A227D5D2C227374657073223A7B2273686F702E6B69746368656E2E636F6F6B223A7B227265706C795F74797065223A2273686F702E6B69746368656E2E636F6F6B6564222C226F70656E223A312C226861735F756E636F756E746564223A66616C73657D7D2C226861735F74616B656E5F7265717565737473223A66616C73652C226D65737361676573223A5B7B226D6573736167655F6964223A2230316132663664372D656530642D373535622D396433382D633961326334396664386130222C226576656E745F74797065223A2273686F702E6D65616C732E6F726465726564222C22636F6E73756D6572223A226D65616C73222C226174223A22323032362D31322D33305431323A30303A30305A222C22656666656374223A2273746172746564222C2273656E74223A7B2273686F702E6B69746368656E2E636F6F6B223A317D7D5D2C226F6D6974746564223A307D', X'7B226E616D65223A22636F6F6B6564222C22636F7572736573223A307D'),
(X'9A6CEA3F0865593686B560FA195140E1', 'shop', 'meal', 'cooked', 'seen', 1798632000000000, 1798632000000000, NULL, NULL, NULL, NULL, NULL, NULL, NULL),
(X'605CA1D5FBDB5F039E091667714EFC1B', 'shop', 'meal', 'cooked', 'awaited', 1798632000000000, 1798632000000000, 1798632000000000, X'01A2F6D7EF0E76B98E00449E76F59C55', 'shop.kitchen.cook', 'shop.kitchen.cook', X'705DB2E2EAD152ECBC9BEA6167A2EEC3', NULL, NULL),
(X'36351C6318215F868D2F41F5AB87064B', 'shop', 'meal', 'burnt', 'open', 1798632000000000, 1798632000000000, 1798718400000000, X'01A2F6D7EF3876549E8241FF2CB5C13F', NULL, NULL, NULL, X'7B227374617274223A2263636665663932372D656132332D356237642D393133632D653533636562316531653235222C226669656C6473223A7B7D2C22646561646C696E6573223A5B7B226D6573736167655F6964223A2230316132663664372D656633662D373035652D616433372D643330613361656435656230222C226576656E745F74797065223A2273686F702E6D65616C732E6F766572647565222C226475655F6174223A22323032362D31322D33315431323A30303A30305A227D5D2C227374657073223A7B2273686F702E6B69746368656E2E636F6F6B223A7B227265706C795F74797065223A2273686F702E6B69746368656E2E636F6F6B6564222C226F70656E223A312C226861735F756E636F756E746564223A66616C73657D7D2C226861735F74616B656E5F7265717565737473223A66616C73652C226D65737361676573223A5B7B226D6573736167655F6964223A2230316132663664372D656531322D373439642D623930622D333564326161636262323932222C226576656E745F74797065223A2273686F702E6D65616C732E6F726465726564222C22636F6E73756D6572223A226D65616C73222C226174223A22323032362D31322D33305431323A30303A30305A222C22656666656374223A2273746172746564222C2273656E74223A7B2273686F702E6B69746368656E2E636F6F6B223A317D7D5D2C226F6D6974746564223A307D', X'7B226E616D65223A226275726E74222C22636F7572736573223A307D'),
(X'97A145C469755C80ACE0B6F05A495066', 'shop', 'meal', 'burnt', 'seen', 1798632000000000, 1798632000000000, NULL, NULL, NULL, NULL, NULL, NULL, NULL),
(X'1D25DDED2B4A51859F24055358264833', 'shop', 'meal', 'burnt', 'awaited', 1798632000000000, 1798632000000000, 1798632000000000, X'01A2F6D7EF3876549E8241FF2CB5C13F', 'shop.kitchen.cook', 'shop.kitchen.cook', X'93F6ABC721A65A7D98486B97DCAA946F', NULL, NULL);
INSERT INTO outbox_stream (singleton, last_seq, pruned_seq) VALUES
(1, 26, 0);
INSERT INTO outbox_stream_message (seq, message_id, subject, headers, payload, stored_at) VALUES
(1, X'01A2F6D7D60C72EABD9D1EE720CB1E96', 'shop.meals.ordered', 'ce-specversion: 1.0
ce-id: 01a2f6d7-d60c-72ea-bd9d-1ee720cb1e96
ce-type: shop.meals.ordered
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: served
ce-source: shop
', X'7B226E616D65223A22736572766564227D', 1798632000000000),
(2, X'01A2F6D7D60D76F09C5F7226DE0AA966', 'shop.meals.ordered', 'ce-specversion: 1.0
ce-id: 01a2f6d7-d60d-76f0-9c5f-7226de0aa966
ce-type: shop.meals.ordered
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: forgotten
ce-source: shop
', X'7B226E616D65223A22666F72676F7474656E227D', 1798632000000000),
(3, X'01A2F6D7D60E755ABBD48BDEB229CB97', 'shop.meals.ordered', 'ce-specversion: 1.0
ce-id: 01a2f6d7-d60e-755a-bbd4-8bdeb229cb97
ce-type: shop.meals.ordered
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: slow
ce-source: shop
', X'7B226E616D65223A22736C6F77227D', 1798632000000000),
(4, X'01A2F6D7D60F7144899BB274EBDA0AE8', 'shop.meals.ordered', 'ce-specversion: 1.0
ce-id: 01a2f6d7-d60f-7144-899b-b274ebda0ae8
ce-type: shop.meals.ordered
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: slow%20and%20burnt
ce-source: shop
', X'7B226E616D65223A22736C6F7720616E64206275726E74227D', 1798632000000000),
(5, X'00000000000000000000000000000001', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 00000000-0000-0000-0000-000000000001
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: takeaway
ce-source: shop
ce-replyto: shop
', X'7B226E616D65223A2274616B6561776179222C22636F75727365223A317D', 1798632000000000),
(6, X'00000000000000000000000000000002', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 00000000-0000-0000-0000-000000000002
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: takeaway%20burnt
ce-source: shop
ce-replyto: shop
', X'7B226E616D65223A2274616B6561776179206275726E74222C22636F75727365223A317D', 1798632000000000),
(7, X'00000000000000000000000000000003', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 00000000-0000-0000-0000-000000000003
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: slow%20takeaway
ce-source: shop
ce-replyto: shop
', X'7B226E616D65223A22736C6F772074616B6561776179222C22636F75727365223A317D', 1798632000000000),
(8, X'00000000000000000000000000000004', 'shop.quotes.ask', 'ce-specversion: 1.0
ce-id: 00000000-0000-0000-0000-000000000004
ce-type: shop.quotes.ask
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: granted
ce-source: shop
ce-replyto: shop
', X'7B226E616D65223A226772616E746564227D', 1798632000000000),
(9, X'00000000000000000000000000000005', 'shop.quotes.ask', 'ce-specversion: 1.0
ce-id: 00000000-0000-0000-0000-000000000005
ce-type: shop.quotes.ask
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: refused
ce-source: shop
ce-replyto: shop
', X'7B226E616D65223A2272656675736564227D', 1798632000000000),
(10, X'01A2F6D7D73B74CE943972BA01FF230F', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d7-d73b-74ce-9439-72ba01ff230f
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: served
ce-source: shop
ce-correlationid: 01a2f6d7-d60c-72ea-bd9d-1ee720cb1e96
ce-causationid: 01a2f6d7-d60c-72ea-bd9d-1ee720cb1e96
ce-replyto: shop%20meal%20served
', X'7B226E616D65223A22736572766564222C22636F75727365223A317D', 1798632000000000),
(11, X'01A2F6D7D735707E8FC98CFA1CA54BD1', 'shop.kitchen.cooked', 'ce-specversion: 1.0
ce-id: 01a2f6d7-d735-707e-8fc9-8cfa1ca54bd1
ce-type: shop.kitchen.cooked
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: takeaway
ce-source: shop
ce-correlationid: 00000000-0000-0000-0000-000000000001
ce-causationid: 00000000-0000-0000-0000-000000000001
ce-inreplyto: shop/00000000-0000-0000-0000-000000000001
', X'7B226E616D65223A2274616B6561776179222C22636F75727365223A317D', 1798632000000000),
(12, X'01A2F6D7D7D07432BA0EDC2091715368', 'shop.meals.reminder', 'ce-specversion: 1.0
ce-id: 01a2f6d7-d7d0-7432-ba0e-dc2091715368
ce-type: shop.meals.reminder
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: forgotten
ce-source: shop
ce-correlationid: 01a2f6d7-d60d-76f0-9c5f-7226de0aa966
ce-causationid: 01a2f6d7-d60d-76f0-9c5f-7226de0aa966
ce-sagadeadline: shop%20meal%20forgotten
', X'7B226E616D65223A22666F72676F7474656E227D', 1798632000000000),
(13, X'01A2F6D7D78976EA8AA89B19BB6958DC', 'shop.kitchen.cook.dead', 'ce-specversion: 1.0
ce-id: 01a2f6d7-d789-76ea-8aa8-9b19bb6958dc
ce-type: shop.kitchen.cook.dead
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: takeaway%20burnt
ce-source: shop
ce-correlationid: 00000000-0000-0000-0000-000000000002
ce-causationid: 00000000-0000-0000-0000-000000000002
ce-inreplyto: shop/00000000-0000-0000-0000-000000000002
', X'7B226964223A2230303030303030302D303030302D303030302D303030302D303030303030303030303032222C226576656E745F74797065223A2273686F702E6B69746368656E2E636F6F6B222C2276657273696F6E223A312C227375626A656374223A2273686F702E6B69746368656E2E636F6F6B222C226B6579223A2274616B6561776179206275726E74222C2273657276696365223A2273686F70222C22636F6E73756D6572223A226B69746368656E222C22726561736F6E223A2272656A6563746564227D', 1798632000000000),
(14, X'01A2F6D7D80E757FA660465FDFB0EDC3', 'shop.kitchen.cooked', 'ce-specversion: 1.0
ce-id: 01a2f6d7-d80e-757f-a660-465fdfb0edc3
ce-type: shop.kitchen.cooked
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: served
ce-source: shop
ce-correlationid: 01a2f6d7-d60c-72ea-bd9d-1ee720cb1e96
ce-causationid: 01a2f6d7-d73b-74ce-9439-72ba01ff230f
ce-inreplyto: shop%20meal%20served/01a2f6d7-d73b-74ce-9439-72ba01ff230f
ce-hopcount: 2
', X'7B226E616D65223A22736572766564222C22636F75727365223A317D', 1798632000000000),
(15, X'01A2F6D7D84877DA86F83EEE99D687FA', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d7-d848-77da-86f8-3eee99d687fa
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: slow
ce-source: shop
ce-correlationid: 01a2f6d7-d60e-755a-bbd4-8bdeb229cb97
ce-causationid: 01a2f6d7-d60e-755a-bbd4-8bdeb229cb97
ce-replyto: shop%20meal%20slow
', X'7B226E616D65223A22736C6F77222C22636F75727365223A317D', 1798632000000000),
(16, X'01A2F6D7D8C975BE988E8EC329242080', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d7-d8c9-75be-988e-8ec329242080
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: slow%20and%20burnt
ce-source: shop
ce-correlationid: 01a2f6d7-d60f-7144-899b-b274ebda0ae8
ce-causationid: 01a2f6d7-d60f-7144-899b-b274ebda0ae8
ce-replyto: shop%20meal%20slow%20and%20burnt
', X'7B226E616D65223A22736C6F7720616E64206275726E74222C22636F75727365223A317D', 1798632000000000),
(17, X'01A2F6D7D970748D97186AD0AB67AE17', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d7-d970-748d-9718-6ad0ab67ae17
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: served
ce-source: shop
ce-correlationid: 01a2f6d7-d60c-72ea-bd9d-1ee720cb1e96
ce-causationid: 01a2f6d7-d80e-757f-a660-465fdfb0edc3
ce-replyto: shop%20meal%20served
ce-hopcount: 3
', X'7B226E616D65223A22736572766564222C22636F75727365223A327D', 1798632000000000),
(18, X'01A2F6D7DA1F74229F9902BC075C6C34', 'shop.kitchen.cooked', 'ce-specversion: 1.0
ce-id: 01a2f6d7-da1f-7422-9f99-02bc075c6c34
ce-type: shop.kitchen.cooked
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: served
ce-source: shop
ce-correlationid: 01a2f6d7-d60c-72ea-bd9d-1ee720cb1e96
ce-causationid: 01a2f6d7-d970-748d-9718-6ad0ab67ae17
ce-inreplyto: shop%20meal%20served/01a2f6d7-d970-748d-9718-6ad0ab67ae17
ce-hopcount: 4
', X'7B226E616D65223A22736572766564222C22636F75727365223A327D', 1798632000000000),
(19, X'01A2F6D7EE0D755B9D38C9A2C49FD8A0', 'shop.meals.ordered', 'ce-specversion: 1.0
ce-id: 01a2f6d7-ee0d-755b-9d38-c9a2c49fd8a0
ce-type: shop.meals.ordered
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: cooked
ce-source: shop
', X'7B226E616D65223A22636F6F6B6564227D', 1798632000000000),
(20, X'01A2F6D7EE12749DB90B35D2AACBB292', 'shop.meals.ordered', 'ce-specversion: 1.0
ce-id: 01a2f6d7-ee12-749d-b90b-35d2aacbb292
ce-type: shop.meals.ordered
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: burnt
ce-source: shop
', X'7B226E616D65223A226275726E74227D', 1798632000000000),
(21, X'01A2F6D7EF0F74648F76A707FD82D378', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d7-ef0f-7464-8f76-a707fd82d378
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: cooked
ce-source: shop
ce-correlationid: 01a2f6d7-ee0d-755b-9d38-c9a2c49fd8a0
ce-causationid: 01a2f6d7-ee0d-755b-9d38-c9a2c49fd8a0
ce-replyto: shop%20meal%20cooked
', X'7B226E616D65223A22636F6F6B6564222C22636F75727365223A317D', 1798632000000000),
(22, X'01A2F6D7EF3876549E824200AFBDD5C9', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d7-ef38-7654-9e82-4200afbdd5c9
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: burnt
ce-source: shop
ce-correlationid: 01a2f6d7-ee12-749d-b90b-35d2aacbb292
ce-causationid: 01a2f6d7-ee12-749d-b90b-35d2aacbb292
ce-replyto: shop%20meal%20burnt
', X'7B226E616D65223A226275726E74222C22636F75727365223A317D', 1798632000000000),
(23, X'01A2F6D8071770D9A0769768854B5EC3', 'shop.kitchen.cooked', 'ce-specversion: 1.0
ce-id: 01a2f6d8-0717-70d9-a076-9768854b5ec3
ce-type: shop.kitchen.cooked
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: cooked
ce-source: shop
ce-correlationid: 01a2f6d7-ee0d-755b-9d38-c9a2c49fd8a0
ce-causationid: 01a2f6d7-ef0f-7464-8f76-a707fd82d378
ce-inreplyto: shop%20meal%20cooked/01a2f6d7-ef0f-7464-8f76-a707fd82d378
ce-hopcount: 2
', X'7B226E616D65223A22636F6F6B6564222C22636F75727365223A317D', 1798632000000000),
(24, X'01A2F6D8073F75A594576732A62EAA54', 'shop.kitchen.cook.dead', 'ce-specversion: 1.0
ce-id: 01a2f6d8-073f-75a5-9457-6732a62eaa54
ce-type: shop.kitchen.cook.dead
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: burnt
ce-source: shop
ce-correlationid: 01a2f6d7-ee12-749d-b90b-35d2aacbb292
ce-causationid: 01a2f6d7-ef38-7654-9e82-4200afbdd5c9
ce-inreplyto: shop%20meal%20burnt/01a2f6d7-ef38-7654-9e82-4200afbdd5c9
ce-hopcount: 2
', X'7B226964223A2230316132663664372D656633382D373635342D396538322D343230306166626464356339222C226576656E745F74797065223A2273686F702E6B69746368656E2E636F6F6B222C2276657273696F6E223A312C227375626A656374223A2273686F702E6B69746368656E2E636F6F6B222C226B6579223A226275726E74222C2273657276696365223A2273686F70222C22636F6E73756D6572223A226B69746368656E222C22726561736F6E223A2272656A6563746564227D', 1798632000000000),
(25, X'01A2F6D81E727075B04B1544D9943E20', 'shop.jobs.import', 'ce-specversion: 1.0
ce-id: 01a2f6d8-1e72-7075-b04b-1544d9943e20
ce-type: shop.jobs.import
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-source: shop
', X'7B226E616D65223A22696D706F7274227D', 1798632000000000),
(26, X'01A2F6D8366676E5922664FBCD686DC8', 'shop.jobs.import', 'ce-specversion: 1.0
ce-id: 01a2f6d8-3666-76e5-9226-64fbcd686dc8
ce-type: shop.jobs.import
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-source: shop
', X'7B226E616D65223A2263616E63656C6C656420696D706F7274227D', 1798632000000000);
INSERT INTO effects (effect) VALUES
('forgotten: reminded'),
('served: 2 courses'),
('import: chunk 1');
