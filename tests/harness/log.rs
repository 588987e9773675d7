//! Captures the log, for tests that read it.

use std::{
    io,
    sync::{Arc, LazyLock},
};

use parking_lot::Mutex;
use tracing::{
    Dispatch,
    subscriber::{DefaultGuard, NoSubscriber},
};
use tracing_subscriber::{filter::LevelFilter, fmt::format::FmtSpan, util::SubscriberInitExt};

/// If only one subscriber lives, tracing asks that of the thread which comes to a line first, and remembers the
/// answer for all threads: "never" if that thread has none. With a second one it asks them all.
static SECOND: LazyLock<Dispatch> = LazyLock::new(|| Dispatch::new(NoSubscriber::new()));

/// The log of one thread: of a whole test, if it runs in a runtime of one thread.
#[derive(Debug, Clone, Default)]
pub struct Log(Arc<Mutex<Vec<u8>>>);

impl Log {
    /// Collects what this thread logs at `level` and above until the guard is dropped, ends of spans
    /// included.
    #[must_use]
    pub fn of_this_thread(level: LevelFilter) -> (Self, DefaultGuard) {
        LazyLock::force(&SECOND);
        let log = Self::default();
        let writer = log.clone();
        let subscriber = tracing_subscriber::fmt()
            .with_ansi(false)
            .with_max_level(level)
            .with_span_events(FmtSpan::CLOSE)
            .with_writer(move || writer.clone())
            .finish();
        (log, subscriber.set_default())
    }

    /// The lines so far, without the warnings about the features `metrics` and `opentelemetry`. The tests enable both,
    /// and most of them install no recorder and no layer.
    #[must_use]
    pub fn lines(&self) -> Vec<String> {
        let mut lines = self.all_lines();
        lines.retain(|line| !line.contains("outbox's feature `"));
        if lines.is_empty() {
            lines.push(String::new());
        }
        lines
    }

    /// The lines so far. An empty log has one empty line.
    #[must_use]
    pub fn all_lines(&self) -> Vec<String> {
        let log = self.0.lock();
        let text = String::from_utf8(log.clone()).expect("a log in UTF-8");
        // Not `lines()`, which takes a carriage return for a part of the line's end.
        text.trim_end().split('\n').map(str::to_owned).collect()
    }
}

impl io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut log = self.0.lock();
        log.extend(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// An error with its causes, as the documentation tells to print it.
#[must_use]
pub fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text = format!("{text}: {error}");
        cause = error.source();
    }
    text
}

/// Prints the log of all threads if `RUST_LOG` is set.
pub(crate) fn print_if_asked() {
    if let Ok(filter) = tracing_subscriber::EnvFilter::try_from_default_env() {
        let _ = tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_test_writer()
            .try_init();
    }
}
