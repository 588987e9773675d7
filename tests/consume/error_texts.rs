//! A handler passes the errors of its database and of serde on with `?`. Their values reach no log and no operator.

use anyhow::Context as _;
use outbox::{Bus, HandlerError, IntegrationEvent, handler, handlers};
use outbox_tests::{Database, Log, eventually};
use sea_orm::{
    ActiveEnum, ConnectionTrait, DatabaseTransaction, DbBackend, DbErr, DeriveActiveEnum, EnumIter,
    RuntimeErr,
};
use serde::{Deserialize, Serialize};
use tracing_subscriber::filter::LevelFilter;

use crate::support::shop::{DEADLINE, Running, numbers};

/// A value with each kind of quotation mark. No text may contain a "secret".
const VALUE: &str = r#"secret1' secret2" secret3` secret4'secret5"#;

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
enum Mistake {
    Duplicate,
    NoNumber,
    Trigger,
    JsonType,
    JsonVariant,
    ActiveEnum,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
enum Wrapper {
    None,
    Sqlx,
    Anyhow,
    Context,
    Transparent,
    Formatted,
    Panic,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.users.registered")]
struct Registered {
    mistake: Mistake,
    wrapper: Wrapper,
}

#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct Transparent<E>(E);

#[derive(Debug, EnumIter, DeriveActiveEnum)]
#[sea_orm(rs_type = "String", db_type = "Text")]
enum Plan {
    #[sea_orm(string_value = "free")]
    Free,
}

fn insert(table: &str) -> String {
    format!(
        "INSERT INTO {table} VALUES ('{}')",
        VALUE.replace('\'', "''")
    )
}

fn wrap<E: std::error::Error + Send + Sync + 'static>(error: E, wrapper: Wrapper) -> HandlerError {
    match wrapper {
        Wrapper::None | Wrapper::Sqlx => error.into(),
        Wrapper::Anyhow => anyhow::Error::from(error).into(),
        Wrapper::Context => Err::<(), _>(error)
            .context("saving the user")
            .unwrap_err()
            .into(),
        Wrapper::Transparent => Transparent(error).into(),
        Wrapper::Formatted => HandlerError::retry(format!("saving the user: {error}")),
        Wrapper::Panic => panic!("saving the user: {error:?}"),
    }
}

#[handler(consumer = "users")]
async fn register(event: Registered, tx: &DatabaseTransaction) -> Result<(), HandlerError> {
    let Registered { mistake, wrapper } = event;
    let table = match mistake {
        Mistake::Duplicate => "users",
        Mistake::NoNumber => "ages",
        Mistake::Trigger => "guarded",
        Mistake::JsonType => {
            return Err(wrap(
                serde_json::from_value::<u8>(VALUE.into()).unwrap_err(),
                wrapper,
            ));
        }
        Mistake::JsonVariant => {
            return Err(wrap(
                serde_json::from_value::<Wrapper>(VALUE.into()).unwrap_err(),
                wrapper,
            ));
        }
        Mistake::ActiveEnum => {
            return Err(wrap(
                Plan::try_from_value(&VALUE.to_owned()).unwrap_err(),
                wrapper,
            ));
        }
    };
    Err(
        match (
            tx.execute_unprepared(&insert(table)).await.unwrap_err(),
            wrapper,
        ) {
            (DbErr::Exec(RuntimeErr::SqlxError(error)), Wrapper::Sqlx) => {
                std::sync::Arc::into_inner(error).unwrap().into()
            }
            (error, _) => wrap(error, wrapper),
        },
    )
}

/// Returns the statements that make each insert fail.
fn tables(backend: DbBackend) -> Vec<String> {
    let trigger: &[&str] = match backend {
        DbBackend::Postgres => &[
            "CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE '% has no credit', NEW.name; END $$",
            "CREATE TRIGGER refuse BEFORE INSERT ON guarded FOR EACH ROW EXECUTE FUNCTION refuse()",
        ],
        DbBackend::MySql => &[
            "CREATE TRIGGER refuse BEFORE INSERT ON guarded FOR EACH ROW SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = NEW.name",
        ],
        _ => &[
            "CREATE TRIGGER refuse BEFORE INSERT ON guarded BEGIN SELECT json_extract('{}', NEW.name); END",
        ],
    };
    let tables = [
        "CREATE TABLE users (email VARCHAR(99), CONSTRAINT one_email UNIQUE (email))",
        "CREATE TABLE ages (age INTEGER PRIMARY KEY)",
        "CREATE TABLE guarded (name VARCHAR(99))",
    ];
    let statements = tables.iter().chain(trigger).map(|sql| (*sql).to_owned());
    statements.chain([insert("users")]).collect()
}

async fn fail_in_each_way(database: Database) {
    use {Mistake as M, Wrapper as W};
    let db = database.fresh().await;
    let backend = db.connection.get_database_backend();
    for sql in tables(backend) {
        db.connection.execute_unprepared(&sql).await.unwrap();
    }
    let bus = Bus::new("shop", db.connection.clone());
    bus.migrate().await.unwrap();
    let tx = bus.begin().await.unwrap();
    let mut events = 0;
    for mistake in [
        M::Duplicate,
        M::NoNumber,
        M::Trigger,
        M::JsonType,
        M::JsonVariant,
        M::ActiveEnum,
    ] {
        for wrapper in [
            W::None,
            W::Sqlx,
            W::Anyhow,
            W::Context,
            W::Transparent,
            W::Formatted,
            W::Panic,
        ] {
            // The handler has made a text of its own trigger's message, which no rule can recognise.
            if !matches!((mistake, wrapper), (M::Trigger, W::Formatted)) {
                bus.publish(&tx, &Registered { mistake, wrapper })
                    .await
                    .unwrap();
                events += 1;
            }
        }
    }
    tx.commit().await.unwrap();

    let (log, _guard) = Log::of_this_thread(LevelFilter::INFO);
    let running = Running::start(bus.runtime().consumer(handlers![register]));
    let errors_with = async |text: &str| {
        let sql = format!(
            "SELECT COUNT(*) AS number FROM outbox_attempt WHERE first_error LIKE '%{text}%'"
        );
        numbers(&db.connection, &sql).await[0]
    };
    eventually("each handler has failed", DEADLINE, async || {
        errors_with("").await == events
    })
    .await;
    let health = format!("{:?}", running.health.report());
    running.stop().await;

    let lines = log.lines();
    assert!(
        lines.iter().any(|line| line.contains("the handler failed")),
        "{lines:#?}"
    );
    let leaks: Vec<_> = lines
        .iter()
        .chain([&health])
        .filter(|line| line.contains("secret"))
        .collect();
    assert!(leaks.is_empty(), "{leaks:#?}");
    assert_eq!(errors_with("secret").await, 0);
    let name = if backend == DbBackend::Sqlite {
        "users.email"
    } else {
        "one_email"
    };
    assert!(
        errors_with(name).await >= 6,
        "the constraint is named: {lines:#?}"
    );
}

/// `on_every_database!` would use several threads, and the log is that of one thread.
mod the_errors_of_libraries_lose_their_values_and_keep_their_names {
    use super::{Database, fail_in_each_way};

    #[tokio::test]
    async fn postgres() {
        fail_in_each_way(Database::Postgres).await;
    }

    #[tokio::test]
    async fn mariadb() {
        fail_in_each_way(Database::MariaDb).await;
    }

    #[tokio::test]
    async fn mysql() {
        fail_in_each_way(Database::MySql).await;
    }

    #[tokio::test]
    async fn sqlite() {
        fail_in_each_way(Database::Sqlite).await;
    }
}
