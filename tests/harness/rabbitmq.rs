//! A RabbitMQ server.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::startup::{restart, start_on_free_port};
use crate::{Recipe, ServerProcess, WorkDir, free_port, program};

/// A RabbitMQ server with one node; killed on drop.
#[derive(Debug)]
pub struct RabbitMqServer {
    // Fields drop in order: the processes end before their directory goes.
    process: ServerProcess,
    _names: ServerProcess,
    _dir: WorkDir,
    port: u16,
}

impl RabbitMqServer {
    /// Starts a server without queues.
    ///
    /// # Panics
    ///
    /// When RabbitMQ is not installed or does not start.
    pub async fn start() -> Self {
        let dir = WorkDir::new("rabbitmq");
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
        let (names, names_port) = start_on_free_port(names, async |_| Ok(())).await;
        let distribution = free_port();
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
                (
                    "RABBITMQ_NODENAME",
                    format!("test{names_port}@localhost").into(),
                ),
                ("RABBITMQ_NODE_IP_ADDRESS", "127.0.0.1".into()),
                ("RABBITMQ_NODE_PORT", port.to_string().into()),
                ("RABBITMQ_PID_FILE", file("pid")),
            ]
            .map(|(name, value)| (name.into(), value))
            .into();
            recipe
        };
        let (process, port) = start_on_free_port(recipe, answers).await;
        Self {
            process,
            _names: names,
            _dir: dir,
            port,
        }
    }

    /// Where the server listens.
    #[must_use]
    pub fn url(&self) -> String {
        format!("amqp://127.0.0.1:{}", self.port)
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
