//! Handles messages from a queue in PostgreSQL with other libraries, as their documentation shows it. Each handler inserts one row.
//!
//! ```text
//! outbox-bench-peers LIBRARY URL WORKER_URL CONCURRENCY MESSAGES
//! ```
//!
//! The queue is filled through `URL`, and handled through `WORKER_URL`. The program prints how many messages were handled, and how
//! many per second. The table `effects` must exist.

use std::{
    env,
    error::Error,
    sync::atomic::{AtomicUsize, Ordering},
    time::{Duration, Instant},
};

mod with_apalis;
mod with_awa;
mod with_river;
mod with_ruststream;

type Outcome<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

const INSERT: &str = "INSERT INTO effects (number) VALUES (1)";
/// The body of a message: as long as that of the event in the benchmark.
const BODY: usize = 200;
/// A slow library handles only a part of the messages.
const LONGEST: Duration = Duration::from_millis(1500);

static HANDLED: AtomicUsize = AtomicUsize::new(0);

struct Run {
    url: String,
    worker_url: String,
    concurrency: usize,
    messages: usize,
}

impl Run {
    /// One connection per worker, and some for the library. PostgreSQL allows 100.
    fn connections(&self) -> u32 {
        self.concurrency.min(64) as u32 + 4
    }

    /// Returns the number of handled messages, and their number per second since the first one.
    async fn handled(&self) -> (usize, f64) {
        let count = || HANDLED.load(Ordering::Relaxed);
        while count() == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let (first, began) = (count(), Instant::now());
        while count() < self.messages && began.elapsed() < LONGEST {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let last = count();
        let handled = (last, (last - first) as f64 / began.elapsed().as_secs_f64());
        // `ruststream-sqlx` commits after its handler has counted the message.
        tokio::time::sleep(Duration::from_millis(30)).await;
        handled
    }
}

#[tokio::main]
async fn main() -> Outcome {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let [library, url, worker_url, concurrency, messages] = arguments.as_slice() else {
        return Err("usage: outbox-bench-peers LIBRARY URL WORKER_URL CONCURRENCY MESSAGES".into());
    };
    let run = Run {
        url: url.clone(),
        worker_url: worker_url.clone(),
        concurrency: concurrency.parse()?,
        messages: messages.parse()?,
    };
    let (handled, rate) = match library.as_str() {
        "apalis" => with_apalis::run(&run).await?,
        "awa" => with_awa::run(&run).await?,
        "riverqueue" => with_river::run(&run, false).await?,
        "riverqueue-tx" => with_river::run(&run, true).await?,
        "ruststream-sqlx" => with_ruststream::run(&run).await?,
        other => return Err(format!("`{other}` is not known").into()),
    };
    println!("{handled} {rate}");
    // The workers have no more to do, and need not end.
    std::process::exit(0);
}
