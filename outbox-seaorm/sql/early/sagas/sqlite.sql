CREATE TABLE IF NOT EXISTS outbox_guard (now CONSTRAINT "outbox needs SQLite 3.42 or newer" CHECK (now IS NOT NULL));

INSERT INTO outbox_guard VALUES (unixepoch('subsec'));

DROP TABLE outbox_guard;

DROP INDEX IF EXISTS "outbox_saga_status";

CREATE INDEX "outbox_saga_status" ON "outbox_saga" (service, status, name, status_at);

ALTER TABLE "outbox_saga" ADD COLUMN due_at INTEGER;

ALTER TABLE "outbox_saga" ADD COLUMN run BLOB;

ALTER TABLE "outbox_saga" ADD COLUMN event_type TEXT;

ALTER TABLE "outbox_saga" ADD COLUMN subject TEXT;

CREATE INDEX "outbox_saga_due" ON "outbox_saga" (service, status, name, event_type, due_at) WHERE due_at IS NOT NULL;

CREATE INDEX "outbox_saga_run" ON "outbox_saga" (run, status) WHERE run IS NOT NULL;

ALTER TABLE "outbox_saga" ADD COLUMN fingerprint BLOB;
