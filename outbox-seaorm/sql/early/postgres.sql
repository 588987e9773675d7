ALTER TABLE "outbox_schedule" ADD COLUMN last_run_at TIMESTAMPTZ(6);

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_schedule', 2, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_schedule' AND version = 2);

DROP INDEX IF EXISTS "outbox_attempt_event";

CREATE INDEX "outbox_attempt_event" ON "outbox_attempt" (event_id) WHERE event_id IS NOT NULL;

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_attempt', 2, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_attempt' AND version = 2);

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
