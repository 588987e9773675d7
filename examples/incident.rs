//! Breaks a small shop, so that you can practise with the runbook in `examples/incidents.md`.
//!
//! ```text
//! cargo run --example incident -- 1
//! ```
//!
//! It prints what the alert says, and waits until you have found and repaired the fault. Needs only Rust.

use std::{
    env, fs,
    io::{self, BufRead},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use outbox::{BoxError, Bus, HandlerError, IntegrationEvent, Running, State, handler, handlers};
use sea_orm::{
    ConnectOptions, ConnectionTrait, Database, DatabaseConnection, DatabaseTransaction, raw_sql,
};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders.placed", key = customer)]
struct OrderPlaced {
    order: u32,
    customer: String,
}

#[derive(Debug, Clone, Default)]
struct Deploy {
    is_broken: Arc<AtomicBool>,
}

#[handler(consumer = "shipping")]
async fn ship(
    event: OrderPlaced,
    tx: &DatabaseTransaction,
    deploy: State<Deploy>,
) -> Result<(), HandlerError> {
    if deploy.is_broken.load(Relaxed) {
        return Err(HandlerError::reject(match event.order % 3 {
            0 => format!("no carrier is configured for order {}", event.order),
            _ => "column `weight` does not exist".to_owned(),
        }));
    }
    let order = event.order;
    let insert = raw_sql!(Sqlite, "INSERT INTO shipments VALUES ({order})");
    tx.execute_raw(insert).await?;
    Ok(())
}

/// A shop with a fault.
#[derive(Debug)]
pub struct Incident {
    number: u32,
    /// The text of the alert.
    pub alert: &'static str,
    /// The step that removes the cause, if the cause is outside outbox.
    pub fix: &'static str,
    /// How many orders will be shipped in the end.
    pub orders: usize,
    db: DatabaseConnection,
    deploy: Deploy,
    _running: Running,
}

impl Incident {
    /// Prepares an incident in a new SQLite file.
    pub async fn prepare(number: u32, file: &Path) -> Result<Self, BoxError> {
        if file.exists() {
            fs::remove_file(file)?;
        }
        let url = format!("sqlite://{}?mode=rwc", file.display());
        let db = Database::connect(&url).await?;
        db.execute_unprepared("CREATE TABLE shipments (order_id INTEGER NOT NULL)")
            .await?;
        let bus = Bus::new("shop", db.clone());
        bus.migrate().await?;
        let (alert, fix, orders) = match number {
            1 => ("OutboxDeadLetters", "deploy a corrected handler", 3000),
            2 => (
                "OutboxOperationFails",
                "grant the role its permission again",
                100,
            ),
            3 => (
                "OutboxOperationFails",
                "make room on the database's disk",
                300,
            ),
            4 => ("OutboxDeadLetters", "", 501),
            _ => return Err("there are the incidents 1 to 4".into()),
        };
        let customers = if number == 4 { 1 } else { orders };
        let events: Vec<_> = (0..orders)
            .map(|order| OrderPlaced {
                order,
                customer: format!("customer-{}", order % customers),
            })
            .collect();
        bus.transaction(async |tx| -> Result<(), BoxError> {
            bus.publish_all(tx, &events).await?;
            Ok(())
        })
        .await?;

        let deploy = Deploy::default();
        let mut own = db.clone();
        match number {
            1 => deploy.is_broken.store(true, Relaxed),
            // SQLite has no roles.
            2 => {
                let sql = "CREATE TRIGGER no_permission BEFORE INSERT ON outbox_lease BEGIN \
                           SELECT RAISE(ABORT, 'permission denied for table outbox_lease'); END";
                db.execute_unprepared(sql).await?;
            }
            3 => {
                let sql = "UPDATE outbox_event SET occurred_at = occurred_at - 120000000";
                db.execute_unprepared(sql).await?;
                let sql = "CREATE TABLE old_files AS SELECT zeroblob(20000000)";
                db.execute_unprepared(sql).await?;
                // The file cannot grow any more.
                let mut options = ConnectOptions::new(&url);
                options.map_sqlx_sqlite_opts(|options| options.pragma("max_page_count", "1"));
                own = Database::connect(options).await?;
            }
            _ => {
                let sql = "UPDATE outbox_event SET headers = 'edited by hand' WHERE seq = 1";
                db.execute_unprepared(sql).await?;
            }
        }
        let running = start(own, &deploy).await?;
        Ok(Self {
            number,
            alert,
            fix,
            // The broken event is discarded.
            orders: events.len() - usize::from(number == 4),
            db,
            deploy,
            _running: running,
        })
    }

    /// Removes the cause. What has failed meanwhile stays for the operator.
    pub async fn fix(&self) -> Result<(), BoxError> {
        match self.number {
            1 => self.deploy.is_broken.store(false, Relaxed),
            2 => {
                let sql = "DROP TRIGGER no_permission";
                self.db.execute_unprepared(sql).await?;
            }
            3 => {
                self.db.execute_unprepared("DROP TABLE old_files").await?;
            }
            _ => {}
        }
        Ok(())
    }

    /// How many orders are shipped.
    pub async fn shipped(&self) -> Result<usize, BoxError> {
        let sql = "SELECT DISTINCT order_id FROM shipments";
        let shipped = self.db.query_all_raw(sea_orm::Statement::from_string(
            self.db.get_database_backend(),
            sql,
        ));
        Ok(shipped.await?.len())
    }
}

async fn start(db: DatabaseConnection, deploy: &Deploy) -> Result<Running, BoxError> {
    let runtime = Bus::new("shop", db).runtime().state(deploy.clone());
    Ok(runtime
        .consumer(handlers![ship].messages_per_transaction(32))
        .start()
        .await?)
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let number = env::args().nth(1).and_then(|number| number.parse().ok());
    let file = env::temp_dir().join("incident.db");
    let incident = Incident::prepare(number.unwrap_or(1), &file).await?;
    println!("Alert: {}", incident.alert);
    println!("Find out what is wrong, in another terminal:");
    println!("  export DATABASE_URL=sqlite://{}", file.display());
    println!("  cargo run --features cli -- check");
    let began = Instant::now();
    if incident.fix.is_empty() {
        println!("Repair it with the command.");
    } else {
        println!("Press Enter to simulate this repair: {}.", incident.fix);
        // Blocks this thread only: the shop runs on others.
        tokio::task::spawn_blocking(|| io::stdin().lock().read_line(&mut String::new())).await??;
        incident.fix().await?;
        println!("Done. Repair the rest with the command.");
    }
    while incident.shipped().await? < incident.orders {
        sleep(Duration::from_millis(100)).await;
    }
    println!(
        "Every order is shipped, after {} s. The shop runs until you press Ctrl+C.",
        began.elapsed().as_secs()
    );
    std::future::pending().await
}
