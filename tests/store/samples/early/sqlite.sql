-- The scripts and the rows of commit ccbfc3f5, after the script v1. Never change this file.
ALTER TABLE "outbox_queue_claim" ADD COLUMN job_hash INTEGER;

ALTER TABLE "outbox_queue_claim" ADD COLUMN running_until INTEGER;

CREATE INDEX "outbox_queue_claim_running" ON "outbox_queue_claim" (running_until) WHERE running_until IS NOT NULL;

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_queue_claim', 2, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_queue_claim' AND version = 2);
CREATE TABLE IF NOT EXISTS "outbox_saga" (
    id BLOB NOT NULL PRIMARY KEY,
    service TEXT NOT NULL,
    name TEXT NOT NULL,
    saga_key TEXT,
    status TEXT NOT NULL,
    started_at INTEGER NOT NULL,
    status_at INTEGER NOT NULL,
    journal BLOB,
    state BLOB
) STRICT;

SELECT t.id, t.service, t.name, t.saga_key, t.status, t.started_at, t.status_at, t.journal, t.state FROM "outbox_saga" AS t WHERE 1 = 0;

CREATE INDEX IF NOT EXISTS "outbox_saga_status" ON "outbox_saga" (service, status, status_at, name);

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_saga', 1, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_saga' AND version = 1);
INSERT INTO outbox_attempt (message_id, consumer, attempts, open_starts, isolated_starts, uncounted, waits, transaction_ended, first_error, last_error, last_start, last_end, exclusive_until, waiting_since, first_failed_at, last_failed_at, changed_at, event_id, event_type, ordering_key, next_attempt_at, receipt, request) VALUES
(X'2DA71E2E7FAE5E34B378F1F159E6EEA9', 'shop.kitchen', 1, 0, 0, 0, NULL, NULL, 'the handler failed: the oven is cold', 'the handler failed: the oven is cold', X'01A2F6D174837673B2856DE82190E0EA', X'01A2F6D174837673B2856DE82190E0EA', NULL, NULL, 1798632000000000, 1798632000000000, 1798632000000000, X'00000000000000000000000000000003', 'shop.kitchen.cook', 'slow takeaway', 1798635600000000, 'queue shop.kitchen 1798632000000003', NULL),
(X'6CA4308B64755D8797D8FF3C0CEA2451', 'shop.meals', 0, 0, 0, 0, 1, NULL, 'the handler failed: the message waits for the start of its saga `meal`: the start is late, is a dead letter, or has another key. Or the saga has ended, and was pruned', 'the handler failed: the message waits for the start of its saga `meal`: the start is late, is a dead letter, or has another key. Or the saga has ended, and was pruned', NULL, X'01A2F6D1757470EC8A863D2F034A1FF8', NULL, 1798632000000000, 1798632000000000, 1798632000000000, 1798632000000000, X'01A2F6D175097561881EBB995FCE4C51', 'shop.kitchen.cook.dead', 'takeaway burnt', 1798632000020000, 'queue shop.meals 1798632000000007', NULL),
(X'7EF0AB2E8C495B0BAA42184A41016BD4', 'shop.kitchen', 1, 0, 0, 0, NULL, NULL, 'the handler failed: the oven is cold', 'the handler failed: the oven is cold', X'01A2F6D174FE750D96D493928EDEFF19', X'01A2F6D174FE750D96D493928EDEFF19', NULL, NULL, 1798632000000000, 1798632000000000, 1798632000000000, X'01A2F6D1749773E889F6ECC303810AF9', 'shop.kitchen.cook', 'slow and burnt', 1798635600000000, 'queue shop.kitchen 1798632000000004', NULL),
(X'BC5F160663C25F4B9E5879197FB4892C', 'shop.kitchen', 1, 0, 0, 0, NULL, NULL, 'the handler failed: the oven is cold', 'the handler failed: the oven is cold', X'01A2F6D1752377AC816D22A3C4B9B15F', X'01A2F6D1752377AC816D22A3C4B9B15F', NULL, NULL, 1798632000000000, 1798632000000000, 1798632000000000, X'01A2F6D174D1725F81A67C6126B5170E', 'shop.kitchen.cook', 'slow', 1798635600000000, 'queue shop.kitchen 1798632000000006', NULL),
(X'EAB112A49B9E593C8186D1A40254C9AC', 'shop.meals', 0, 0, 0, 0, 1, NULL, 'the handler failed: the message waits for the start of its saga `meal`: the start is late, is a dead letter, or has another key. Or the saga has ended, and was pruned', 'the handler failed: the message waits for the start of its saga `meal`: the start is late, is a dead letter, or has another key. Or the saga has ended, and was pruned', NULL, X'01A2F6D1754774DBB7FD778A8F07B0D6', NULL, 1798632000000000, 1798632000000000, 1798632000000000, 1798632000000000, X'01A2F6D174E97016AE59DE985258CF92', 'shop.kitchen.cooked', 'takeaway', 1798632000020000, 'queue shop.meals 1798632000000006', NULL);
INSERT INTO outbox_dead_letter (number, service, consumer, fingerprint, state, message_id, subject, headers, payload, stored_at, origin_stream, origin_seq, reason, error, first_error, attempts, deliveries, first_failed_at, dead_at, chain, blocking_seq, replays, replay_at, replay_deliveries, paced_by, entry, discarded_at, has_copy, copy_outdated_at) VALUES
(1, 'shop', 'shop.kitchen', X'06D7F7F6C5265E85F177ECF6D64350EE', 'dead', X'00000000000000000000000000000002', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 00000000-0000-0000-0000-000000000002
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: takeaway%20burnt
ce-source: shop
ce-replyto: shop
outbox-announcement: 01a2f6d1-7509-7561-881e-bb995fce4c51
', X'7B226E616D65223A2274616B6561776179206275726E74222C22636F75727365223A317D', 1798632000000000, 'database', 6, 'rejected', 'the handler rejected the message: it is burnt', NULL, 1, 1, 1798632000000000, 1799437251849768, -6097427633766284323, NULL, 0, NULL, 0, NULL, NULL, NULL, 0, NULL),
(2, 'shop', 'shop.kitchen', X'F546EC1153B055FFB6FEE77165CE5116', 'dead', X'01A2F6D18C86745CACEE15721528FCC4', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d1-8c86-745c-acee-15721528fcc4
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: burnt
ce-source: shop
ce-correlationid: 01a2f6d1-8bdf-7684-ad97-c5fa66874d0c
ce-causationid: 01a2f6d1-8bdf-7684-ad97-c5fa66874d0c
outbox-announcement: 01a2f6d1-a48d-7175-81fb-22067fbabde5
', X'7B226E616D65223A226275726E74222C22636F75727365223A317D', 1798632000000000, 'database', 21, 'rejected', 'the handler rejected the message: it is burnt', NULL, 1, 1, 1798632000000000, 1799437264013388, -3421109754342344492, NULL, 0, NULL, 0, NULL, NULL, NULL, 0, NULL);
INSERT INTO outbox_event (seq, message_id, event_type, event_version, subject, ordering_key, headers, payload, occurred_at, service, attempts, first_error) VALUES
(25, X'01A2F6D1BBC77556B7F2A09A01428E6D', 'shop.meals.ordered', 1, 'shop.meals.ordered', 'unpublished', 'ce-source: shop
', X'7B226E616D65223A22756E7075626C6973686564227D', 1798632000000000, 'shop', NULL, NULL);
INSERT INTO outbox_held (id, target, seq, reason, blocks_key, due_at, attempts, first_error, last_error, held_at, changed_at, timer_name, copies, entry, message_id, event_type, event_version, subject, ordering_key, headers, payload, occurred_at, service) VALUES
(1, 'default', NULL, 'scheduled', 0, 1798718400000000, 0, NULL, NULL, 1798632000000000, 1798632000000000, NULL, 1, NULL, X'01A2F6D1749773E889F6ECC477890BDB', 'shop.meals.overdue', 1, 'shop.meals.overdue', 'slow and burnt', 'ce-source: shop
ce-correlationid: 01a2f6d1-7423-71d5-b1a2-799bbc6e442d
ce-causationid: 01a2f6d1-7423-71d5-b1a2-799bbc6e442d
ce-sagadeadline: shop%20meal%20slow%20and%20burnt
', X'7B226E616D65223A22736C6F7720616E64206275726E74227D', 1798632000000000, 'shop'),
(3, 'default', NULL, 'scheduled', 0, 1798718400000000, 0, NULL, NULL, 1798632000000000, 1798632000000000, NULL, 1, NULL, X'01A2F6D174C37093AD77DF71518D5388', 'shop.meals.overdue', 1, 'shop.meals.overdue', 'forgotten', 'ce-source: shop
ce-correlationid: 01a2f6d1-7422-775d-a3a1-e0bfb3ee6685
ce-causationid: 01a2f6d1-7422-775d-a3a1-e0bfb3ee6685
ce-sagadeadline: shop%20meal%20forgotten
', X'7B226E616D65223A22666F72676F7474656E227D', 1798632000000000, 'shop'),
(4, 'default', NULL, 'scheduled', 0, 1798718400000000, 0, NULL, NULL, 1798632000000000, 1798632000000000, NULL, 1, NULL, X'01A2F6D174D27663AF2AAA59C5CB2C1C', 'shop.meals.overdue', 1, 'shop.meals.overdue', 'slow', 'ce-source: shop
ce-correlationid: 01a2f6d1-7423-71d5-b1a2-799a8cc4692b
ce-causationid: 01a2f6d1-7423-71d5-b1a2-799a8cc4692b
ce-sagadeadline: shop%20meal%20slow
', X'7B226E616D65223A22736C6F77227D', 1798632000000000, 'shop'),
(5, 'default', NULL, 'scheduled', 0, 1798718400000000, 0, NULL, NULL, 1798632000000000, 1798632000000000, NULL, 1, NULL, X'01A2F6D18C87700CBFB613314A5ACA1B', 'shop.meals.overdue', 1, 'shop.meals.overdue', 'burnt', 'ce-source: shop
ce-correlationid: 01a2f6d1-8bdf-7684-ad97-c5fa66874d0c
ce-causationid: 01a2f6d1-8bdf-7684-ad97-c5fa66874d0c
ce-sagadeadline: shop%20meal%20burnt
', X'7B226E616D65223A226275726E74227D', 1798632000000000, 'shop'),
(6, 'default', NULL, 'scheduled', 0, 1798718400000000, 0, NULL, NULL, 1798632000000000, 1798632000000000, NULL, 1, NULL, X'01A2F6D18CBE742EB2D6886B312D8B3C', 'shop.meals.overdue', 1, 'shop.meals.overdue', 'cooked', 'ce-source: shop
ce-correlationid: 01a2f6d1-8bdd-76e4-8fc8-d7320f02c819
ce-causationid: 01a2f6d1-8bdd-76e4-8fc8-d7320f02c819
ce-sagadeadline: shop%20meal%20cooked
', X'7B226E616D65223A22636F6F6B6564227D', 1798632000000000, 'shop');
INSERT INTO outbox_inbox (message_id, consumer, processed_at, fingerprint, unfinished, discarded) VALUES
(X'00000000000000000000000000000001', 'shop.kitchen', 1798632000000000, X'9E83A0E4642759C93295E58CF3345B02', 0, 0),
(X'00000000000000000000000000000004', 'shop.quotes', 1798632000000000, X'096D22DF61E558D966F8B280B1415B04', 0, 0),
(X'00000000000000000000000000000005', 'shop.quotes', 1798632000000000, X'E794E3922944530B583D37167E0D5FA9', 0, 0),
(X'01A2F6D1742175369E36955D7CEC7CCC', 'shop.meals', 1798632000000000, X'9FEF3BC8BC1A561F4B2D3DEC9CD45130', 0, 0),
(X'01A2F6D17422775DA3A1E0BFB3EE6685', 'shop.meals', 1798632000000000, X'7A669DAF84E55AE35A2F4E2569DF585A', 0, 0),
(X'01A2F6D1742371D5B1A2799A8CC4692B', 'shop.meals', 1798632000000000, X'9457EB1EA5B258712C55C67BBA3D5B75', 0, 0),
(X'01A2F6D1742371D5B1A2799BBC6E442D', 'shop.meals', 1798632000000000, X'89CC559F90215A09C59ABD2E911E5DD6', 0, 0),
(X'01A2F6D174B3754EAC859E93127921E6', 'shop.kitchen', 1798632000000000, X'B233F80B965D527BA49F351BF4EE5420', 0, 0),
(X'01A2F6D174C4758DB294F59666F965DA', 'shop.meals', 1798632000000000, X'D0A687AEF08A51C5DBD5B9347EB05AE4', 0, 0),
(X'01A2F6D1754B70EC9F439DE42F9E5EE4', 'shop.meals', 1798632000000000, X'C68F4BDA0B3F52C549CF90F97A405DFF', 0, 0),
(X'01A2F6D1758B702A9B2ADC43A64F5570', 'shop.kitchen', 1798632000000000, X'FC5358E0E7D5528F1180DAA849095DE3', 0, 0),
(X'01A2F6D175C0753B9010A699060F215A', 'shop.meals', 1798632000000000, X'EC0A186214065ED97F69E617F5635274', 0, 0),
(X'01A2F6D18BDD76E48FC8D7320F02C819', 'shop.meals', 1798632000000000, X'54443474430C58EBF6B8DD2FA4575644', 0, 0),
(X'01A2F6D18BDF7684AD97C5FA66874D0C', 'shop.meals', 1798632000000000, X'B0D7921E5CF45DEAF1A5E2BFCFD652FD', 0, 0),
(X'01A2F6D18CBE742EB2D6886AD1358BB1', 'shop.kitchen', 1798632000000000, X'65A1B0EA1C015E5FA1F3FAB02ED2540A', 0, 0);
INSERT INTO outbox_lease (name, owner, leased_until, lease_ms, holder, taken_at, per_minute, first_seq, times_caught_up) VALUES
('default', NULL, 1798632000000000, 10000, 'vm, process 9673', 1798632000000000, 2, 25, 0);
INSERT INTO outbox_process (id, service, description, status, pool_id, max_connections, started_at, heartbeat_at, stopped_at, last_error) VALUES
(X'01A2F6D1681175DEAAF0B6B49DC516E0', 'shop', '{"host":"vm, process 9673","version":null,"environment":null,"outbox_version":"0.1.0","targets":[{"name":"default","broker":{"kind":"the database","addresses":[],"namespace":null,"settings":{},"is_source":false},"relay":true,"dead_blocks_key":false}],"consumers":[{"name":"meals","subjects":["shop.kitchen.cook.dead","shop.kitchen.cooked","shop.meals.ordered","shop.meals.overdue","shop.meals.reminder"],"handlers":[{"name":"writer::service::course_failed","event_type":"shop.kitchen.cook.dead","subject":null,"max_attempts":20,"timeout":60.0},{"name":"writer::service::join","event_type":"shop.kitchen.cooked","subject":null,"max_attempts":20,"timeout":60.0},{"name":"writer::service::start","event_type":"shop.meals.ordered","subject":null,"max_attempts":20,"timeout":60.0},{"name":"writer::service::overdue","event_type":"shop.meals.overdue","subject":null,"max_attempts":20,"timeout":60.0},{"name":"writer::service::remind","event_type":"shop.meals.reminder","subject":null,"max_attempts":20,"timeout":60.0}],"ordered":false,"without_inbox":false,"concurrency":8,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"ack_wait":30.0},{"name":"kitchen","subjects":["shop.kitchen.cook"],"handlers":[{"name":"writer::service::cook","event_type":"shop.kitchen.cook","subject":null,"max_attempts":20,"timeout":60.0}],"ordered":false,"without_inbox":false,"concurrency":16,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"ack_wait":30.0},{"name":"quotes","subjects":["shop.quotes.ask","shop.quotes.priced"],"handlers":[{"name":"writer::service::ask","event_type":"shop.quotes.ask","subject":null,"max_attempts":20,"timeout":60.0},{"name":"writer::service::answer","event_type":"shop.quotes.priced","subject":null,"max_attempts":20,"timeout":60.0}],"ordered":false,"without_inbox":false,"concurrency":8,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"ack_wait":30.0},{"name":"outbox-replies","subjects":["shop.kitchen.cook.dead","shop.kitchen.cooked","shop.quotes.ask.dead","shop.quotes.quoted"],"handlers":[{"name":"outbox::store_failure","event_type":"shop.kitchen.cook.dead","subject":null,"max_attempts":20,"timeout":60.0},{"name":"outbox::store_reply","event_type":"shop.kitchen.cooked","subject":null,"max_attempts":20,"timeout":60.0},{"name":"outbox::store_failure","event_type":"shop.quotes.ask.dead","subject":null,"max_attempts":20,"timeout":60.0},{"name":"outbox::store_reply","event_type":"shop.quotes.quoted","subject":null,"max_attempts":20,"timeout":60.0}],"ordered":false,"without_inbox":true,"concurrency":16,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"ack_wait":30.0}],"instance_consumers":[],"schedules":{}}', '{"problems":[],"idle":[],"last_received":[],"running":[],"samples":[],"subjects":[]}', X'27E30DAD47824D749D76BB697BA476F6', 15, 1799437248571000, 1799437251611000, 1799437251611000, NULL),
(X'01A2F6D1742E71059EAB7A4EF610B568', 'shop', '{"host":"vm, process 9673","version":null,"environment":null,"outbox_version":"0.1.0","targets":[{"name":"default","broker":{"kind":"the database","addresses":[],"namespace":null,"settings":{},"is_source":false},"relay":true,"dead_blocks_key":false}],"consumers":[{"name":"meals","subjects":["shop.kitchen.cook.dead","shop.kitchen.cooked","shop.meals.ordered","shop.meals.overdue","shop.meals.reminder"],"handlers":[{"name":"writer::service::course_failed","event_type":"shop.kitchen.cook.dead","subject":null,"max_attempts":20,"timeout":60.0},{"name":"writer::service::join","event_type":"shop.kitchen.cooked","subject":null,"max_attempts":20,"timeout":60.0},{"name":"writer::service::start","event_type":"shop.meals.ordered","subject":null,"max_attempts":20,"timeout":60.0},{"name":"writer::service::overdue","event_type":"shop.meals.overdue","subject":null,"max_attempts":20,"timeout":60.0},{"name":"writer::service::remind","event_type":"shop.meals.reminder","subject":null,"max_attempts":20,"timeout":60.0}],"ordered":false,"without_inbox":false,"concurrency":8,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"ack_wait":30.0},{"name":"kitchen","subjects":["shop.kitchen.cook"],"handlers":[{"name":"writer::service::cook","event_type":"shop.kitchen.cook","subject":null,"max_attempts":20,"timeout":60.0}],"ordered":false,"without_inbox":false,"concurrency":16,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"ack_wait":30.0},{"name":"quotes","subjects":["shop.quotes.ask","shop.quotes.priced"],"handlers":[{"name":"writer::service::ask","event_type":"shop.quotes.ask","subject":null,"max_attempts":20,"timeout":60.0},{"name":"writer::service::answer","event_type":"shop.quotes.priced","subject":null,"max_attempts":20,"timeout":60.0}],"ordered":false,"without_inbox":false,"concurrency":8,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"ack_wait":30.0},{"name":"outbox-replies","subjects":["shop.kitchen.cook.dead","shop.kitchen.cooked","shop.quotes.ask.dead","shop.quotes.quoted"],"handlers":[{"name":"outbox::store_failure","event_type":"shop.kitchen.cook.dead","subject":null,"max_attempts":20,"timeout":60.0},{"name":"outbox::store_reply","event_type":"shop.kitchen.cooked","subject":null,"max_attempts":20,"timeout":60.0},{"name":"outbox::store_failure","event_type":"shop.quotes.ask.dead","subject":null,"max_attempts":20,"timeout":60.0},{"name":"outbox::store_reply","event_type":"shop.quotes.quoted","subject":null,"max_attempts":20,"timeout":60.0}],"ordered":false,"without_inbox":true,"concurrency":16,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"ack_wait":30.0}],"instance_consumers":[],"schedules":{}}', '{"problems":[{"code":"retrying","severity":"notice","summary":"consumer `kitchen` retries 3 messages","error":"the handler failed: the oven is cold","component":{"consumer":"kitchen"},"about":null,"count":3,"dead_letter":null,"since":"2027-01-08T19:40:51.822046311Z"}],"idle":[],"last_received":[{"consumer":"meals","at":"2027-01-08T19:40:52.071262203Z"},{"consumer":"kitchen","at":"2027-01-08T19:40:52.018472798Z"},{"consumer":"quotes","at":"2027-01-08T19:40:51.714260964Z"},{"consumer":"outbox-replies","at":"2027-01-08T19:40:52.071731553Z"}],"running":[],"samples":[{"consumer":null,"minute":29990620,"pending":9,"failed":0,"dead":0},{"consumer":"kitchen","minute":29990620,"pending":0,"failed":4,"dead":1},{"consumer":"meals","minute":29990620,"pending":0,"failed":2,"dead":0}],"subjects":["shop.kitchen.cook","shop.kitchen.cook.dead","shop.kitchen.cooked","shop.meals.ordered","shop.meals.reminder","shop.quotes.ask"]}', X'27E30DAD47824D749D76BB697BA476F6', 15, 1799437251661000, 1799437257686000, 1799437257686000, 'consumer `kitchen` retries 3 messages: the handler failed: the oven is cold'),
(X'01A2F6D18BE672C594F79F3572379876', 'shop', '{"host":"vm, process 9673","version":null,"environment":null,"outbox_version":"0.1.0","targets":[{"name":"default","broker":{"kind":"the database","addresses":[],"namespace":null,"settings":{},"is_source":false},"relay":true,"dead_blocks_key":false}],"consumers":[{"name":"meals","subjects":["shop.kitchen.cook.dead","shop.kitchen.cooked","shop.meals.ordered","shop.meals.overdue","shop.meals.reminder"],"handlers":[{"name":"writer::service::course_failed","event_type":"shop.kitchen.cook.dead","subject":null,"max_attempts":20,"timeout":60.0},{"name":"writer::service::join","event_type":"shop.kitchen.cooked","subject":null,"max_attempts":20,"timeout":60.0},{"name":"writer::service::start","event_type":"shop.meals.ordered","subject":null,"max_attempts":20,"timeout":60.0},{"name":"writer::service::overdue","event_type":"shop.meals.overdue","subject":null,"max_attempts":20,"timeout":60.0},{"name":"writer::service::remind","event_type":"shop.meals.reminder","subject":null,"max_attempts":20,"timeout":60.0}],"ordered":false,"without_inbox":false,"concurrency":10,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"ack_wait":30.0}],"instance_consumers":[],"schedules":{}}', '{"problems":[],"idle":[],"last_received":[],"running":[],"samples":[],"subjects":[]}', X'27E30DAD47824D749D76BB697BA476F6', 15, 1799437257761000, 1799437263811000, 1799437263811000, NULL),
(X'01A2F6D1A3D77454B7B0F1D5C9C1FF81', 'shop', '{"host":"vm, process 9673","version":null,"environment":null,"outbox_version":"0.1.0","targets":[{"name":"default","broker":{"kind":"the database","addresses":[],"namespace":null,"settings":{},"is_source":false},"relay":true,"dead_blocks_key":false}],"consumers":[{"name":"kitchen","subjects":["shop.kitchen.cook"],"handlers":[{"name":"writer::service::cook","event_type":"shop.kitchen.cook","subject":null,"max_attempts":20,"timeout":60.0}],"ordered":false,"without_inbox":false,"concurrency":16,"latest_per_key":false,"concurrency_per_key":null,"concurrency_per_tenant":null,"global_concurrency":null,"ack_wait":30.0}],"instance_consumers":[],"schedules":{}}', '{"problems":[],"idle":[],"last_received":[],"running":[],"samples":[],"subjects":[]}', X'27E30DAD47824D749D76BB697BA476F6', 15, 1799437263896000, 1799437269954000, 1799437269954000, NULL);
INSERT INTO outbox_queue (name, service, consumer, subjects, copied_seqs, state, last_seq, delivered_seq, low_seq, low_due_at) VALUES
('shop.meals', 'shop', 'meals', 'shop.kitchen.cook.dead
shop.kitchen.cooked
shop.meals.ordered
shop.meals.overdue
shop.meals.reminder', NULL, 'live', 1798632000000013, 1798632000000011, 1798632000000006, 1798631985000000),
('shop.quotes', 'shop', 'quotes', 'shop.quotes.ask
shop.quotes.priced', NULL, 'live', 1798632000000002, 1798632000000002, 1798632000000001, 0),
('shop.kitchen', 'shop', 'kitchen', 'shop.kitchen.cook', NULL, 'live', 1798632000000009, 1798632000000009, 1798632000000003, 1798631985000000),
('shop.outbox-replies', 'shop', 'outbox-replies', 'shop.kitchen.cook.dead
shop.kitchen.cooked
shop.quotes.ask.dead
shop.quotes.quoted', NULL, 'live', 1798632000000006, 1798632000000004, 1798632000000001, 0);
INSERT INTO outbox_queue_claim (queue, seq, state, deliveries, due_at, chain, job_hash, running_until) VALUES
('shop.kitchen', 1798632000000003, 'active', 1, 1798635600000000, NULL, NULL, NULL),
('shop.kitchen', 1798632000000004, 'active', 1, 1798635600000000, NULL, NULL, NULL),
('shop.meals', 1798632000000006, 'active', 1, 1798632000020000, NULL, NULL, NULL),
('shop.kitchen', 1798632000000006, 'active', 1, 1798635600000000, NULL, NULL, NULL),
('shop.meals', 1798632000000007, 'active', 1, 1798632000020000, NULL, NULL, NULL);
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
('shop.kitchen', 1798632000000004, X'01A2F6D1749773E889F6ECC303810AF9', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d1-7497-73e8-89f6-ecc303810af9
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: slow%20and%20burnt
ce-source: shop
ce-correlationid: 01a2f6d1-7423-71d5-b1a2-799bbc6e442d
ce-causationid: 01a2f6d1-7423-71d5-b1a2-799bbc6e442d
', X'7B226E616D65223A22736C6F7720616E64206275726E74222C22636F75727365223A317D', 1798632000000000, 'database', 10),
('shop.meals', 1798632000000006, X'01A2F6D174E97016AE59DE985258CF92', 'shop.kitchen.cooked', 'ce-specversion: 1.0
ce-id: 01a2f6d1-74e9-7016-ae59-de985258cf92
ce-type: shop.kitchen.cooked
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: takeaway
ce-source: shop
ce-correlationid: 00000000-0000-0000-0000-000000000001
ce-causationid: 00000000-0000-0000-0000-000000000001
ce-inreplyto: shop/00000000-0000-0000-0000-000000000001
', X'7B226E616D65223A2274616B6561776179222C22636F75727365223A317D', 1798632000000000, 'database', 14),
('shop.kitchen', 1798632000000006, X'01A2F6D174D1725F81A67C6126B5170E', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d1-74d1-725f-81a6-7c6126b5170e
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: slow
ce-source: shop
ce-correlationid: 01a2f6d1-7423-71d5-b1a2-799a8cc4692b
ce-causationid: 01a2f6d1-7423-71d5-b1a2-799a8cc4692b
', X'7B226E616D65223A22736C6F77222C22636F75727365223A317D', 1798632000000000, 'database', 13),
('shop.meals', 1798632000000007, X'01A2F6D175097561881EBB995FCE4C51', 'shop.kitchen.cook.dead', 'ce-specversion: 1.0
ce-id: 01a2f6d1-7509-7561-881e-bb995fce4c51
ce-type: shop.kitchen.cook.dead
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: takeaway%20burnt
ce-source: shop
ce-correlationid: 00000000-0000-0000-0000-000000000002
ce-causationid: 00000000-0000-0000-0000-000000000002
ce-inreplyto: shop/00000000-0000-0000-0000-000000000002
', X'7B226964223A2230303030303030302D303030302D303030302D303030302D303030303030303030303032222C226576656E745F74797065223A2273686F702E6B69746368656E2E636F6F6B222C2276657273696F6E223A312C227375626A656374223A2273686F702E6B69746368656E2E636F6F6B222C226B6579223A2274616B6561776179206275726E74222C2273657276696365223A2273686F70222C22636F6E73756D6572223A226B69746368656E222C22726561736F6E223A2272656A6563746564227D', 1798632000000000, 'database', 15),
('shop.meals', 1798632000000012, X'01A2F6D1A47B779795BE22EAC6FBD137', 'shop.kitchen.cooked', 'ce-specversion: 1.0
ce-id: 01a2f6d1-a47b-7797-95be-22eac6fbd137
ce-type: shop.kitchen.cooked
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: cooked
ce-source: shop
ce-correlationid: 01a2f6d1-8bdd-76e4-8fc8-d7320f02c819
ce-causationid: 01a2f6d1-8cbe-742e-b2d6-886ad1358bb1
', X'7B226E616D65223A22636F6F6B6564222C22636F75727365223A317D', 1798632000000000, 'database', 23),
('shop.outbox-replies', 1798632000000005, X'01A2F6D1A47B779795BE22EAC6FBD137', 'shop.kitchen.cooked', 'ce-specversion: 1.0
ce-id: 01a2f6d1-a47b-7797-95be-22eac6fbd137
ce-type: shop.kitchen.cooked
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: cooked
ce-source: shop
ce-correlationid: 01a2f6d1-8bdd-76e4-8fc8-d7320f02c819
ce-causationid: 01a2f6d1-8cbe-742e-b2d6-886ad1358bb1
', X'7B226E616D65223A22636F6F6B6564222C22636F75727365223A317D', 1798632000000000, 'database', 23),
('shop.meals', 1798632000000013, X'01A2F6D1A48D717581FB22067FBABDE5', 'shop.kitchen.cook.dead', 'ce-specversion: 1.0
ce-id: 01a2f6d1-a48d-7175-81fb-22067fbabde5
ce-type: shop.kitchen.cook.dead
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: burnt
ce-source: shop
ce-correlationid: 01a2f6d1-8bdf-7684-ad97-c5fa66874d0c
ce-causationid: 01a2f6d1-8c86-745c-acee-15721528fcc4
', X'7B226964223A2230316132663664312D386338362D373435632D616365652D313537323135323866636334222C226576656E745F74797065223A2273686F702E6B69746368656E2E636F6F6B222C2276657273696F6E223A312C227375626A656374223A2273686F702E6B69746368656E2E636F6F6B222C226B6579223A226275726E74222C2273657276696365223A2273686F70222C22636F6E73756D6572223A226B69746368656E222C22726561736F6E223A2272656A6563746564227D', 1798632000000000, 'database', 24),
('shop.outbox-replies', 1798632000000006, X'01A2F6D1A48D717581FB22067FBABDE5', 'shop.kitchen.cook.dead', 'ce-specversion: 1.0
ce-id: 01a2f6d1-a48d-7175-81fb-22067fbabde5
ce-type: shop.kitchen.cook.dead
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: burnt
ce-source: shop
ce-correlationid: 01a2f6d1-8bdf-7684-ad97-c5fa66874d0c
ce-causationid: 01a2f6d1-8c86-745c-acee-15721528fcc4
', X'7B226964223A2230316132663664312D386338362D373435632D616365652D313537323135323866636334222C226576656E745F74797065223A2273686F702E6B69746368656E2E636F6F6B222C2276657273696F6E223A312C227375626A656374223A2273686F702E6B69746368656E2E636F6F6B222C226B6579223A226275726E74222C2273657276696365223A2273686F70222C22636F6E73756D6572223A226B69746368656E222C22726561736F6E223A2272656A6563746564227D', 1798632000000000, 'database', 24);
INSERT INTO outbox_saga (id, service, name, saga_key, status, started_at, status_at, journal, state) VALUES
(X'B5970B9105A357B0BE1E7F48220E28E2', 'shop', 'shop.kitchen.cook', NULL, 'replied', 1798632000000000, 1798632000000000, X'7B226576656E745F74797065223A2273686F702E6B69746368656E2E636F6F6B6564222C2276657273696F6E223A317D', X'7B226E616D65223A2274616B6561776179222C22636F75727365223A317D'),
(X'59D9D7C3DC8D5C58A6273121E00ED150', 'shop', 'shop.kitchen.cook', NULL, 'failed', 1798632000000000, 1798632000000000, X'7B226576656E745F74797065223A2273686F702E6B69746368656E2E636F6F6B2E64656164222C2276657273696F6E223A317D', X'7B226964223A2230303030303030302D303030302D303030302D303030302D303030303030303030303032222C226576656E745F74797065223A2273686F702E6B69746368656E2E636F6F6B222C2276657273696F6E223A312C227375626A656374223A2273686F702E6B69746368656E2E636F6F6B222C226B6579223A2274616B6561776179206275726E74222C2273657276696365223A2273686F70222C22636F6E73756D6572223A226B69746368656E222C22726561736F6E223A2272656A6563746564227D'),
(X'345658A7B2795FF9B07AFA3162E5F091', 'shop', 'shop.kitchen.cook', NULL, 'requested', 1798632000000000, 1798632000000000, NULL, NULL),
(X'EF6E056899765CE39D3EF70504D83127', 'shop', 'shop.quotes.ask', NULL, 'requested', 1798632000000000, 1798632000000000, NULL, NULL),
(X'340E02E0DD9F51379726C460677D4E52', 'shop', 'shop.quotes.ask', NULL, 'requested', 1798632000000000, 1798632000000000, NULL, NULL),
(X'BFA2E531D1945E15827CFF1E59D1AAEB', 'shop', 'meal', 'slow and burnt', 'open', 1798632000000000, 1798632000000000, X'7B22646561646C696E6573223A5B7B226D6573736167655F6964223A2230316132663664312D373439372D373365382D383966362D656363343737383930626462222C226576656E745F74797065223A2273686F702E6D65616C732E6F766572647565222C226475655F6174223A22323032362D31322D33315431323A30303A30305A227D5D2C226D65737361676573223A5B7B226D6573736167655F6964223A2230316132663664312D373432332D373164352D623161322D373939626263366534343264222C226576656E745F74797065223A2273686F702E6D65616C732E6F726465726564222C22636F6E73756D6572223A226D65616C73222C226174223A22323032362D31322D33305431323A30303A30305A222C2273746570223A2273746172746564227D5D2C226F6D6974746564223A307D', X'7B226E616D65223A22736C6F7720616E64206275726E74222C22636F7572736573223A307D'),
(X'C2A5215D1865578C968FA75AEBD0CFB2', 'shop', 'quote', 'refused', 'open', 1798632000000000, 1798632000000000, X'7B22646561646C696E6573223A5B5D2C226D65737361676573223A5B7B226D6573736167655F6964223A2230303030303030302D303030302D303030302D303030302D303030303030303030303035222C226576656E745F74797065223A2273686F702E71756F7465732E61736B222C22636F6E73756D6572223A2271756F746573222C226174223A22323032362D31322D33305431323A30303A30305A222C2273746570223A2273746172746564227D5D2C226F6D6974746564223A307D', X'7B2261736B6572223A7B2261646472657373223A7B2273657276696365223A2273686F70222C2272657175657374223A2230303030303030302D303030302D303030302D303030302D303030303030303030303035227D7D7D'),
(X'732BA48CFF135CB6B8E8D2A6698CBD44', 'shop', 'meal', 'served', 'ended', 1798632000000000, 1798632000000000, X'7B22646561646C696E6573223A5B5D2C226D65737361676573223A5B7B226D6573736167655F6964223A2230316132663664312D373432312D373533362D396533362D393535643763656337636363222C226576656E745F74797065223A2273686F702E6D65616C732E6F726465726564222C22636F6E73756D6572223A226D65616C73222C226174223A22323032362D31322D33305431323A30303A30305A222C2273746570223A2273746172746564227D2C7B226D6573736167655F6964223A2230316132663664312D373534622D373065632D396634332D396465343266396535656534222C226576656E745F74797065223A2273686F702E6B69746368656E2E636F6F6B6564222C22636F6E73756D6572223A226D65616C73222C226174223A22323032362D31322D33305431323A30303A30305A222C2273746570223A2268616E646C6564227D2C7B226D6573736167655F6964223A2230316132663664312D373563302D373533622D393031302D613639393036306632313561222C226576656E745F74797065223A2273686F702E6B69746368656E2E636F6F6B6564222C22636F6E73756D6572223A226D65616C73222C226174223A22323032362D31322D33305431323A30303A30305A222C2273746570223A22656E646564227D5D2C226F6D6974746564223A307D', X'7B226E616D65223A22736572766564222C22636F7572736573223A327D'),
(X'A3D8D7FCE4AC54BEBF548D6C0193C25B', 'shop', 'quote', 'granted', 'open', 1798632000000000, 1798632000000000, X'7B22646561646C696E6573223A5B5D2C226D65737361676573223A5B7B226D6573736167655F6964223A2230303030303030302D303030302D303030302D303030302D303030303030303030303034222C226576656E745F74797065223A2273686F702E71756F7465732E61736B222C22636F6E73756D6572223A2271756F746573222C226174223A22323032362D31322D33305431323A30303A30305A222C2273746570223A2273746172746564227D5D2C226F6D6974746564223A307D', X'7B2261736B6572223A7B2261646472657373223A7B2273657276696365223A2273686F70222C2272657175657374223A2230303030303030302D303030302D303030302D303030302D303030303030303030303034227D7D7D'),
(X'3544AC60C8F55A77AEE82B37235155D4', 'shop', 'meal', 'forgotten', 'open', 1798632000000000, 1798632000000000, X'7B22646561646C696E6573223A5B7B226D6573736167655F6964223A2230316132663664312D373463332D373039332D616437372D646637313531386435333838222C226576656E745F74797065223A2273686F702E6D65616C732E6F766572647565222C226475655F6174223A22323032362D31322D33315431323A30303A30305A227D2C7B226D6573736167655F6964223A2230316132663664312D373463342D373538642D623239342D663539363636663936356461222C226576656E745F74797065223A2273686F702E6D65616C732E72656D696E646572222C226475655F6174223A22323032362D31322D33305431323A30303A30305A227D5D2C226D65737361676573223A5B7B226D6573736167655F6964223A2230316132663664312D373432322D373735642D613361312D653062666233656536363835222C226576656E745F74797065223A2273686F702E6D65616C732E6F726465726564222C22636F6E73756D6572223A226D65616C73222C226174223A22323032362D31322D33305431323A30303A30305A222C2273746570223A2273746172746564227D2C7B226D6573736167655F6964223A2230316132663664312D373463342D373538642D623239342D663539363636663936356461222C226576656E745F74797065223A2273686F702E6D65616C732E72656D696E646572222C22636F6E73756D6572223A226D65616C73222C226174223A22323032362D31322D33305431323A30303A30305A222C2273746570223A2268616E646C6564227D5D2C226F6D6974746564223A307D', X'7B226E616D65223A22666F72676F7474656E222C22636F7572736573223A307D'),
(X'5349F9DCBF185062BB8BC9DA6B1B3195', 'shop', 'meal', 'slow', 'open', 1798632000000000, 1798632000000000, X'7B22646561646C696E6573223A5B7B226D6573736167655F6964223A2230316132663664312D373464322D373636332D616632612D616135396335636232633163222C226576656E745F74797065223A2273686F702E6D65616C732E6F766572647565222C226475655F6174223A22323032362D31322D33315431323A30303A30305A227D5D2C226D65737361676573223A5B7B226D6573736167655F6964223A2230316132663664312D373432332D373164352D623161322D373939613863633436393262222C226576656E745F74797065223A2273686F702E6D65616C732E6F726465726564222C22636F6E73756D6572223A226D65616C73222C226174223A22323032362D31322D33305431323A30303A30305A222C2273746570223A2273746172746564227D5D2C226F6D6974746564223A307D', X'7B226E616D65223A22736C6F77222C22636F7572736573223A307D'),
(X'36351C6318215F868D2F41F5AB87064B', 'shop', 'meal', 'burnt', 'open', 1798632000000000, 1798632000000000, X'7B22646561646C696E6573223A5B7B226D6573736167655F6964223A2230316132663664312D386338372D373030632D626662362D313333313461356163613162222C226576656E745F74797065223A2273686F702E6D65616C732E6F766572647565222C226475655F6174223A22323032362D31322D33315431323A30303A30305A227D5D2C226D65737361676573223A5B7B226D6573736167655F6964223A2230316132663664312D386264662D373638342D616439372D633566613636383734643063222C226576656E745F74797065223A2273686F702E6D65616C732E6F726465726564222C22636F6E73756D6572223A226D65616C73222C226174223A22323032362D31322D33305431323A30303A30305A222C2273746570223A2273746172746564227D5D2C226F6D6974746564223A307D', X'7B226E616D65223A226275726E74222C22636F7572736573223A307D'),
(X'16435969A29359189C9FFF1E8809058A', 'shop', 'meal', 'cooked', 'open', 1798632000000000, 1798632000000000, X'7B22646561646C696E6573223A5B7B226D6573736167655F6964223A2230316132663664312D386362652D373432652D623264362D383836623331326438623363222C226576656E745F74797065223A2273686F702E6D65616C732E6F766572647565222C226475655F6174223A22323032362D31322D33315431323A30303A30305A227D5D2C226D65737361676573223A5B7B226D6573736167655F6964223A2230316132663664312D386264642D373665342D386663382D643733323066303263383139222C226576656E745F74797065223A2273686F702E6D65616C732E6F726465726564222C22636F6E73756D6572223A226D65616C73222C226174223A22323032362D31322D33305431323A30303A30305A222C2273746570223A2273746172746564227D5D2C226F6D6974746564223A307D', X'7B226E616D65223A22636F6F6B6564222C22636F7572736573223A307D');
INSERT INTO outbox_stream (singleton, last_seq, pruned_seq) VALUES
(1, 24, 0);
INSERT INTO outbox_stream_message (seq, message_id, subject, headers, payload, stored_at) VALUES
(1, X'01A2F6D1742175369E36955D7CEC7CCC', 'shop.meals.ordered', 'ce-specversion: 1.0
ce-id: 01a2f6d1-7421-7536-9e36-955d7cec7ccc
ce-type: shop.meals.ordered
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: served
ce-source: shop
', X'7B226E616D65223A22736572766564227D', 1798632000000000),
(2, X'01A2F6D17422775DA3A1E0BFB3EE6685', 'shop.meals.ordered', 'ce-specversion: 1.0
ce-id: 01a2f6d1-7422-775d-a3a1-e0bfb3ee6685
ce-type: shop.meals.ordered
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: forgotten
ce-source: shop
', X'7B226E616D65223A22666F72676F7474656E227D', 1798632000000000),
(3, X'01A2F6D1742371D5B1A2799A8CC4692B', 'shop.meals.ordered', 'ce-specversion: 1.0
ce-id: 01a2f6d1-7423-71d5-b1a2-799a8cc4692b
ce-type: shop.meals.ordered
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: slow
ce-source: shop
', X'7B226E616D65223A22736C6F77227D', 1798632000000000),
(4, X'01A2F6D1742371D5B1A2799BBC6E442D', 'shop.meals.ordered', 'ce-specversion: 1.0
ce-id: 01a2f6d1-7423-71d5-b1a2-799bbc6e442d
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
(10, X'01A2F6D1749773E889F6ECC303810AF9', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d1-7497-73e8-89f6-ecc303810af9
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: slow%20and%20burnt
ce-source: shop
ce-correlationid: 01a2f6d1-7423-71d5-b1a2-799bbc6e442d
ce-causationid: 01a2f6d1-7423-71d5-b1a2-799bbc6e442d
', X'7B226E616D65223A22736C6F7720616E64206275726E74222C22636F75727365223A317D', 1798632000000000),
(11, X'01A2F6D174B3754EAC859E93127921E6', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d1-74b3-754e-ac85-9e93127921e6
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: served
ce-source: shop
ce-correlationid: 01a2f6d1-7421-7536-9e36-955d7cec7ccc
ce-causationid: 01a2f6d1-7421-7536-9e36-955d7cec7ccc
', X'7B226E616D65223A22736572766564222C22636F75727365223A317D', 1798632000000000),
(12, X'01A2F6D174C4758DB294F59666F965DA', 'shop.meals.reminder', 'ce-specversion: 1.0
ce-id: 01a2f6d1-74c4-758d-b294-f59666f965da
ce-type: shop.meals.reminder
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: forgotten
ce-source: shop
ce-correlationid: 01a2f6d1-7422-775d-a3a1-e0bfb3ee6685
ce-causationid: 01a2f6d1-7422-775d-a3a1-e0bfb3ee6685
ce-sagadeadline: shop%20meal%20forgotten
', X'7B226E616D65223A22666F72676F7474656E227D', 1798632000000000),
(13, X'01A2F6D174D1725F81A67C6126B5170E', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d1-74d1-725f-81a6-7c6126b5170e
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: slow
ce-source: shop
ce-correlationid: 01a2f6d1-7423-71d5-b1a2-799a8cc4692b
ce-causationid: 01a2f6d1-7423-71d5-b1a2-799a8cc4692b
', X'7B226E616D65223A22736C6F77222C22636F75727365223A317D', 1798632000000000),
(14, X'01A2F6D174E97016AE59DE985258CF92', 'shop.kitchen.cooked', 'ce-specversion: 1.0
ce-id: 01a2f6d1-74e9-7016-ae59-de985258cf92
ce-type: shop.kitchen.cooked
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: takeaway
ce-source: shop
ce-correlationid: 00000000-0000-0000-0000-000000000001
ce-causationid: 00000000-0000-0000-0000-000000000001
ce-inreplyto: shop/00000000-0000-0000-0000-000000000001
', X'7B226E616D65223A2274616B6561776179222C22636F75727365223A317D', 1798632000000000),
(15, X'01A2F6D175097561881EBB995FCE4C51', 'shop.kitchen.cook.dead', 'ce-specversion: 1.0
ce-id: 01a2f6d1-7509-7561-881e-bb995fce4c51
ce-type: shop.kitchen.cook.dead
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: takeaway%20burnt
ce-source: shop
ce-correlationid: 00000000-0000-0000-0000-000000000002
ce-causationid: 00000000-0000-0000-0000-000000000002
ce-inreplyto: shop/00000000-0000-0000-0000-000000000002
', X'7B226964223A2230303030303030302D303030302D303030302D303030302D303030303030303030303032222C226576656E745F74797065223A2273686F702E6B69746368656E2E636F6F6B222C2276657273696F6E223A312C227375626A656374223A2273686F702E6B69746368656E2E636F6F6B222C226B6579223A2274616B6561776179206275726E74222C2273657276696365223A2273686F70222C22636F6E73756D6572223A226B69746368656E222C22726561736F6E223A2272656A6563746564227D', 1798632000000000),
(16, X'01A2F6D1754B70EC9F439DE42F9E5EE4', 'shop.kitchen.cooked', 'ce-specversion: 1.0
ce-id: 01a2f6d1-754b-70ec-9f43-9de42f9e5ee4
ce-type: shop.kitchen.cooked
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: served
ce-source: shop
ce-correlationid: 01a2f6d1-7421-7536-9e36-955d7cec7ccc
ce-causationid: 01a2f6d1-74b3-754e-ac85-9e93127921e6
', X'7B226E616D65223A22736572766564222C22636F75727365223A317D', 1798632000000000),
(17, X'01A2F6D1758B702A9B2ADC43A64F5570', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d1-758b-702a-9b2a-dc43a64f5570
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: served
ce-source: shop
ce-correlationid: 01a2f6d1-7421-7536-9e36-955d7cec7ccc
ce-causationid: 01a2f6d1-754b-70ec-9f43-9de42f9e5ee4
', X'7B226E616D65223A22736572766564222C22636F75727365223A327D', 1798632000000000),
(18, X'01A2F6D175C0753B9010A699060F215A', 'shop.kitchen.cooked', 'ce-specversion: 1.0
ce-id: 01a2f6d1-75c0-753b-9010-a699060f215a
ce-type: shop.kitchen.cooked
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: served
ce-source: shop
ce-correlationid: 01a2f6d1-7421-7536-9e36-955d7cec7ccc
ce-causationid: 01a2f6d1-758b-702a-9b2a-dc43a64f5570
', X'7B226E616D65223A22736572766564222C22636F75727365223A327D', 1798632000000000),
(19, X'01A2F6D18BDD76E48FC8D7320F02C819', 'shop.meals.ordered', 'ce-specversion: 1.0
ce-id: 01a2f6d1-8bdd-76e4-8fc8-d7320f02c819
ce-type: shop.meals.ordered
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: cooked
ce-source: shop
', X'7B226E616D65223A22636F6F6B6564227D', 1798632000000000),
(20, X'01A2F6D18BDF7684AD97C5FA66874D0C', 'shop.meals.ordered', 'ce-specversion: 1.0
ce-id: 01a2f6d1-8bdf-7684-ad97-c5fa66874d0c
ce-type: shop.meals.ordered
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: burnt
ce-source: shop
', X'7B226E616D65223A226275726E74227D', 1798632000000000),
(21, X'01A2F6D18C86745CACEE15721528FCC4', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d1-8c86-745c-acee-15721528fcc4
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: burnt
ce-source: shop
ce-correlationid: 01a2f6d1-8bdf-7684-ad97-c5fa66874d0c
ce-causationid: 01a2f6d1-8bdf-7684-ad97-c5fa66874d0c
', X'7B226E616D65223A226275726E74222C22636F75727365223A317D', 1798632000000000),
(22, X'01A2F6D18CBE742EB2D6886AD1358BB1', 'shop.kitchen.cook', 'ce-specversion: 1.0
ce-id: 01a2f6d1-8cbe-742e-b2d6-886ad1358bb1
ce-type: shop.kitchen.cook
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: cooked
ce-source: shop
ce-correlationid: 01a2f6d1-8bdd-76e4-8fc8-d7320f02c819
ce-causationid: 01a2f6d1-8bdd-76e4-8fc8-d7320f02c819
', X'7B226E616D65223A22636F6F6B6564222C22636F75727365223A317D', 1798632000000000),
(23, X'01A2F6D1A47B779795BE22EAC6FBD137', 'shop.kitchen.cooked', 'ce-specversion: 1.0
ce-id: 01a2f6d1-a47b-7797-95be-22eac6fbd137
ce-type: shop.kitchen.cooked
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: cooked
ce-source: shop
ce-correlationid: 01a2f6d1-8bdd-76e4-8fc8-d7320f02c819
ce-causationid: 01a2f6d1-8cbe-742e-b2d6-886ad1358bb1
', X'7B226E616D65223A22636F6F6B6564222C22636F75727365223A317D', 1798632000000000),
(24, X'01A2F6D1A48D717581FB22067FBABDE5', 'shop.kitchen.cook.dead', 'ce-specversion: 1.0
ce-id: 01a2f6d1-a48d-7175-81fb-22067fbabde5
ce-type: shop.kitchen.cook.dead
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: burnt
ce-source: shop
ce-correlationid: 01a2f6d1-8bdf-7684-ad97-c5fa66874d0c
ce-causationid: 01a2f6d1-8c86-745c-acee-15721528fcc4
', X'7B226964223A2230316132663664312D386338362D373435632D616365652D313537323135323866636334222C226576656E745F74797065223A2273686F702E6B69746368656E2E636F6F6B222C2276657273696F6E223A312C227375626A656374223A2273686F702E6B69746368656E2E636F6F6B222C226B6579223A226275726E74222C2273657276696365223A2273686F70222C22636F6E73756D6572223A226B69746368656E222C22726561736F6E223A2272656A6563746564227D', 1798632000000000);
INSERT INTO effects (effect) VALUES
('forgotten: reminded'),
('served: 2 courses');
