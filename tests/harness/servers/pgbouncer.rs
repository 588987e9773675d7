//! A connection pooler in front of PostgreSQL.

use rustix::process::Signal;

use crate::{
    DatabaseServer, Recipe, ServerProcess, WorkDir, program,
    startup::{restart, start_on_free_port},
    user::User,
};

/// A PgBouncer in transaction mode, which gives each transaction any of its connections; killed on
/// drop.
#[derive(Debug)]
pub struct PgBouncer {
    // Fields drop in order: the process ends before its directory goes.
    process: ServerProcess,
    _dir: WorkDir,
    port: u16,
    server: DatabaseServer,
}

impl PgBouncer {
    /// Starts one in front of the PostgreSQL server on a port of this machine.
    ///
    /// # Panics
    ///
    /// When PgBouncer is not installed or does not start.
    pub async fn start(postgres: u16) -> Self {
        Self::start_with(
            postgres,
            "pool_mode = transaction\nmax_prepared_statements = 200",
        )
        .await
    }

    /// The same with other lines for the mode and for prepared statements.
    ///
    /// # Panics
    ///
    /// As [`start`](Self::start).
    pub async fn start_with(postgres: u16, settings: &str) -> Self {
        // It refuses to run as root.
        let user = User::unprivileged("postgres");
        let dir = WorkDir::owned_by("pgbouncer", user);
        let recipe = |port| {
            let file = dir.path().join("pgbouncer.ini");
            let text = format!(
                "[databases]\n* = host=127.0.0.1 port={postgres} user=postgres\n\
                 [pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\n\
                 auth_type = any\n{settings}\n\
                 default_pool_size = 8\nmax_client_conn = 500\n\
                 ignore_startup_parameters = extra_float_digits\n"
            );
            std::fs::write(&file, text).expect("write the configuration of PgBouncer");
            let mut recipe = Recipe::new(program("pgbouncer", "pgbouncer"), dir.path());
            recipe.user = user;
            recipe.stop = Signal::INT;
            recipe.args([file])
        };
        let (process, port) = start_on_free_port(recipe, answers).await;
        Self {
            process,
            _dir: dir,
            port,
            server: server(port),
        }
    }

    /// The PostgreSQL server as it is seen through the pooler.
    #[must_use]
    pub fn server(&self) -> &DatabaseServer {
        &self.server
    }

    /// The pooler's log.
    #[must_use]
    pub fn log(&self) -> String {
        self.process.log()
    }

    /// Starts the pooler again on its port, killing it first.
    pub async fn restart(&self) {
        restart(&self.process, self.port, answers).await;
    }
}

fn server(port: u16) -> DatabaseServer {
    DatabaseServer::new(format!("postgres://postgres@127.0.0.1:{port}/postgres"))
}

async fn answers(port: u16) -> Result<(), String> {
    server(port).answers().await
}
