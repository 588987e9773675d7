//! MySQL and MariaDB servers.

use std::path::Path;

use tokio::sync::OnceCell;

use crate::{
    Database, DatabaseServer, Recipe, ServerProcess, WorkDir, program,
    startup::{restart, start_on_free_port},
    template,
    user::User,
};

/// The variable that names the shared MariaDB server of a test run.
pub const MARIADB_URL: &str = "OUTBOX_TEST_MARIADB_URL";
/// The variable that names the shared MySQL server of a test run.
pub const MYSQL_URL: &str = "OUTBOX_TEST_MYSQL_URL";

/// The MySQL or MariaDB server that the tests share: one of the run, or else one of this process.
pub async fn shared_mysql(kind: Database) -> &'static DatabaseServer {
    static MARIADB: OnceCell<(Option<MySql>, DatabaseServer)> = OnceCell::const_new();
    static MYSQL: OnceCell<(Option<MySql>, DatabaseServer)> = OnceCell::const_new();
    let (shared, variable) = match kind {
        Database::MariaDb => (&MARIADB, MARIADB_URL),
        _ => (&MYSQL, MYSQL_URL),
    };
    let (_, server) = shared
        .get_or_init(async || match std::env::var(variable) {
            Ok(url) => (None, DatabaseServer::new(url)),
            Err(_) => {
                let own = MySql::start(kind).await;
                let server = own.server().clone();
                (Some(own), server)
            }
        })
        .await;
    server
}

/// How a MySQL or MariaDB server is set up.
#[derive(Clone, Debug, Default)]
pub struct MySqlConfig {
    durable: bool,
    settings: Vec<String>,
}

impl MySqlConfig {
    /// Commits reach the disk (`innodb_flush_log_at_trx_commit = 1`), as in production; they
    /// survive only the server's own death by default, for speed.
    #[must_use]
    pub fn durable(mut self) -> Self {
        self.durable = true;
        self
    }

    /// Adds a server setting.
    #[must_use]
    pub fn setting(mut self, name: &str, value: &str) -> Self {
        self.settings.push(format!("--{name}={value}"));
        self
    }

    fn args(&self, port: u16) -> Vec<String> {
        let flush = if self.durable { 1 } else { 2 };
        let mut args = vec![
            format!("--port={port}"),
            "--bind-address=127.0.0.1".to_owned(),
            // Relative to the data directory: no limit on the length of a path is met.
            "--socket=server.sock".to_owned(),
            "--pid-file=server.pid".to_owned(),
            "--max-connections=500".to_owned(),
            "--character-set-server=utf8mb4".to_owned(),
            "--collation-server=utf8mb4_unicode_ci".to_owned(),
            "--innodb-buffer-pool-size=64M".to_owned(),
            // Each test creates fifteen tables.
            format!("--innodb-file-per-table={}", u8::from(self.durable)),
            format!("--innodb-flush-log-at-trx-commit={flush}"),
        ];
        args.extend(self.settings.iter().cloned());
        args
    }
}

/// A private MySQL or MariaDB server for a test that breaks it; killed on drop.
#[derive(Debug)]
pub struct MySql {
    // Fields drop in order: the process ends before its directory goes.
    process: ServerProcess,
    _dir: WorkDir,
    port: u16,
    server: DatabaseServer,
}

impl MySql {
    /// Starts a server without data.
    pub async fn start(kind: Database) -> Self {
        Self::start_with(kind, MySqlConfig::default()).await
    }

    /// Starts a server that is set up as `config` says.
    ///
    /// # Panics
    ///
    /// When the server is not installed or does not start.
    pub async fn start_with(kind: Database, config: MySqlConfig) -> Self {
        let (tool, name) = match kind {
            Database::MariaDb => ("mariadb", "mariadbd"),
            Database::MySql => ("mysql", "mysqld"),
            _ => panic!("{kind:?} is neither MySQL nor MariaDB"),
        };
        let user = User::unprivileged("mysql");
        let dir = WorkDir::owned_by(tool, user);
        let data = template::data_dir(tool, &dir, user, move |data| init(kind, data, user)).await;
        let recipe = |port| {
            let mut recipe = Recipe::new(program(tool, name), dir.path());
            recipe.user = user;
            recipe.args(base_args(kind, &data)).args(config.args(port))
        };
        let (process, port) = start_on_free_port(recipe, answers).await;
        Self {
            process,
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

fn server(port: u16) -> DatabaseServer {
    DatabaseServer::new(format!("mysql://root@127.0.0.1:{port}/mysql"))
}

async fn answers(port: u16) -> Result<(), String> {
    server(port).answers().await
}

/// The arguments of both the server and the creation of its data directory.
fn base_args(kind: Database, data: &Path) -> Vec<String> {
    let dir = data.parent().expect("a parent directory");
    let mut args = vec![
        "--no-defaults".to_owned(),
        format!("--datadir={}", data.display()),
        // A starting server deletes the temporary tables that it finds, even those of other servers.
        format!("--tmpdir={}", dir.display()),
    ];
    let specific: &[&str] = match kind {
        Database::MariaDb => &["--innodb-log-file-size=32M", "--skip-name-resolve"],
        _ => &[
            "--innodb-redo-log-capacity=32M",
            "--mysqlx=OFF",
            "--performance-schema=OFF",
            // TLS is slow in a build without optimizations.
            "--tls-version=",
            // These threads spin, and take the processors from the tests.
            "--innodb-log-writer-threads=OFF",
        ],
    };
    args.extend(specific.iter().map(|&arg| arg.to_owned()));
    args
}

/// Makes a data directory whose root has no password, for connections over TCP too.
fn init(kind: Database, data: &Path, user: Option<User>) {
    let (program, args): (_, &[&str]) = match kind {
        Database::MariaDb => (
            program("mariadb", "mariadb-install-db"),
            &["--auth-root-authentication-method=normal", "--skip-test-db"],
        ),
        _ => (program("mysql", "mysqld"), &["--initialize-insecure"]),
    };
    let mut recipe = Recipe::new(program, data.parent().expect("a parent directory"));
    recipe.user = user;
    template::run(recipe.args(base_args(kind, data)).args(args).command());
}
