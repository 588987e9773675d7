-- Rows that version 0.1.0 has written. Never change this file.
INSERT INTO "outbox_attempt" VALUES(X'2EE70295C01253B8B33397B263E16D04','shop.shipping',1,0,0,0,NULL,NULL,'the handler failed: the carrier is closed','the handler failed: the carrier is closed',NULL,X'01A2C6E60ED471C79989179BDECB0B4D',NULL,NULL,1798632000000000,1798632000000000,1798632000000000,X'01940000000070008000000000000003','shop.orders.placed','customer 3',1798632600000000,'queue shop.shipping 1798632000000003',NULL);
INSERT INTO "outbox_dead_letter" VALUES(1,'shop','shop.shipping',X'59060F1206025BA76DD676FDDD805577','dead',X'01940000000070008000000000000002','shop.orders.placed','ce-specversion: 1.0
ce-id: 01940000-0000-7000-8000-000000000002
ce-type: shop.orders.placed
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: customer%202
ce-source: shop
tenant: Zoë
',X'7B226E756D626572223A322C22637573746F6D6572223A22637573746F6D65722032227D',1798632000000000,'database',2,'rejected','the handler rejected the message: the carrier never goes there',NULL,1,1,1798632000000000,1798633295582554,3919735169982548309,NULL,0,NULL,0,NULL,NULL,NULL,0,NULL);
INSERT INTO "outbox_event" VALUES(8,X'01940000000070008000000000000001','shop.orders.placed',1,'shop.orders.placed','customer 1','ce-source: shop
tenant: Zoë
',X'7B226E756D626572223A312C22637573746F6D6572223A22637573746F6D65722031227D',1798632000000000,'shop',NULL,NULL);
INSERT INTO "outbox_event" VALUES(9,X'01940000000070008000000000000010','shop.orders.placed',1,'shop.orders.placed','customer 1','ce-source: shop
tenant: Zoë
',X'7B226E756D626572223A31302C22637573746F6D6572223A22637573746F6D65722031227D',1798632000000000,'shop',NULL,NULL);
INSERT INTO "outbox_held" VALUES(1,'default',6,'dead',0,1798632000000000,10,'the broker has refused the event','the broker has refused the event',1798632000000000,1798632000000000,NULL,1,NULL,X'01940000000070008000000000000006','shop.orders.placed',1,'shop.orders.placed','customer 6','ce-source: shop
tenant: Zoë
',X'7B226E756D626572223A362C22637573746F6D6572223A22637573746F6D65722036227D',1798632000000000,'shop');
INSERT INTO "outbox_held" VALUES(2,'default',7,'retrying',1,1798632300000000,1,'the broker has refused the event','the broker has refused the event',1798632000000000,1798632000000000,NULL,1,NULL,X'01940000000070008000000000000007','shop.orders.placed',1,'shop.orders.placed','customer 7','ce-source: shop
tenant: Zoë
',X'7B226E756D626572223A372C22637573746F6D6572223A22637573746F6D65722037227D',1798632000000000,'shop');
INSERT INTO "outbox_held" VALUES(3,'default',NULL,'scheduled',0,1798635600000000,0,NULL,NULL,1798632000000000,1798632000000000,NULL,1,NULL,X'01940000000070008000000000000008','shop.orders.placed',1,'shop.orders.placed','customer 8','ce-source: shop
tenant: Zoë
',X'7B226E756D626572223A382C22637573746F6D6572223A22637573746F6D65722038227D',1798632000000000,'shop');
INSERT INTO "outbox_held" VALUES(4,'default',NULL,'scheduled',0,1798635600000000,0,NULL,NULL,1798632000000000,1798632000000000,'reminder',1,NULL,X'01940000000070008000000000000009','shop.orders.placed',1,'shop.orders.placed','customer 9','ce-source: shop
tenant: Zoë
',X'7B226E756D626572223A392C22637573746F6D6572223A22637573746F6D65722039227D',1798632000000000,'shop');
INSERT INTO "outbox_inbox" VALUES(X'01940000000070008000000000000001','shop.shipping',1798632000000000,X'6989355EF6665CCE72EEA5C735CF5E95',0,0);
INSERT INTO "outbox_lease" VALUES('default',NULL,1798632000000000,10000,'shop-1, process 19895',1798632000000000,0,0,0);
INSERT INTO "outbox_process" VALUES(X'01A2C6E60E3B760F881E2650EB647C52','shop','{"host":"shop-1, process 19895","version":null,"environment":null,"outbox_version":"0.1.0","targets":[{"name":"default","broker":{"kind":"the database","addresses":[],"namespace":null,"settings":{},"is_source":false},"relay":true,"dead_blocks_key":false}],"consumers":[{"name":"shipping","subjects":["shop.orders.placed"],"handlers":[{"name":"r#gen::ship","event_type":"shop.orders.placed","subject":null,"max_attempts":20,"timeout":60.0}],"ordered":true,"concurrency":10,"ack_wait":30.0}],"instance_consumers":[],"schedules":{}}','{"problems":[{"code":"retrying","severity":"notice","summary":"consumer `shipping` retries 1 message","error":"the handler failed: the carrier is closed","component":{"consumer":"shipping"},"about":null,"count":1,"dead_letter":null,"since":"2026-12-30T12:21:35.583443146Z"}],"idle":[],"running":[],"samples":[{"consumer":null,"minute":29977221,"pending":4,"failed":0,"dead":0},{"consumer":"shipping","minute":29977221,"pending":0,"failed":2,"dead":1}],"subjects":["shop.orders.placed"]}',X'C47768B13A864C8D86C0C9D61A23AA40',15,1798633295467000,1798633298501000,1798633298501000,'consumer `shipping` retries 1 message: the handler failed: the carrier is closed');
INSERT INTO "outbox_process" VALUES(X'01A2C6E61A4A778AAF07E56CEDCDD02A','shop','{"host":"shop-1, process 19895","version":null,"environment":null,"outbox_version":"0.1.0","targets":[{"name":"default","broker":{"kind":"the database","addresses":[],"namespace":null,"settings":{},"is_source":false},"relay":true,"dead_blocks_key":false}],"consumers":[],"instance_consumers":[],"schedules":{}}','{"problems":[],"idle":[],"running":[],"samples":[],"subjects":[]}',X'C47768B13A864C8D86C0C9D61A23AA40',15,1798633298520000,1798633300523000,1798633300523000,NULL);
INSERT INTO "outbox_queue" VALUES('shop.shipping','shop','shipping','shop.orders.placed',NULL,'live',1798632000000005,1798632000000004,1798632000000001,0);
INSERT INTO "outbox_queue_claim" VALUES('shop.shipping',1798632000000003,'active',1,1798632600000000,3918778594866193964);
INSERT INTO "outbox_queue_claim" VALUES('shop.shipping',1798632000000004,'blocked',0,NULL,3918778594866193964);
INSERT INTO "outbox_queue_message" VALUES('shop.shipping',1798632000000003,X'01940000000070008000000000000003','shop.orders.placed','ce-specversion: 1.0
ce-id: 01940000-0000-7000-8000-000000000003
ce-type: shop.orders.placed
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: customer%203
ce-source: shop
tenant: Zoë
',X'7B226E756D626572223A332C22637573746F6D6572223A22637573746F6D65722033227D',1798632000000000,'database',3);
INSERT INTO "outbox_queue_message" VALUES('shop.shipping',1798632000000004,X'01940000000070008000000000000004','shop.orders.placed','ce-specversion: 1.0
ce-id: 01940000-0000-7000-8000-000000000004
ce-type: shop.orders.placed
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: customer%203
ce-source: shop
tenant: Zoë
',X'7B226E756D626572223A342C22637573746F6D6572223A22637573746F6D65722033227D',1798632000000000,'database',4);
INSERT INTO "outbox_queue_message" VALUES('shop.shipping',1798632000000005,X'01940000000070008000000000000005','shop.orders.placed','ce-specversion: 1.0
ce-id: 01940000-0000-7000-8000-000000000005
ce-type: shop.orders.placed
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: customer%205
ce-source: shop
tenant: Zoë
',X'7B226E756D626572223A352C22637573746F6D6572223A22637573746F6D65722035227D',1798632000000000,'database',5);
INSERT INTO "outbox_stream" VALUES(1,5,0);
INSERT INTO "outbox_stream_message" VALUES(1,X'01940000000070008000000000000001','shop.orders.placed','ce-specversion: 1.0
ce-id: 01940000-0000-7000-8000-000000000001
ce-type: shop.orders.placed
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: customer%201
ce-source: shop
tenant: Zoë
',X'7B226E756D626572223A312C22637573746F6D6572223A22637573746F6D65722031227D',1798632000000000);
INSERT INTO "outbox_stream_message" VALUES(2,X'01940000000070008000000000000002','shop.orders.placed','ce-specversion: 1.0
ce-id: 01940000-0000-7000-8000-000000000002
ce-type: shop.orders.placed
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: customer%202
ce-source: shop
tenant: Zoë
',X'7B226E756D626572223A322C22637573746F6D6572223A22637573746F6D65722032227D',1798632000000000);
INSERT INTO "outbox_stream_message" VALUES(3,X'01940000000070008000000000000003','shop.orders.placed','ce-specversion: 1.0
ce-id: 01940000-0000-7000-8000-000000000003
ce-type: shop.orders.placed
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: customer%203
ce-source: shop
tenant: Zoë
',X'7B226E756D626572223A332C22637573746F6D6572223A22637573746F6D65722033227D',1798632000000000);
INSERT INTO "outbox_stream_message" VALUES(4,X'01940000000070008000000000000004','shop.orders.placed','ce-specversion: 1.0
ce-id: 01940000-0000-7000-8000-000000000004
ce-type: shop.orders.placed
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: customer%203
ce-source: shop
tenant: Zoë
',X'7B226E756D626572223A342C22637573746F6D6572223A22637573746F6D65722033227D',1798632000000000);
INSERT INTO "outbox_stream_message" VALUES(5,X'01940000000070008000000000000005','shop.orders.placed','ce-specversion: 1.0
ce-id: 01940000-0000-7000-8000-000000000005
ce-type: shop.orders.placed
ce-time: 2026-12-30T12:00:00Z
ce-datacontenttype: application/json
ce-partitionkey: customer%205
ce-source: shop
tenant: Zoë
',X'7B226E756D626572223A352C22637573746F6D6572223A22637573746F6D65722035227D',1798632000000000);
INSERT INTO "outbox_timer" VALUES(X'D84D0393B6705B7F97A279E9D65266E5',4);
DELETE FROM "sqlite_sequence";
INSERT INTO "sqlite_sequence" VALUES('outbox_event',9);
INSERT INTO "sqlite_sequence" VALUES('outbox_dead_letter',1);
INSERT INTO "sqlite_sequence" VALUES('outbox_held',4);
