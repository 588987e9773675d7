//! NATS servers.

use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use async_nats::{Client, ConnectOptions, jetstream::Context};
use tokio::{io::AsyncReadExt, net::TcpStream, sync::OnceCell};
use uuid::Uuid;

use crate::{
    NatsConfig, Recipe, ServerProcess, WorkDir, eventually,
    startup::{restart, start_on_free_port},
    tools,
};

const PROGRAM: &str = "nats-server";

/// The variable that names the shared NATS server of a test run.
pub const NATS_URL: &str = "OUTBOX_TEST_NATS_URL";

/// The NATS server that the tests share: one of the run, or else one of this process.
///
/// Streams and subjects on it need names that no other test uses: see [`unique`].
pub async fn shared_nats() -> &'static Nats {
    static SHARED: OnceCell<(Option<NatsServer>, Nats)> = OnceCell::const_new();
    crate::use_test_periods();
    let (_, nats) = SHARED
        .get_or_init(async || match std::env::var(NATS_URL) {
            Ok(url) => (None, Nats { url }),
            Err(_) => {
                let own = NatsServer::start().await;
                let nats = own.nats().clone();
                (Some(own), nats)
            }
        })
        .await;
    nats
}

/// A name that begins with `prefix` and that no other test uses: good for a database, a stream,
/// a consumer, or a token of a subject.
#[must_use]
pub fn unique(prefix: &str) -> String {
    format!("{prefix}_{}", Uuid::new_v4().simple())
}

/// The address of a NATS server; it cannot break the server, so it may be that of a shared one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Nats {
    url: String,
}

impl Nats {
    /// The server's URL.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    /// A separate connection.
    ///
    /// # Panics
    ///
    /// When the server does not accept it.
    pub async fn connect(&self) -> Client {
        self.connect_with(ConnectOptions::new()).await
    }

    /// A separate connection with options, such as a user and password.
    ///
    /// # Panics
    ///
    /// When the server does not accept it.
    pub async fn connect_with(&self, options: ConnectOptions) -> Client {
        options.connect(&self.url).await.expect("connect to NATS")
    }

    /// JetStream over a separate connection.
    pub async fn jetstream(&self) -> Context {
        async_nats::jetstream::new(self.connect().await)
    }
}

/// A separate NATS server for a test that breaks it; killed on drop.
#[derive(Debug)]
pub struct NatsServer {
    // Fields drop in order: the process ends before its directory goes.
    process: ServerProcess,
    dir: WorkDir,
    port: u16,
    nats: Nats,
}

impl NatsServer {
    /// Starts a server with an empty JetStream store.
    pub async fn start() -> Self {
        Self::start_with(NatsConfig::default()).await
    }

    /// Starts a server that is set up as `config` says.
    ///
    /// # Panics
    ///
    /// When nats-server is not installed or does not start.
    pub async fn start_with(config: NatsConfig) -> Self {
        crate::log::print_if_asked();
        crate::use_test_periods();
        let dir = WorkDir::new("nats");
        let recipe = |port| {
            let file = dir.path().join("nats.conf");
            let text = config.text(port, &dir.path().join("store"));
            std::fs::write(&file, text).expect("write the NATS configuration");
            // Through a link, so that another version can take its place.
            point_to(dir.path(), config.oldest);
            Recipe::new(dir.path().join(PROGRAM), dir.path()).args(["--config".into(), file])
        };
        let is_up = async |port| match config.is_silent() {
            true => TcpStream::connect(("127.0.0.1", port))
                .await
                .map(drop)
                .map_err(|error| error.to_string()),
            false => answers(port).await,
        };
        let (process, port) = start_on_free_port(recipe, is_up).await;
        let nats = Nats {
            url: format!("nats://127.0.0.1:{port}"),
        };
        Self {
            process,
            dir,
            port,
            nats,
        }
    }

    /// Where the server listens.
    #[must_use]
    pub fn nats(&self) -> &Nats {
        &self.nats
    }

    /// Kills the server as a power cut would.
    pub fn kill(&self) {
        self.process.kill();
    }

    /// Shuts the server down in an orderly way.
    pub async fn stop(&self) {
        self.process.terminate().await;
    }

    /// Starts the server again on its port with its streams, killing it first if it runs.
    pub async fn restart(&self) {
        restart(&self.process, self.port, answers).await;
    }

    /// Kills the server, and starts the current version of it with its streams.
    pub async fn upgrade(&self) {
        self.kill();
        point_to(self.dir.path(), false);
        self.restart().await;
    }

    /// Kills the server and starts it again without any stream.
    ///
    /// # Panics
    ///
    /// When the store cannot be removed.
    pub async fn wipe(&self) {
        self.kill();
        let store = self.dir.path().join("store");
        if store.exists() {
            std::fs::remove_dir_all(store).expect("remove the JetStream store");
        }
        self.restart().await;
    }

    /// Waits until the message that contains `text` is in the server's files. The server writes a message a moment after
    /// it has confirmed it.
    ///
    /// # Panics
    ///
    /// When that takes too long.
    pub async fn await_written(&self, text: &str) {
        let store = self.dir.path().join("store");
        eventually(
            "the message in the server's files",
            Duration::from_secs(30),
            async || contains(&store, text.as_bytes()).unwrap_or_default(),
        )
        .await;
    }

    /// Remembers what is in the server's files now, for [`lose_since_saved`](Self::lose_since_saved).
    ///
    /// # Panics
    ///
    /// When the store cannot be copied.
    pub fn save(&self) {
        let (store, saved) = (self.dir.path().join("store"), self.dir.path().join("saved"));
        if saved.exists() {
            std::fs::remove_dir_all(&saved).expect("remove the earlier copy");
        }
        copy_directory(&store, &saved).expect("copy the JetStream store");
    }

    /// Kills the server and starts it again with what [`save`](Self::save) remembered: as after a power
    /// cut that came before anything later had been synced.
    ///
    /// # Panics
    ///
    /// When the store cannot be put back.
    pub async fn lose_since_saved(&self) {
        self.kill();
        let (store, saved) = (self.dir.path().join("store"), self.dir.path().join("saved"));
        std::fs::remove_dir_all(&store).expect("remove the JetStream store");
        copy_directory(&saved, &store).expect("put the JetStream store back");
        self.restart().await;
    }

    /// Puts the messages of all streams back to what [`save`](Self::save) remembered, but not their consumers:
    /// as after a power cut at which a consumer's position had been synced and the last messages had not.
    ///
    /// # Panics
    ///
    /// When the messages cannot be put back.
    pub async fn lose_messages_since_saved(&self) {
        // In an orderly way, so that the consumers' positions are in their files.
        self.stop().await;
        let streams = "jetstream/$G/streams";
        let store = self.dir.path().join("store").join(streams);
        let saved = self.dir.path().join("saved").join(streams);
        for stream in std::fs::read_dir(&saved).expect("read the saved streams") {
            let name = stream.expect("a stream").file_name();
            let messages = store.join(&name).join("msgs");
            std::fs::remove_dir_all(&messages).expect("remove the messages");
            copy_directory(&saved.join(&name).join("msgs"), &messages)
                .expect("put the messages back");
        }
        self.restart().await;
    }

    /// Stops the server in its tracks: connections stay open, nothing answers.
    pub fn freeze(&self) {
        self.process.freeze();
    }

    /// Lets a frozen server go on.
    pub fn thaw(&self) {
        self.process.thaw();
    }

    /// The server's log.
    #[must_use]
    pub fn log(&self) -> String {
        self.process.log()
    }

    /// The last lines of the server's log.
    #[must_use]
    pub fn log_tail(&self) -> String {
        self.process.log_tail()
    }
}

/// Whether a file in `directory` contains `text`.
fn contains(directory: &Path, text: &[u8]) -> std::io::Result<bool> {
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        let found = if path.is_dir() {
            contains(&path, text)?
        } else {
            let bytes = std::fs::read(&path)?;
            bytes.windows(text.len()).any(|part| part == text)
        };
        if found {
            return Ok(true);
        }
    }
    Ok(false)
}

fn copy_directory(from: &Path, to: &Path) -> io::Result<()> {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let to = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_directory(&entry.path(), &to)?;
        } else {
            std::fs::copy(entry.path(), to)?;
        }
    }
    Ok(())
}

/// Whether a server greets on the port: it does so only once JetStream has recovered.
async fn answers(port: u16) -> Result<(), String> {
    let greeting = async {
        let mut connection = TcpStream::connect(("127.0.0.1", port)).await?;
        let mut greeting = [0; 5];
        connection.read_exact(&mut greeting).await?;
        std::io::Result::Ok(greeting)
    };
    let greeting = greeting.await.map_err(|error| error.to_string())?;
    if greeting == *b"INFO " {
        Ok(())
    } else {
        Err(format!("greeting {greeting:?}"))
    }
}

/// Lets the server's program in `dir` be the current version, or the oldest that is installed.
fn point_to(dir: &Path, oldest: bool) {
    let link = dir.join(PROGRAM);
    let _ = std::fs::remove_file(&link);
    let program = if oldest {
        tools::installed("nats", PROGRAM)
    } else {
        nats_server()
    };
    std::os::unix::fs::symlink(program, &link).expect("link nats-server");
}

/// The path of `nats-server`.
#[must_use]
pub fn nats_server() -> PathBuf {
    tools::program("nats", PROGRAM)
}
