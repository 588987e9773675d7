ALTER TABLE "outbox_schedule" ADD COLUMN last_run_at TIMESTAMPTZ(6);

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_schedule', 2, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_schedule' AND version = 2);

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
