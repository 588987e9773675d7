//! PostgreSQL servers.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use rustix::process::Signal;
use tokio::sync::OnceCell;

use crate::{
    DatabaseServer, Recipe, ServerProcess, WorkDir, program,
    startup::{restart, start_on_free_port},
    template,
    user::User,
};

/// The variable that names the shared PostgreSQL server of a test run.
pub const POSTGRES_URL: &str = "OUTBOX_TEST_POSTGRES_URL";

/// The PostgreSQL server that the tests share: one of the run, or else one of this process.
pub async fn shared_postgres() -> &'static DatabaseServer {
    static SHARED: OnceCell<(Option<Postgres>, DatabaseServer)> = OnceCell::const_new();
    let (_, server) = SHARED
        .get_or_init(async || match std::env::var(POSTGRES_URL) {
            Ok(url) => (None, DatabaseServer::new(url)),
            Err(_) => {
                // Autovacuum would visit the database of each finished test, once a minute.
                let config = PostgresConfig::default().setting("autovacuum", "off");
                let own = Postgres::start_with(config).await;
                let server = own.server().clone();
                (Some(own), server)
            }
        })
        .await;
    server
}

/// How a PostgreSQL server is set up.
#[derive(Clone, Debug, Default)]
pub struct PostgresConfig {
    durable: bool,
    settings: Vec<String>,
}

impl PostgresConfig {
    /// Commits reach the disk (`fsync = on`), as in production; off by default for speed.
    #[must_use]
    pub fn durable(mut self) -> Self {
        self.durable = true;
        self
    }

    /// Adds a server setting.
    #[must_use]
    pub fn setting(mut self, name: &str, value: &str) -> Self {
        self.settings.push(format!("{name}={value}"));
        self
    }

    fn args(&self, port: u16) -> Vec<String> {
        let mut settings = vec![
            format!("port={port}"),
            "listen_addresses=127.0.0.1".to_owned(),
            // Relative to the data directory: no limit on the length of a path is met.
            "unix_socket_directories=.".to_owned(),
            "max_connections=300".to_owned(),
            "shared_buffers=64MB".to_owned(),
            // In files of the data directory, which go with it.
            "dynamic_shared_memory_type=mmap".to_owned(),
            "wal_level=logical".to_owned(),
            format!("fsync={}", if self.durable { "on" } else { "off" }),
        ];
        settings.extend(self.settings.iter().cloned());
        settings
            .into_iter()
            .flat_map(|setting| ["-c".to_owned(), setting])
            .collect()
    }
}

/// A separate PostgreSQL server for a test that breaks it; killed on drop.
#[derive(Debug)]
pub struct Postgres {
    // Fields drop in order: the process ends before what it used goes.
    process: ServerProcess,
    _memory: SharedMemory,
    _dir: WorkDir,
    port: u16,
    server: DatabaseServer,
}

impl Postgres {
    /// Starts a server with an empty cluster.
    pub async fn start() -> Self {
        Self::start_with(PostgresConfig::default()).await
    }

    /// Starts a server that is set up as `config` says.
    ///
    /// # Panics
    ///
    /// When PostgreSQL is not installed or does not start.
    pub async fn start_with(config: PostgresConfig) -> Self {
        let user = User::unprivileged("postgres");
        let dir = WorkDir::owned_by("postgres", user);
        let data = template::data_dir("postgres", &dir, user, move |data| init(data, user)).await;
        Self::start_in(dir, data, config, user).await
    }

    /// Starts a standby that streams the changes of this server.
    ///
    /// # Panics
    ///
    /// When it cannot copy this server, or does not start.
    pub async fn standby(&self) -> Self {
        let user = User::unprivileged("postgres");
        let dir = WorkDir::owned_by("postgres", user);
        let data = dir.path().join("data");
        let mut recipe = Recipe::new(program("postgres", "pg_basebackup"), dir.path());
        recipe.user = user;
        recipe = recipe.args(["--write-recovery-conf", "--checkpoint=fast", "--no-sync"]);
        recipe = recipe.args([format!("--pgdata={}", data.display())]);
        let from = format!("host=127.0.0.1 port={} user=postgres", self.port);
        recipe = recipe.args(["--dbname", &from]);
        tokio::task::spawn_blocking(move || template::run(recipe.command()))
            .await
            .expect("the data directory is copied");
        Self::start_in(dir, data, PostgresConfig::default(), user).await
    }

    async fn start_in(
        dir: WorkDir,
        data: PathBuf,
        config: PostgresConfig,
        user: Option<User>,
    ) -> Self {
        let recipe = |port| {
            let mut recipe = Recipe::new(program("postgres", "postgres"), dir.path());
            recipe.user = user;
            // On macOS the server does not start without a locale.
            recipe.envs.push(("LC_ALL".into(), "C".into()));
            // "Fast" shutdown: SIGTERM would wait for the clients.
            recipe.stop = Signal::INT;
            recipe
                .args(["-D".into(), data.clone()])
                .args(config.args(port))
        };
        let (process, port) = start_on_free_port(recipe, answers).await;
        Self {
            process,
            _memory: SharedMemory(data.join("postmaster.pid")),
            _dir: dir,
            port,
            server: server(port),
        }
    }

    /// Where the server listens.
    #[must_use]
    pub fn server(&self) -> &DatabaseServer {
        &self.server
    }

    /// The port on which it listens.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Creates an empty database and returns its URL.
    pub async fn create_database(&self) -> String {
        self.server.create_database().await
    }

    /// Kills the server as a power cut would.
    pub fn kill(&self) {
        self.process.kill();
    }

    /// Shuts the server down in an orderly way.
    pub async fn stop(&self) {
        self.process.terminate().await;
    }

    /// Starts the server again on its port with its data, killing it first if it runs.
    pub async fn restart(&self) {
        restart(&self.process, self.port, answers).await;
    }

    /// Stops the server in its tracks: connections stay open, nothing answers.
    pub fn freeze(&self) {
        self.process.freeze();
    }

    /// Lets a frozen server go on.
    pub fn thaw(&self) {
        self.process.thaw();
    }

    /// The last lines of the server's log.
    #[must_use]
    pub fn log_tail(&self) -> String {
        self.process.log_tail()
    }
}

/// The System V segment that a killed server leaves behind, named in its pid file.
#[derive(Debug)]
struct SharedMemory(PathBuf);

impl Drop for SharedMemory {
    fn drop(&mut self) {
        let pid_file = std::fs::read_to_string(&self.0).unwrap_or_default();
        // Line 7: the key and the id.
        let segment = pid_file.lines().nth(6);
        if let Some(id) = segment.and_then(|line| line.split_whitespace().nth(1)) {
            let _ = Command::new("ipcrm").args(["-m", id]).status();
        }
    }
}

fn server(port: u16) -> DatabaseServer {
    DatabaseServer::new(format!("postgres://postgres@127.0.0.1:{port}/postgres"))
}

async fn answers(port: u16) -> Result<(), String> {
    server(port).answers().await
}

fn init(data: &Path, user: Option<User>) {
    let mut recipe = Recipe::new(
        program("postgres", "initdb"),
        data.parent().expect("a parent directory"),
    );
    recipe.user = user;
    recipe = recipe.args(["--auth=trust", "--username=postgres", "--encoding=UTF8"]);
    recipe = recipe.args(["--locale=C", "--no-sync", "--no-instructions"]);
    template::run(recipe.args(["--pgdata".into(), data.to_owned()]).command());
}
