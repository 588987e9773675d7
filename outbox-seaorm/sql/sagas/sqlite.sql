CREATE TABLE IF NOT EXISTS "outbox_saga" (
    id BLOB NOT NULL PRIMARY KEY,
    service TEXT NOT NULL,
    name TEXT NOT NULL,
    saga_key TEXT,
    status TEXT NOT NULL,
    started_at INTEGER NOT NULL,
    status_at INTEGER NOT NULL,
    due_at INTEGER,
    run BLOB,
    event_type TEXT,
    subject TEXT,
    fingerprint BLOB,
    journal BLOB,
    state BLOB
) STRICT;

SELECT t.id, t.service, t.name, t.saga_key, t.status, t.started_at, t.status_at, t.due_at, t.run, t.event_type, t.subject, t.fingerprint, t.journal, t.state FROM "outbox_saga" AS t WHERE 1 = 0;

CREATE INDEX IF NOT EXISTS "outbox_saga_status" ON "outbox_saga" (service, status, name, status_at);

CREATE INDEX IF NOT EXISTS "outbox_saga_due" ON "outbox_saga" (service, status, name, event_type, due_at) WHERE due_at IS NOT NULL;

CREATE INDEX IF NOT EXISTS "outbox_saga_run" ON "outbox_saga" (run, status) WHERE run IS NOT NULL;

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_saga', 1, CAST(unixepoch('subsec') * 1000000 AS INTEGER) WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_saga' AND version = 1);
