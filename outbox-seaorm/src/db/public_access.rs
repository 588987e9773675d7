//! Finds rights of `PUBLIC` and of anonymous roles on outbox's tables. Some hosts grant them on each new table.

use outbox_core::error::StoreError;
use sea_orm::DbBackend;

use super::handle::Db;

const READ: &str = "look for public access to the tables";

/// PostgreSQL does not mark a role as anonymous. These are the roles for web clients in PostgREST, Supabase and Neon.
const POSTGRES: &str = "SELECT grantee, string_agg(c.oid::regclass::text, ', ') AS target FROM (\
    SELECT 'public'::text AS grantee UNION SELECT rolname::text FROM pg_roles \
    WHERE (rolname ~ '(^|_)anon(ymous)*($|_)' OR rolname = 'authenticated') AND rolname <> current_user) AS r, \
    unnest(string_to_array(?, ',')) AS name JOIN pg_class AS c ON c.oid = to_regclass(name) \
    WHERE has_schema_privilege(grantee::name, c.relnamespace, 'USAGE') \
    AND (has_any_column_privilege(grantee::name, c.oid, 'SELECT, INSERT, UPDATE') OR has_table_privilege(grantee::name, c.oid, 'DELETE')) \
    AND (NOT c.relrowsecurity OR EXISTS (SELECT 1 FROM pg_policy WHERE polrelid = c.oid)) GROUP BY grantee";

/// Returns one warning with its remedy per role. MySQL shows the rights of others only to a user that can read the database `mysql`.
pub(crate) async fn warnings(db: &Db) -> Result<Vec<String>, StoreError> {
    let tables = db.tables();
    let statement = match db.dialect().backend() {
        DbBackend::Postgres => {
            let names: Vec<_> = tables.all().map(|(table, _)| table.to_string()).collect();
            db.sql(POSTGRES, vec![names.join(",").into()])
        }
        DbBackend::MySql => {
            let schema = tables
                .schema
                .as_ref()
                .map_or("DATABASE()".to_owned(), |name| format!("'{name}'"));
            let sql = format!(
                "SELECT DISTINCT CAST(IF(grantee LIKE '''''@%', grantee, 'PUBLIC') AS CHAR) AS grantee, CAST(target AS CHAR) AS target FROM (\
                 SELECT grantee, privilege_type, '*.*' AS target FROM information_schema.user_privileges UNION ALL \
                 SELECT grantee, privilege_type, CONCAT('`', table_schema, '`.*') FROM information_schema.schema_privileges \
                 WHERE {schema} LIKE table_schema UNION ALL \
                 SELECT grantee, privilege_type, table_name FROM information_schema.table_privileges \
                 WHERE table_schema = {schema} AND table_name IN ({})) AS p \
                 WHERE (grantee LIKE '''''@%' OR grantee = '''PUBLIC''@''''') AND privilege_type IN ('SELECT', 'INSERT', 'UPDATE', 'DELETE')",
                tables.literals()
            );
            db.sql(&sql, vec![])
        }
        _ => return Ok(Vec::new()),
    };
    let grants = db.fetch(READ, statement, |row| {
        Ok((row.get::<String>("grantee")?, row.get::<String>("target")?))
    });
    let warning = |(role, target)| {
        format!(
            "the role {role} can use outbox's tables, so strangers can read payloads or add events. In a new database, \
         `SeaOrm::builder(db).schema(..)` prevents that. Here, run: REVOKE ALL ON {target} FROM {role}"
        )
    };
    Ok(grants.await?.into_iter().map(warning).collect())
}
