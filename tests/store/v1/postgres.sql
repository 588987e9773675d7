-- Rows that version 0.1.0 has written. Never change this file.
INSERT INTO public.outbox_attempt (message_id, consumer, attempts, open_starts, isolated_starts, uncounted, waits, transaction_ended, first_error, last_error, last_start, last_end, exclusive_until, waiting_since, first_failed_at, last_failed_at, changed_at, event_id, event_type, ordering_key, next_attempt_at, receipt, request) VALUES ('2ee70295-c012-53b8-b333-97b263e16d04', 'shop.shipping', 1, 0, 0, 0, NULL, NULL, 'the handler failed: the carrier is closed', 'the handler failed: the carrier is closed', NULL, '01a2c6e6-0f2f-7147-b4b6-c5bc0689166f', NULL, NULL, '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', '01940000-0000-7000-8000-000000000003', 'shop.orders.placed', 'customer 3', '2026-12-30 12:10:00+00', 'queue shop.shipping 1798632000000003', NULL);
INSERT INTO public.outbox_dead_letter (number, service, consumer, fingerprint, state, message_id, subject, headers, payload, stored_at, origin_stream, origin_seq, reason, error, first_error, attempts, deliveries, first_failed_at, dead_at, chain, blocking_seq, replays, replay_at, replay_deliveries, paced_by, entry, discarded_at, has_copy, copy_outdated_at) OVERRIDING SYSTEM VALUE VALUES (1, 'shop', 'shop.shipping', '59060f12-0602-5ba7-6dd6-76fddd805577', 'dead', '01940000-0000-7000-8000-000000000002', 'shop.orders.placed', 'ce-specversion: 1.0
ce-id: 01940000-0000-7000-8000-000000000002
ce-type: shop.orders.placed
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: customer%202
ce-source: shop
tenant: Zoë
', '\x7b226e756d626572223a322c22637573746f6d6572223a22637573746f6d65722032227d', '2026-12-30 12:00:00+00', 'database', 2, 'rejected', 'the handler rejected the message: the carrier never goes there', NULL, 1, 1, '2026-12-30 12:00:00+00', '2026-12-30 12:21:35.666869+00', 3919735169982548309, NULL, 0, NULL, 0, NULL, NULL, NULL, 0, NULL);
INSERT INTO public.outbox_event (seq, message_id, event_type, event_version, subject, ordering_key, headers, payload, occurred_at, service, attempts, first_error) OVERRIDING SYSTEM VALUE VALUES (8, '01940000-0000-7000-8000-000000000001', 'shop.orders.placed', 1, 'shop.orders.placed', 'customer 1', 'ce-source: shop
tenant: Zoë
', '\x7b226e756d626572223a312c22637573746f6d6572223a22637573746f6d65722031227d', '2026-12-30 12:00:00+00', 'shop', NULL, NULL);
INSERT INTO public.outbox_event (seq, message_id, event_type, event_version, subject, ordering_key, headers, payload, occurred_at, service, attempts, first_error) OVERRIDING SYSTEM VALUE VALUES (9, '01940000-0000-7000-8000-000000000010', 'shop.orders.placed', 1, 'shop.orders.placed', 'customer 1', 'ce-source: shop
tenant: Zoë
', '\x7b226e756d626572223a31302c22637573746f6d6572223a22637573746f6d65722031227d', '2026-12-30 12:00:00+00', 'shop', NULL, NULL);
INSERT INTO public.outbox_held (id, target, seq, reason, blocks_key, due_at, attempts, first_error, last_error, held_at, changed_at, timer_name, copies, entry, message_id, event_type, event_version, subject, ordering_key, headers, payload, occurred_at, service) OVERRIDING SYSTEM VALUE VALUES (1, 'default', 6, 'dead', 0, '2026-12-30 12:00:00+00', 10, 'the broker has refused the event', 'the broker has refused the event', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', NULL, 1, NULL, '01940000-0000-7000-8000-000000000006', 'shop.orders.placed', 1, 'shop.orders.placed', 'customer 6', 'ce-source: shop
tenant: Zoë
', '\x7b226e756d626572223a362c22637573746f6d6572223a22637573746f6d65722036227d', '2026-12-30 12:00:00+00', 'shop');
INSERT INTO public.outbox_held (id, target, seq, reason, blocks_key, due_at, attempts, first_error, last_error, held_at, changed_at, timer_name, copies, entry, message_id, event_type, event_version, subject, ordering_key, headers, payload, occurred_at, service) OVERRIDING SYSTEM VALUE VALUES (2, 'default', 7, 'retrying', 1, '2026-12-30 12:05:00+00', 1, 'the broker has refused the event', 'the broker has refused the event', '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', NULL, 1, NULL, '01940000-0000-7000-8000-000000000007', 'shop.orders.placed', 1, 'shop.orders.placed', 'customer 7', 'ce-source: shop
tenant: Zoë
', '\x7b226e756d626572223a372c22637573746f6d6572223a22637573746f6d65722037227d', '2026-12-30 12:00:00+00', 'shop');
INSERT INTO public.outbox_held (id, target, seq, reason, blocks_key, due_at, attempts, first_error, last_error, held_at, changed_at, timer_name, copies, entry, message_id, event_type, event_version, subject, ordering_key, headers, payload, occurred_at, service) OVERRIDING SYSTEM VALUE VALUES (3, 'default', NULL, 'scheduled', 0, '2026-12-30 13:00:00+00', 0, NULL, NULL, '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', NULL, 1, NULL, '01940000-0000-7000-8000-000000000008', 'shop.orders.placed', 1, 'shop.orders.placed', 'customer 8', 'ce-source: shop
tenant: Zoë
', '\x7b226e756d626572223a382c22637573746f6d6572223a22637573746f6d65722038227d', '2026-12-30 12:00:00+00', 'shop');
INSERT INTO public.outbox_held (id, target, seq, reason, blocks_key, due_at, attempts, first_error, last_error, held_at, changed_at, timer_name, copies, entry, message_id, event_type, event_version, subject, ordering_key, headers, payload, occurred_at, service) OVERRIDING SYSTEM VALUE VALUES (4, 'default', NULL, 'scheduled', 0, '2026-12-30 13:00:00+00', 0, NULL, NULL, '2026-12-30 12:00:00+00', '2026-12-30 12:00:00+00', 'reminder', 1, NULL, '01940000-0000-7000-8000-000000000009', 'shop.orders.placed', 1, 'shop.orders.placed', 'customer 9', 'ce-source: shop
tenant: Zoë
', '\x7b226e756d626572223a392c22637573746f6d6572223a22637573746f6d65722039227d', '2026-12-30 12:00:00+00', 'shop');
INSERT INTO public.outbox_inbox (message_id, consumer, processed_at, fingerprint, unfinished, discarded) VALUES ('01940000-0000-7000-8000-000000000001', 'shop.shipping', '2026-12-30 12:00:00+00', '6989355e-f666-5cce-72ee-a5c735cf5e95', 0, 0);
INSERT INTO public.outbox_lease (name, owner, leased_until, lease_ms, holder, taken_at, per_minute, first_seq, times_caught_up) VALUES ('default', NULL, '2026-12-30 12:00:00+00', 10000, 'shop-1, process 19893', '2026-12-30 12:00:00+00', 0, 0, 0);
INSERT INTO public.outbox_process (id, service, description, status, pool_id, max_connections, started_at, heartbeat_at, stopped_at, last_error) VALUES ('01a2c6e6-0e57-76fc-81b7-25545fa2c217', 'shop', '{"host":"shop-1, process 19893","version":null,"environment":null,"outbox_version":"0.1.0","targets":[{"name":"default","broker":{"kind":"the database","addresses":[],"namespace":null,"settings":{},"is_source":false},"relay":true,"dead_blocks_key":false}],"consumers":[{"name":"shipping","subjects":["shop.orders.placed"],"handlers":[{"name":"r#gen::ship","event_type":"shop.orders.placed","subject":null,"max_attempts":20,"timeout":60.0}],"ordered":true,"concurrency":10,"ack_wait":30.0}],"instance_consumers":[],"schedules":{}}', '{"problems":[{"code":"retrying","severity":"notice","summary":"consumer `shipping` retries 1 message","error":"the handler failed: the carrier is closed","component":{"consumer":"shipping"},"about":null,"count":1,"dead_letter":null,"since":"2026-12-30T12:21:35.665978129Z"}],"idle":[],"running":[],"samples":[{"consumer":null,"minute":29977221,"pending":4,"failed":0,"dead":0},{"consumer":"shipping","minute":29977221,"pending":0,"failed":2,"dead":1}],"subjects":["shop.orders.placed"]}', '39718311-1eed-4910-af2f-f0a0a4e13bb0', 24, '2026-12-30 12:21:35.491998+00', '2026-12-30 12:21:38.554632+00', '2026-12-30 12:21:38.554633+00', 'consumer `shipping` retries 1 message: the handler failed: the carrier is closed');
INSERT INTO public.outbox_process (id, service, description, status, pool_id, max_connections, started_at, heartbeat_at, stopped_at, last_error) VALUES ('01a2c6e6-1a7d-7447-a616-df0744467b68', 'shop', '{"host":"shop-1, process 19893","version":null,"environment":null,"outbox_version":"0.1.0","targets":[{"name":"default","broker":{"kind":"the database","addresses":[],"namespace":null,"settings":{},"is_source":false},"relay":true,"dead_blocks_key":false}],"consumers":[],"instance_consumers":[],"schedules":{}}', '{"problems":[],"idle":[],"running":[],"samples":[],"subjects":[]}', '39718311-1eed-4910-af2f-f0a0a4e13bb0', 24, '2026-12-30 12:21:38.576079+00', '2026-12-30 12:21:40.58153+00', '2026-12-30 12:21:40.58153+00', NULL);
INSERT INTO public.outbox_queue (name, service, consumer, subjects, copied_seqs, state, last_seq, delivered_seq, low_seq, low_due_at) VALUES ('shop.shipping', 'shop', 'shipping', 'shop.orders.placed', NULL, 'live', 1798632000000005, 1798632000000004, 1798632000000001, '1970-01-01 00:00:00+00');
INSERT INTO public.outbox_queue_claim (queue, seq, state, deliveries, due_at, chain) VALUES ('shop.shipping', 1798632000000004, 'blocked', 0, NULL, 3918778594866193964);
INSERT INTO public.outbox_queue_claim (queue, seq, state, deliveries, due_at, chain) VALUES ('shop.shipping', 1798632000000003, 'active', 1, '2026-12-30 12:10:00+00', 3918778594866193964);
INSERT INTO public.outbox_queue_message (queue, seq, message_id, subject, headers, payload, stored_at, origin_stream, origin_seq) VALUES ('shop.shipping', 1798632000000003, '01940000-0000-7000-8000-000000000003', 'shop.orders.placed', 'ce-specversion: 1.0
ce-id: 01940000-0000-7000-8000-000000000003
ce-type: shop.orders.placed
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: customer%203
ce-source: shop
tenant: Zoë
', '\x7b226e756d626572223a332c22637573746f6d6572223a22637573746f6d65722033227d', '2026-12-30 12:00:00+00', 'database', 3);
INSERT INTO public.outbox_queue_message (queue, seq, message_id, subject, headers, payload, stored_at, origin_stream, origin_seq) VALUES ('shop.shipping', 1798632000000004, '01940000-0000-7000-8000-000000000004', 'shop.orders.placed', 'ce-specversion: 1.0
ce-id: 01940000-0000-7000-8000-000000000004
ce-type: shop.orders.placed
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: customer%203
ce-source: shop
tenant: Zoë
', '\x7b226e756d626572223a342c22637573746f6d6572223a22637573746f6d65722033227d', '2026-12-30 12:00:00+00', 'database', 4);
INSERT INTO public.outbox_queue_message (queue, seq, message_id, subject, headers, payload, stored_at, origin_stream, origin_seq) VALUES ('shop.shipping', 1798632000000005, '01940000-0000-7000-8000-000000000005', 'shop.orders.placed', 'ce-specversion: 1.0
ce-id: 01940000-0000-7000-8000-000000000005
ce-type: shop.orders.placed
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: customer%205
ce-source: shop
tenant: Zoë
', '\x7b226e756d626572223a352c22637573746f6d6572223a22637573746f6d65722035227d', '2026-12-30 12:00:00+00', 'database', 5);
INSERT INTO public.outbox_stream (singleton, last_seq, pruned_seq) VALUES (1, 5, 0);
INSERT INTO public.outbox_stream_message (seq, message_id, subject, headers, payload, stored_at) VALUES (1, '01940000-0000-7000-8000-000000000001', 'shop.orders.placed', 'ce-specversion: 1.0
ce-id: 01940000-0000-7000-8000-000000000001
ce-type: shop.orders.placed
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: customer%201
ce-source: shop
tenant: Zoë
', '\x7b226e756d626572223a312c22637573746f6d6572223a22637573746f6d65722031227d', '2026-12-30 12:00:00+00');
INSERT INTO public.outbox_stream_message (seq, message_id, subject, headers, payload, stored_at) VALUES (2, '01940000-0000-7000-8000-000000000002', 'shop.orders.placed', 'ce-specversion: 1.0
ce-id: 01940000-0000-7000-8000-000000000002
ce-type: shop.orders.placed
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: customer%202
ce-source: shop
tenant: Zoë
', '\x7b226e756d626572223a322c22637573746f6d6572223a22637573746f6d65722032227d', '2026-12-30 12:00:00+00');
INSERT INTO public.outbox_stream_message (seq, message_id, subject, headers, payload, stored_at) VALUES (3, '01940000-0000-7000-8000-000000000003', 'shop.orders.placed', 'ce-specversion: 1.0
ce-id: 01940000-0000-7000-8000-000000000003
ce-type: shop.orders.placed
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: customer%203
ce-source: shop
tenant: Zoë
', '\x7b226e756d626572223a332c22637573746f6d6572223a22637573746f6d65722033227d', '2026-12-30 12:00:00+00');
INSERT INTO public.outbox_stream_message (seq, message_id, subject, headers, payload, stored_at) VALUES (4, '01940000-0000-7000-8000-000000000004', 'shop.orders.placed', 'ce-specversion: 1.0
ce-id: 01940000-0000-7000-8000-000000000004
ce-type: shop.orders.placed
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: customer%203
ce-source: shop
tenant: Zoë
', '\x7b226e756d626572223a342c22637573746f6d6572223a22637573746f6d65722033227d', '2026-12-30 12:00:00+00');
INSERT INTO public.outbox_stream_message (seq, message_id, subject, headers, payload, stored_at) VALUES (5, '01940000-0000-7000-8000-000000000005', 'shop.orders.placed', 'ce-specversion: 1.0
ce-id: 01940000-0000-7000-8000-000000000005
ce-type: shop.orders.placed
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: customer%205
ce-source: shop
tenant: Zoë
', '\x7b226e756d626572223a352c22637573746f6d6572223a22637573746f6d65722035227d', '2026-12-30 12:00:00+00');
INSERT INTO public.outbox_timer (id, held_id) VALUES ('d84d0393-b670-5b7f-97a2-79e9d65266e5', 4);
SELECT pg_catalog.setval('public.outbox_audit_log_id_seq', 1, false);
SELECT pg_catalog.setval('public.outbox_confirmed_id_seq', 1, false);
SELECT pg_catalog.setval('public.outbox_dead_letter_number_seq', 1, true);
SELECT pg_catalog.setval('public.outbox_event_seq_seq', 9, true);
SELECT pg_catalog.setval('public.outbox_held_id_seq', 4, true);
