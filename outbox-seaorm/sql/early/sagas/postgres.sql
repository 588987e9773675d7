DROP INDEX IF EXISTS "outbox_saga_status";

CREATE INDEX "outbox_saga_status" ON "outbox_saga" (service, status, name, status_at);

ALTER TABLE "outbox_saga" ADD COLUMN due_at TIMESTAMPTZ(6);

ALTER TABLE "outbox_saga" ADD COLUMN run UUID;

ALTER TABLE "outbox_saga" ADD COLUMN event_type TEXT COLLATE "C";

ALTER TABLE "outbox_saga" ADD COLUMN subject TEXT;

DROP INDEX IF EXISTS "outbox_saga_due";

CREATE INDEX "outbox_saga_due" ON "outbox_saga" (service, status, name, event_type, due_at) WHERE due_at IS NOT NULL;

DROP INDEX IF EXISTS "outbox_saga_run";

CREATE INDEX "outbox_saga_run" ON "outbox_saga" (run, status) WHERE run IS NOT NULL;

ALTER TABLE "outbox_saga" ADD COLUMN fingerprint UUID;
