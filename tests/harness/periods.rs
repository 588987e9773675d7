//! Shorter periods of the library, so that tests do not wait for its polls and reports.

use std::{collections::HashMap, env, sync::LazyLock, time::Duration};

pub use outbox_core::periods::Periods;
use parking_lot::RwLock;
use tokio::runtime::{Handle, Id};

/// If this variable is `short`, the tests have short periods. `tests/run` sets it. Benchmarks and soaks do not.
pub const PERIODS: &str = "OUTBOX_TEST_PERIODS";

/// The thresholds leave a busy machine some seconds beyond a heartbeat.
const SHORT: Periods = Periods {
    heartbeat: Duration::from_secs(2),
    early_heartbeat: Duration::from_secs(1),
    silent: Duration::from_secs(10),
    inactive: Duration::from_secs(10),
    copy_check: Duration::from_secs(7),
    consumer_watch: Duration::from_secs(2),
    service_watch: Duration::from_secs(2),
    outbox_backlog: Duration::from_secs(1),
    consumer_backlog: Duration::from_secs(1),
    dead_letter_count: Duration::from_secs(1),
    operator_requests: Duration::from_secs(1),
    flow: Duration::from_secs(5),
    replay_poll: Duration::from_secs(1),
    settings_check: Duration::from_secs(5),
    queue_repair: Duration::from_secs(5),
    held_walk: Duration::from_secs(1),
    stream_watch: Duration::from_secs(1),
    source_check: Duration::from_secs(2),
    replication_retry: Duration::from_secs(2),
    idle_connection: Duration::from_secs(5),
    failing: Duration::from_secs(8),
    recovery: Duration::from_secs(3),
    late: Duration::from_secs(16),
    gap: Duration::from_secs(5),
    database_ping: Duration::from_secs(4),
    missing_handler: Duration::from_secs(3),
    rollout: Duration::from_secs(10),
    ..Periods::DEFAULT
};

static ARE_SHORT: LazyLock<bool> =
    LazyLock::new(|| env::var(PERIODS).is_ok_and(|it| it == "short"));
/// `cargo test` runs many tests in one process, each on a separate runtime.
static OF_TESTS: LazyLock<RwLock<HashMap<Id, Periods>>> = LazyLock::new(RwLock::default);

/// Makes this process use the periods that [`PERIODS`] chooses. [`connect`](crate::connect) and the NATS servers call it.
pub fn use_test_periods() {
    Periods::replace(|| {
        let runtime = Handle::try_current().ok();
        let own = runtime.and_then(|runtime| OF_TESTS.read().get(&runtime.id()).copied());
        own.unwrap_or(if *ARE_SHORT { SHORT } else { Periods::DEFAULT })
    });
}

/// Changes the periods of the calling test, but not those of its child processes.
pub fn set_periods(change: impl FnOnce(&mut Periods)) {
    use_test_periods();
    let mut periods = Periods::current();
    change(&mut periods);
    OF_TESTS.write().insert(Handle::current().id(), periods);
}

/// As [`set_periods`], but only in a run with short periods. For a period that must stay long in the other tests.
pub fn shorten_periods(change: impl FnOnce(&mut Periods)) {
    if *ARE_SHORT {
        set_periods(change);
    }
}
