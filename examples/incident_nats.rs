//! Incident 5 of the runbook in `examples/incidents.md`: NATS loses its last minute.
//!
//! ```text
//! cargo run --features nats --example incident-nats
//! ```
//!
//! Needs `nats-server` in the PATH, or its path in NATS_SERVER.

use std::{
    env, fs,
    io::{BufRead, BufReader, Write},
    net::{TcpListener, TcpStream},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

use outbox::{
    BoxError, Bus, IntegrationEvent, JetStream, Running, StreamSpec,
    admin::{Action, Component},
    handler, handlers,
};
use sea_orm::{ConnectionTrait, Database, DatabaseConnection, DatabaseTransaction, DbErr, raw_sql};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders.placed")]
struct OrderPlaced {
    order: usize,
}

#[handler(consumer = "shipping")]
async fn ship(event: OrderPlaced, tx: &DatabaseTransaction) -> Result<(), DbErr> {
    let order = event.order as i64;
    let insert = raw_sql!(Sqlite, "INSERT INTO shipments VALUES ({order})");
    tx.execute_raw(insert).await?;
    Ok(())
}

/// A server whose files are in `dir`.
#[derive(Debug)]
struct Nats {
    program: PathBuf,
    dir: PathBuf,
    port: u16,
    server: Option<Child>,
}

impl Nats {
    fn start(&mut self) -> Result<(), BoxError> {
        let mut command = Command::new(&self.program);
        command.args([
            "-js",
            "-a",
            "127.0.0.1",
            "-p",
            &self.port.to_string(),
            "-sd",
        ]);
        let server = command.arg(&self.dir).stderr(Stdio::null()).spawn()?;
        self.server = Some(server);
        Ok(())
    }

    /// Waits until everything is in its files.
    fn stop(&mut self) -> Result<(), BoxError> {
        if let Some(mut server) = self.server.take() {
            Command::new("kill").arg(server.id().to_string()).status()?;
            server.wait()?;
        }
        Ok(())
    }
}

impl Drop for Nats {
    fn drop(&mut self) {
        // Nothing can be done about an error here.
        let _ = self.stop();
    }
}

fn copy(from: &Path, to: &Path) -> Result<(), BoxError> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let to = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy(&entry.path(), &to)?;
        } else {
            fs::copy(entry.path(), to)?;
        }
    }
    Ok(())
}

/// A shop whose broker has lost half of the orders.
#[derive(Debug)]
pub struct Incident {
    /// The text of the alert.
    pub alert: &'static str,
    /// Where the command `outbox` connects.
    pub database_url: String,
    /// Its NATS server.
    pub nats_url: String,
    db: DatabaseConnection,
    running: Running,
    _nats: Nats,
}

const ORDERS: usize = 100;

impl Incident {
    /// Prepares the incident in an empty folder. NATS listens on `port`.
    pub async fn prepare(folder: &Path, nats_server: PathBuf, port: u16) -> Result<Self, BoxError> {
        let database_url = format!("sqlite://{}?mode=rwc", folder.join("incident.db").display());
        let db = Database::connect(&database_url).await?;
        db.execute_unprepared("CREATE TABLE shipments (order_id INTEGER NOT NULL)")
            .await?;
        let bus = Bus::new("shop", db.clone());
        bus.migrate().await?;
        let mut nats = Nats {
            program: nats_server,
            dir: folder.join("nats"),
            port,
            server: None,
        };
        nats.start()?;
        let nats_url = format!("nats://127.0.0.1:{port}");
        let broker = JetStream::builder().stream(StreamSpec::new("SHOP", ["shop.>"]));
        let broker = broker.connect(&nats_url).await?;
        let admin = bus.admin().broker(broker.clone());
        let runtime = bus.runtime().broker(broker);
        let running = runtime.consumer(handlers![ship]).start().await?;

        place(&bus, 0..ORDERS / 2).await?;
        while shipped(&db).await? < ORDERS / 2 {
            sleep(Duration::from_millis(100)).await;
        }
        nats.stop()?;
        let saved = folder.join("saved");
        copy(&nats.dir, &saved)?;
        nats.start()?;
        let pause = Action::Pause(Component::Consumer("shipping".to_owned()));
        admin.run(pause, "bob", "the warehouse moves").await?;
        while !running
            .health()
            .report()
            .consumers
            .iter()
            .any(|consumer| consumer.paused)
        {
            sleep(Duration::from_millis(100)).await;
        }
        place(&bus, ORDERS / 2..ORDERS).await?;
        publish_without_outbox(port)?;
        // Waits until the runtime has counted these messages in the stream.
        let counted = || {
            raw_sql!(
                Sqlite,
                "SELECT 1 FROM outbox_loss WHERE checkpoint LIKE '%\"last_sequence\":101,%'"
            )
        };
        while db.query_one_raw(counted()).await?.is_none() {
            sleep(Duration::from_millis(100)).await;
        }
        // The power fails before the last minute is on the disk.
        nats.stop()?;
        fs::remove_dir_all(&nats.dir)?;
        copy(&saved, &nats.dir)?;
        nats.start()?;
        Ok(Self {
            alert: "OutboxMessagesLost",
            database_url,
            nats_url,
            db,
            running,
            _nats: nats,
        })
    }

    /// Whether each order is shipped.
    pub async fn is_over(&self) -> Result<bool, BoxError> {
        Ok(self.running.health().report().live && shipped(&self.db).await? == ORDERS)
    }
}

async fn place(bus: &Bus, orders: std::ops::Range<usize>) -> Result<(), BoxError> {
    let events: Vec<_> = orders.map(|order| OrderPlaced { order }).collect();
    bus.transaction(async |tx| -> Result<(), BoxError> {
        bus.publish_all(tx, &events).await?;
        Ok(())
    })
    .await
}

/// No relay can publish this message again. It has the consumer's subject, because only then is its loss certain to count.
fn publish_without_outbox(port: u16) -> Result<(), BoxError> {
    let mut nats = TcpStream::connect(("127.0.0.1", port))?;
    nats.write_all(b"CONNECT {}\r\nPUB shop.orders.placed 2\r\n{}\r\nPING\r\n")?;
    let mut answers = BufReader::new(nats).lines().map_while(Result::ok);
    Ok(answers
        .find(|line| line == "PONG")
        .map(drop)
        .ok_or("NATS did not answer")?)
}

async fn shipped(db: &DatabaseConnection) -> Result<usize, BoxError> {
    let sql = "SELECT DISTINCT order_id FROM shipments";
    let rows = db.query_all_raw(sea_orm::Statement::from_string(
        db.get_database_backend(),
        sql,
    ));
    Ok(rows.await?.len())
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let folder = env::temp_dir().join("incident-nats");
    if folder.exists() {
        fs::remove_dir_all(&folder)?;
    }
    fs::create_dir_all(&folder)?;
    let nats_server = env::var_os("NATS_SERVER").unwrap_or_else(|| "nats-server".into());
    let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
    let incident = Incident::prepare(&folder, nats_server.into(), port).await?;
    println!("NATS has lost its last minute. Alert: {}", incident.alert);
    println!("Find out what is wrong, and repair it, in another terminal:");
    println!("  export DATABASE_URL={}", incident.database_url);
    println!("  cargo run --features cli -- check");
    while !incident.is_over().await? {
        sleep(Duration::from_millis(100)).await;
    }
    println!("Every order is shipped. The shop runs until you press Ctrl+C.");
    std::future::pending().await
}
