CREATE TABLE IF NOT EXISTS outbox_guard (now CONSTRAINT "outbox needs SQLite 3.42 or newer" CHECK (now IS NOT NULL));

INSERT INTO outbox_guard VALUES (unixepoch('subsec'));

DROP TABLE outbox_guard;

ALTER TABLE "outbox_schedule" ADD COLUMN last_run_at INTEGER;

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_schedule', 2, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_schedule' AND version = 2);

CREATE INDEX "outbox_attempt_event" ON "outbox_attempt" (event_id) WHERE event_id IS NOT NULL;

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_attempt', 2, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_attempt' AND version = 2);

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
