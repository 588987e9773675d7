CREATE TABLE IF NOT EXISTS outbox_guard (now CONSTRAINT "outbox needs SQLite 3.42 or newer" CHECK (now IS NOT NULL));

INSERT INTO outbox_guard VALUES (unixepoch('subsec'));

DROP TABLE outbox_guard;

ALTER TABLE "outbox_held" ADD COLUMN scheduled_for INTEGER;

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_held', 3, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_held' AND version = 3);

ALTER TABLE "outbox_inbox" ADD COLUMN failed_attempts INTEGER;

ALTER TABLE "outbox_inbox" ADD COLUMN last_failure TEXT;

ALTER TABLE "outbox_inbox" ADD COLUMN inbox_tenant BLOB;

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_inbox', 3, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_inbox' AND version = 3);

ALTER TABLE "outbox_attempt" ADD COLUMN forgiven_number INTEGER;

ALTER TABLE "outbox_attempt" ADD COLUMN missing_messages INTEGER;

ALTER TABLE "outbox_attempt" ADD COLUMN attempt_of BLOB;

ALTER TABLE "outbox_attempt" ADD COLUMN attempt_tenant BLOB;

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_attempt', 3, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_attempt' AND version = 3);

ALTER TABLE "outbox_entity_version" ADD COLUMN entity_kind TEXT;

ALTER TABLE "outbox_entity_version" ADD COLUMN kind_version INTEGER;

ALTER TABLE "outbox_entity_version" ADD COLUMN entity_tenant BLOB;

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_entity_version', 3, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_entity_version' AND version = 3);

ALTER TABLE "outbox_stream" ADD COLUMN accepted_subjects TEXT;

ALTER TABLE "outbox_stream" ADD COLUMN instance_subjects TEXT;

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_stream', 3, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_stream' AND version = 3);

ALTER TABLE "outbox_stream_message" ADD COLUMN is_unread INTEGER;

ALTER TABLE "outbox_stream_message" ADD COLUMN unread_source TEXT;

CREATE INDEX "outbox_stream_message_unread" ON "outbox_stream_message" (is_unread, seq) WHERE is_unread IS NOT NULL;

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_stream_message', 3, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_stream_message' AND version = 3);

ALTER TABLE "outbox_queue" ADD COLUMN source_position TEXT;

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_queue', 3, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_queue' AND version = 3);

ALTER TABLE "outbox_loss" ADD COLUMN server_identity TEXT;

ALTER TABLE "outbox_loss" ADD COLUMN server_started TEXT;

ALTER TABLE "outbox_loss" ADD COLUMN rewind_id BLOB;

ALTER TABLE "outbox_loss" ADD COLUMN rewind_paused INTEGER;

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_loss', 3, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_loss' AND version = 3);

ALTER TABLE "outbox_job" ADD COLUMN progress_number INTEGER;

ALTER TABLE "outbox_job" ADD COLUMN checkpoint_of BLOB;

ALTER TABLE "outbox_job" ADD COLUMN job_tenant BLOB;

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_job', 3, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_job' AND version = 3);

CREATE TABLE IF NOT EXISTS "outbox_consumer" (
    service TEXT NOT NULL,
    name TEXT NOT NULL,
    subjects TEXT NOT NULL,
    PRIMARY KEY (service, name)
) STRICT;

SELECT t.service, t.name, t.subjects FROM "outbox_consumer" AS t WHERE 1 = 0;

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_consumer', 1, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_consumer' AND version = 1);
