CREATE TABLE IF NOT EXISTS "outbox_saga" (
    id UUID NOT NULL PRIMARY KEY,
    service TEXT COLLATE "C" NOT NULL,
    name TEXT COLLATE "C" NOT NULL,
    saga_key TEXT COLLATE "C",
    status TEXT COLLATE "C" NOT NULL,
    started_at TIMESTAMPTZ(6) NOT NULL,
    status_at TIMESTAMPTZ(6) NOT NULL,
    due_at TIMESTAMPTZ(6),
    run UUID,
    event_type TEXT COLLATE "C",
    subject TEXT,
    fingerprint UUID,
    journal BYTEA,
    state BYTEA
);

SELECT t.id, t.service, t.name, t.saga_key, t.status, t.started_at, t.status_at, t.due_at, t.run, t.event_type, t.subject, t.fingerprint, t.journal, t.state FROM "outbox_saga" AS t WHERE 1 = 0;

CREATE INDEX IF NOT EXISTS "outbox_saga_status" ON "outbox_saga" (service, status, name, status_at);

CREATE INDEX IF NOT EXISTS "outbox_saga_due" ON "outbox_saga" (service, status, name, event_type, due_at) WHERE due_at IS NOT NULL;

CREATE INDEX IF NOT EXISTS "outbox_saga_run" ON "outbox_saga" (run, status) WHERE run IS NOT NULL;

COMMENT ON TABLE "outbox_saga" IS 'outbox (messaging library): the states of sagas, and the replies to requests. Deleting a row loses its saga.';

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_saga', 1, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_saga' AND version = 1);
