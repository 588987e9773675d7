CREATE TABLE IF NOT EXISTS outbox_guard (now CONSTRAINT "outbox needs SQLite 3.42 or newer" CHECK (now IS NOT NULL));

INSERT INTO outbox_guard VALUES (unixepoch('subsec'));

DROP TABLE outbox_guard;

ALTER TABLE "outbox_schedule" ADD COLUMN id_salt BLOB;

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_schedule', 4, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_schedule' AND version = 4);

ALTER TABLE "outbox_job" ADD COLUMN message_due_at INTEGER;

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_job', 4, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_job' AND version = 4);

CREATE TABLE IF NOT EXISTS "outbox_service" (
    service TEXT NOT NULL,
    name TEXT NOT NULL,
    content TEXT NOT NULL,
    written_at INTEGER NOT NULL,
    PRIMARY KEY (service, name)
) STRICT;

SELECT t.service, t.name, t.content, t.written_at FROM "outbox_service" AS t WHERE 1 = 0;

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_service', 1, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_service' AND version = 1);
