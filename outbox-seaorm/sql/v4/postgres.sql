ALTER TABLE "outbox_schedule" ADD COLUMN id_salt UUID;

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_schedule', 4, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_schedule' AND version = 4);

ALTER TABLE "outbox_job" ADD COLUMN message_due_at TIMESTAMPTZ(6);

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_job', 4, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_job' AND version = 4);

CREATE TABLE IF NOT EXISTS "outbox_service" (
    service TEXT COLLATE "C" NOT NULL,
    name TEXT COLLATE "C" NOT NULL,
    content TEXT NOT NULL,
    written_at TIMESTAMPTZ(6) NOT NULL,
    PRIMARY KEY (service, name)
);

SELECT t.service, t.name, t.content, t.written_at FROM "outbox_service" AS t WHERE 1 = 0;

COMMENT ON TABLE "outbox_service" IS 'outbox (messaging library): the brokers and handlers that each service has had. Deleting a row turns checks of the start off.';

INSERT INTO "outbox_migration" (table_name, version, applied_at) SELECT 'outbox_service', 1, clock_timestamp() WHERE NOT EXISTS (SELECT 1 FROM "outbox_migration" WHERE table_name = 'outbox_service' AND version = 1);

DO $revoke$ DECLARE entry record; BEGIN FOR entry IN
WITH anonymous AS (
    SELECT oid, quote_ident(rolname) AS name FROM pg_roles WHERE rolname NOT IN (current_user, session_user) AND (
        rolname IN ('anon', 'anonymous', 'web_anon', 'authenticated')
        OR NOT rolcanlogin AND rolname ~ '(^|_)anon(ymous)*($|_)')
), own_table AS (
    SELECT oid FROM pg_class WHERE relname IN (SELECT table_name::name FROM "outbox_migration" WHERE table_name LIKE '%outbox%')
        AND relnamespace = (SELECT relnamespace FROM pg_class WHERE oid = '"outbox_migration"'::regclass)
), own_object AS (
    SELECT oid FROM own_table UNION SELECT objid FROM pg_depend JOIN pg_class AS c ON c.oid = objid AND c.relkind = 'S'
    WHERE classid = 'pg_class'::regclass AND refclassid = 'pg_class'::regclass AND refobjid IN (SELECT oid FROM own_table)
), granted AS (
    SELECT DISTINCT oid, format('%s.%I', relnamespace::regnamespace, relname) AS object, relowner, grantor, grantee
    FROM own_object JOIN pg_class AS c USING (oid),
        LATERAL (SELECT relacl UNION ALL SELECT attacl FROM pg_attribute WHERE attrelid = c.oid) AS lists (acl), aclexplode(acl)
    WHERE grantee <> relowner
), exposed AS (
    SELECT granted.*, COALESCE(name, 'PUBLIC') AS name FROM granted LEFT JOIN anonymous ON anonymous.oid = grantee
    WHERE grantee = 0 OR name IS NOT NULL
), dependent AS (
    SELECT FROM pg_stat_get_activity(NULL) AS s, exposed JOIN own_table USING (oid)
    WHERE s.datid = (SELECT oid FROM pg_database WHERE datname = current_database()) AND s.application_name ~ 'outbox (handlers|system|monitor)'
        AND (exposed.grantee = 0 OR pg_has_role(s.usesysid, exposed.grantee, 'USAGE'))
        AND NOT pg_has_role(s.usesysid, exposed.relowner, 'USAGE') AND NOT EXISTS (
            SELECT FROM granted WHERE granted.oid = exposed.oid AND granted.grantee NOT IN (SELECT grantee FROM exposed)
                AND pg_has_role(s.usesysid, granted.grantee, 'USAGE'))
)
SELECT name AS grantee, format(
        CASE WHEN grantor = relowner THEN '%s' ELSE 'SET ROLE %2$s; %1$s; RESET ROLE' END,
        format('REVOKE ALL ON %s FROM %s CASCADE', string_agg(object, ', ' ORDER BY object), name), grantor::regrole
    ) AS revocation,
    (grantor = relowner AND pg_has_role(relowner, 'USAGE') AND NOT EXISTS (SELECT FROM dependent))::int AS is_revocable
FROM exposed GROUP BY name, grantor, relowner
UNION ALL
SELECT name, format('REVOKE %s FROM %s', roleid::regrole, name), 0 FROM anonymous JOIN pg_auth_members ON member = anonymous.oid
WHERE NOT EXISTS (SELECT FROM exposed) AND pg_has_role(member, roleid, 'USAGE') AND EXISTS (
    SELECT FROM own_table WHERE has_any_column_privilege(roleid, own_table.oid, 'SELECT, INSERT, UPDATE')
        OR has_table_privilege(roleid, own_table.oid, 'DELETE, TRUNCATE, TRIGGER'))
LOOP IF entry.is_revocable = 1 THEN EXECUTE entry.revocation; END IF; END LOOP; END $revoke$;
