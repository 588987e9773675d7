CREATE TABLE IF NOT EXISTS outbox_guard (now CONSTRAINT "outbox needs SQLite 3.42 or newer" CHECK (now IS NOT NULL));

INSERT INTO outbox_guard VALUES (unixepoch('subsec'));

DROP TABLE outbox_guard;

ALTER TABLE "outbox_saga" ADD COLUMN request_message BLOB;

ALTER TABLE "outbox_saga" ADD COLUMN request_tenant BLOB;

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_saga', 3, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_saga' AND version = 3);
