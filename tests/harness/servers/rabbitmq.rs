//! A RabbitMQ server.

use std::{ffi::OsString, sync::Arc};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    process::Command,
    sync::OnceCell,
};

use crate::{
    Recipe, ServerProcess, WorkDir, free_port, program,
    startup::{restart, start_on_free_port},
};

/// The variable that names the shared RabbitMQ server of a test run.
pub const RABBITMQ_URL: &str = "OUTBOX_TEST_RABBITMQ_URL";

/// Erlang's schedulers spin while they wait, and its tables are sized for a million processes.
const ERLANG_FLAGS: &str =
    "+S 2:2 +SDcpu 1:1 +SDio 2 +sbwt none +sbwtdcpu none +sbwtdio none +P 65536 +Q 8192";

/// The RabbitMQ server that the tests share: one of the run, or else one of this process.
///
/// Each test needs an exchange that no other test uses: see [`unique`](crate::unique).
pub async fn shared_rabbitmq() -> &'static SharedRabbitMq {
    static SHARED: OnceCell<SharedRabbitMq> = OnceCell::const_new();
    let start = async || match std::env::var(RABBITMQ_URL) {
        Ok(url) => SharedRabbitMq { url, _own: None },
        Err(_) => {
            let own = Box::pin(RabbitMqServer::start()).await;
            SharedRabbitMq {
                url: own.url(),
                _own: Some(own),
            }
        }
    };
    SHARED.get_or_init(start).await
}

/// The address of a RabbitMQ server that a test must not break.
#[derive(Debug)]
pub struct SharedRabbitMq {
    url: String,
    _own: Option<RabbitMqServer>,
}

impl SharedRabbitMq {
    /// Where the server listens.
    #[must_use]
    pub fn url(&self) -> String {
        self.url.clone()
    }
}

/// A node of RabbitMQ; killed on drop.
#[derive(Debug)]
pub struct RabbitMqServer {
    // Fields drop in order: the processes end before their directory goes.
    process: ServerProcess,
    names: Arc<(ServerProcess, u16)>,
    node: String,
    dir: WorkDir,
    port: u16,
    envs: Vec<(OsString, OsString)>,
}

impl RabbitMqServer {
    /// Starts a server without queues.
    ///
    /// # Panics
    ///
    /// When RabbitMQ is not installed or does not start.
    pub async fn start() -> Self {
        Self::start_with("").await
    }

    /// The same with further lines of `rabbitmq.conf`.
    ///
    /// # Panics
    ///
    /// When RabbitMQ is not installed or does not start.
    pub async fn start_with(settings: &str) -> Self {
        Self::start_node(settings, None).await
    }

    /// Starts another node, and joins it to the cluster of this one.
    pub async fn add_node(&self) -> Self {
        let node = Self::start_node("", Some(Arc::clone(&self.names))).await;
        node.control(&["await_startup"]).await;
        node.control(&["join_cluster", &self.node]).await;
        node
    }

    /// The nodes of a cluster share Erlang's name server.
    async fn start_node(settings: &str, shared: Option<Arc<(ServerProcess, u16)>>) -> Self {
        let dir = WorkDir::new("rabbitmq");
        // The data can be in a small file system in memory.
        let settings = format!("disk_free_limit.absolute = 1MB\n{settings}\n");
        std::fs::write(dir.path().join("rabbitmq.conf"), settings).expect("write the settings");
        let server = program("rabbitmq", "rabbitmq-server");
        // A server in `PREFIX/lib/rabbitmq/sbin` has its Erlang in `PREFIX/bin`.
        let mut path = server.with_file_name("../../../bin:").into_os_string();
        path.push(std::env::var_os("PATH").unwrap_or_default());
        // Erlang's name server. The node would start one that outlives it.
        let names = |port: u16| {
            let mut recipe = Recipe::new("epmd", dir.path());
            recipe.envs.push(("PATH".into(), path.clone()));
            recipe.args(["-port", &port.to_string()])
        };
        let names = match shared {
            Some(names) => names,
            None => Arc::new(start_on_free_port(names, async |_| Ok(())).await),
        };
        let (names_port, distribution) = (names.1, free_port());
        let node = format!("test{distribution}@localhost");
        static COOKIE: std::sync::LazyLock<uuid::Uuid> =
            std::sync::LazyLock::new(uuid::Uuid::new_v4);
        let flags = format!("{ERLANG_FLAGS} -setcookie c{}", COOKIE.simple());
        let recipe = |port: u16| {
            let mut recipe = Recipe::new(&server, dir.path());
            let file = |name: &str| dir.path().join(name).into_os_string();
            recipe.envs = [
                ("HOME", dir.path().into()),
                ("PATH", path.clone()),
                ("ERL_EPMD_PORT", names_port.to_string().into()),
                ("RABBITMQ_CONF_ENV_FILE", "/dev/null".into()),
                ("RABBITMQ_CONFIG_FILE", file("rabbitmq")),
                ("RABBITMQ_DIST_PORT", distribution.to_string().into()),
                ("RABBITMQ_ENABLED_PLUGINS_FILE", file("plugins")),
                ("RABBITMQ_LOGS", "-".into()),
                ("RABBITMQ_LOG_BASE", file("log")),
                ("RABBITMQ_MNESIA_BASE", file("data")),
                ("RABBITMQ_NODENAME", node.clone().into()),
                ("RABBITMQ_NODE_IP_ADDRESS", "127.0.0.1".into()),
                ("RABBITMQ_NODE_PORT", port.to_string().into()),
                ("RABBITMQ_PID_FILE", file("pid")),
                ("RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS", flags.clone().into()),
                ("RABBITMQ_CTL_ERL_ARGS", flags.clone().into()),
            ]
            .map(|(name, value)| (name.into(), value))
            .into();
            recipe
        };
        let (process, port) = start_on_free_port(&recipe, answers).await;
        Self {
            envs: recipe(port).envs,
            process,
            names,
            node,
            dir,
            port,
        }
    }

    /// Where the server listens.
    #[must_use]
    pub fn url(&self) -> String {
        format!("amqp://127.0.0.1:{}", self.port)
    }

    /// Runs `rabbitmqctl`, and returns what it prints. Each call starts an Erlang, which takes a second.
    ///
    /// # Panics
    ///
    /// When the command fails.
    pub async fn control(&self, args: &[&str]) -> String {
        let mut command = Command::new(program("rabbitmq", "rabbitmqctl"));
        command.envs(self.envs.clone()).current_dir(self.dir.path());
        let output = command.args(args).output().await.expect("rabbitmqctl");
        assert!(output.status.success(), "rabbitmqctl {args:?}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Kills the server as a power cut would.
    pub fn kill(&self) {
        self.process.kill();
    }

    /// Starts the server again on its port with its queues.
    pub async fn restart(&self) {
        restart(&self.process, self.port, answers).await;
    }
}

/// Whether the server takes part in the handshake of AMQP 0.9.1. It accepts connections earlier.
async fn answers(port: u16) -> Result<(), String> {
    let answer = async {
        let mut connection = TcpStream::connect(("127.0.0.1", port)).await?;
        connection.write_all(b"AMQP\0\0\x09\x01").await?;
        connection.read_u8().await
    };
    answer.await.map(drop).map_err(|error| error.to_string())
}
