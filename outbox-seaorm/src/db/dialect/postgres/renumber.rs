//! [Renumbers](crate::db::keyed_events) the events of a transaction on PostgreSQL.
//!
//! | situation | the statement |
//! |---|---|
//! | no index has the ids | reads the primary key backwards, until it has met all events |
//! | a trigger or SQL has written further events | also renumbers those that follow the first event, to keep their order |
//! | the application has switched to a role that may only insert | tries again with the session's role |
//! | no role may update the table | leaves the numbers as they are |
//! | the search path has changed | finds the table's schema among the transaction's locks |
//! | a deferred trigger or constraint can wait | runs these first. If one fails, the COMMIT runs it again, and reports the error |
//! | the level is SERIALIZABLE | does nothing. Its read would conflict with each publisher, and a wait for a changed row fails there |
//! | a relay uses logical replication, whose publication has only inserts | inserts the rows again. Otherwise it updates them, which Debezium skips |

use sea_orm::DbBackend;

use crate::db::dialect::{KeyedInsert, MESSAGE, literal, outbox::Renumbering};

const OWNER: &str = "pg_current_xact_id()::text::bigint";

pub(super) const RENUMBERING: Renumbering = Renumbering {
    owner: OWNER,
    statements,
    unseen: None,
};

fn statements(inserts: &[KeyedInsert]) -> Vec<String> {
    let Some(KeyedInsert { table, .. }) = inserts.first() else {
        return Vec::new();
    };
    let by_owner = inserts.chunk_by(|a, b| a.owner == b.owner);
    let ids = Vec::from_iter(by_owner.map(own_ids)).join(" || ");
    let name = literal::text(DbBackend::Postgres, &table.to_string()).into_text();
    let bare_name = literal::text(DbBackend::Postgres, &table.name).into_text();
    // `xmin` lacks the epoch, so `distance` gives the full id. A visible row whose transaction is in progress is our own.
    let distance = "((xmin::text::bigint - own) & 4294967295)";
    let block = format!(
        "DECLARE
           own bigint := {OWNER};
           ids uuid[] := {ids};
           usual_role text := current_setting('role');
           usual_scans text := current_setting('enable_seqscan');
           usual_path text := current_setting('search_path');
           tried_role text;
           is_replicated boolean;
           old_seq bigint;
         BEGIN
           IF ids = '{{}}' OR current_setting('transaction_isolation') = 'serializable' THEN RETURN; END IF;
           BEGIN SET CONSTRAINTS ALL IMMEDIATE; EXCEPTION WHEN OTHERS THEN NULL; END;
           FOREACH tried_role IN ARRAY ARRAY[usual_role, 'none'] LOOP
             BEGIN
               PERFORM set_config('enable_seqscan', 'off', true), set_config('jit', 'off', true);
               IF tried_role <> usual_role THEN PERFORM set_config('role', tried_role, true); END IF;
               IF to_regclass({name}) IS NULL THEN
                 PERFORM set_config('search_path', relnamespace::regnamespace::text, true)
                 FROM pg_locks JOIN pg_class ON pg_class.oid = relation WHERE pid = pg_backend_pid() AND relname = {bare_name};
               END IF;
               is_replicated := EXISTS (SELECT FROM pg_publication WHERE pubname = ('outbox_' || to_regclass({name})::oid)::name);
               FOR old_seq IN
                 SELECT seq FROM {table}
                 WHERE seq >= (SELECT min(seq) FROM (
                     SELECT seq FROM {table} WHERE message_id = ANY (ids) ORDER BY seq DESC LIMIT cardinality(ids)) AS met)
                   AND ordering_key IS NOT NULL
                   AND CASE WHEN {distance} < 2147483648 THEN pg_xact_status((own + {distance})::text::xid8) = 'in progress' END
                 ORDER BY seq
               LOOP
                 IF is_replicated THEN
                   WITH moved AS (DELETE FROM {table} WHERE seq = old_seq RETURNING *)
                   INSERT INTO {table} ({MESSAGE}, occurred_at, service) SELECT {MESSAGE}, occurred_at, service FROM moved;
                 ELSE
                   UPDATE {table} SET seq = DEFAULT WHERE seq = old_seq;
                 END IF;
               END LOOP;
               PERFORM set_config('enable_seqscan', usual_scans, true), set_config('search_path', usual_path, true);
               IF tried_role <> usual_role THEN PERFORM set_config('role', usual_role, true); END IF;
               RETURN;
             EXCEPTION WHEN insufficient_privilege OR undefined_table THEN NULL;
             END;
           END LOOP;
         END"
    );
    vec![format!(
        "DO {}",
        literal::text(DbBackend::Postgres, &block).into_text()
    )]
}

/// Returns the expression for the ids of `inserts`, which have one owner. It is empty in another owner's transaction.
fn own_ids(inserts: &[KeyedInsert]) -> String {
    let rows = inserts.iter().flat_map(|insert| &insert.rows);
    let ids = Vec::from_iter(rows.map(|row| row.id.to_string())).join(",");
    match inserts.first().and_then(|insert| insert.owner) {
        Some(owner) => format!("CASE own WHEN {owner} THEN '{{{ids}}}'::uuid[] ELSE '{{}}' END"),
        None => format!("'{{{ids}}}'::uuid[]"),
    }
}
