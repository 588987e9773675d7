//! Generates the load for a library, and measures its handlers. The program of the peers includes this file, too.
//!
//! A process prints one line after its warm-up, and then one line per period, until it is killed. A line has the number of all
//! handled messages, the period's rate, and the median and the 99th percentile of the period's latencies in milliseconds.

use std::{
    error::Error,
    sync::{
        Arc, LazyLock,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::{runtime::Handle, sync::Semaphore, time::sleep};

/// The result of any step.
pub(crate) type Outcome<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

pub(crate) const ORDER: &str = "INSERT INTO orders (note) VALUES ('an order')";
pub(crate) const EFFECT: &str = "INSERT INTO effects (number) VALUES (1)";
/// What autovacuum does for tables that are in use. Statistics of an empty table would cause bad plans.
pub(crate) const ANALYZE: &str = "DO $$ DECLARE t regclass; BEGIN \
    FOR t IN SELECT relid FROM pg_stat_user_tables WHERE pg_relation_size(relid) > 100000 \
    LOOP EXECUTE format('ANALYZE %s', t); END LOOP; END $$";

/// The bytes of text in a message. With its number, the JSON has about 256 bytes.
pub(crate) const BODY: usize = 226;
/// The connections that place orders.
pub(crate) const WRITERS: u32 = 32;

/// The orders of one of the [`Load::Turns`].
const TURN: usize = 2000;
/// The backlog at which the writers of [`Load::Highest`] wait. It is twice the highest number of workers.
const MAX_BACKLOG: usize = 1000;
const WARM_UP: Duration = Duration::from_millis(1500);

static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);
static HANDLED: AtomicUsize = AtomicUsize::new(0);
static LATENCIES: Mutex<Vec<f64>> = Mutex::new(Vec::new());
static ROOM: Semaphore = Semaphore::const_new(MAX_BACKLOG);
static TO_PLACE: Semaphore = Semaphore::const_new(0);

/// The settings of a process. They are its last argument, as JSON.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Run {
    /// For migrations, and to fill a backlog. It has no network delay.
    pub(crate) setup_url: String,
    pub(crate) url: String,
    /// How many handlers run at once.
    pub(crate) workers: u32,
    /// The connections of the library, including those of its handlers.
    pub(crate) connections: u32,
    pub(crate) load: Load,
    pub(crate) period: Duration,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Load {
    /// So many messages were committed before the start. The period ends with the last of them.
    Backlog(usize),
    /// The writers place orders as fast as possible, but the backlog cannot grow beyond [`MAX_BACKLOG`].
    Highest,
    /// So many orders per second. An order does not wait for the previous one.
    Fixed(u32),
    /// The writers place [`TURN`] orders for each line of the input. A period ends when these are handled.
    Turns,
    /// The process only handles messages.
    None,
}

pub(crate) trait Library: Send + Sync + 'static {
    /// Commits so many messages, and runs [`ANALYZE`].
    async fn fill(&self, messages: usize) -> Outcome;

    /// Commits an [`ORDER`] and a message in one transaction. The message carries `planned`.
    fn place(&self, planned: u64) -> impl Future<Output = Outcome> + Send;

    /// Starts the handlers in the background. Each one runs [`EFFECT`], and then calls [`handled`].
    async fn start(&self, run: &Run) -> Outcome;
}

/// Counts a message. `planned` is the time at which its order was due, in microseconds since [`EPOCH`].
pub(crate) fn handled(planned: u64) {
    let latency = EPOCH
        .elapsed()
        .saturating_sub(Duration::from_micros(planned));
    LATENCIES.lock().push(latency.as_secs_f64() * 1000.0);
    HANDLED.fetch_add(1, Ordering::Relaxed);
    ROOM.add_permits(1);
}

/// Runs a task. If the task fails, the process ends.
pub(crate) fn spawn(task: impl Future<Output = Outcome> + Send + 'static) {
    tokio::spawn(async {
        if let Err(error) = task.await {
            eprintln!("{error}");
            std::process::exit(1);
        }
    });
}

pub(crate) async fn drive(library: impl Library, run: &Run) -> Outcome {
    let (library, count) = (Arc::new(library), || HANDLED.load(Ordering::Relaxed));
    let (mut last, mut warm_up) = (usize::MAX, WARM_UP);
    if let Load::Backlog(messages) = run.load {
        library.fill(messages).await?;
        (last, warm_up) = (messages, Duration::ZERO);
    }
    library.start(run).await?;
    match run.load {
        Load::Highest => write_at_most(Semaphore::MAX_PERMITS, &library),
        Load::Turns => return take_turns(&library).await,
        Load::Fixed(rate) => write_at(rate, Arc::clone(&library)),
        Load::Backlog(_) | Load::None => {}
    }
    while count() == 0 && !matches!(run.load, Load::None) {
        sleep(Duration::from_millis(1)).await;
    }
    for period in std::iter::once(warm_up).chain(std::iter::repeat(run.period)) {
        let (first, began) = (count(), Instant::now());
        while count() < last && began.elapsed() < period {
            sleep(Duration::from_millis(10)).await;
        }
        if report(first, began) >= last {
            break;
        }
    }
    // The last effects may not be committed yet.
    std::future::pending().await
}

/// Prints the line of a period that has begun after `first` messages. Returns the number of all handled messages.
fn report(first: usize, began: Instant) -> usize {
    let (all, latencies) = (
        HANDLED.load(Ordering::Relaxed),
        std::mem::take(&mut *LATENCIES.lock()),
    );
    let rate = (all - first) as f64 / began.elapsed().as_secs_f64();
    println!(
        "{all} {rate} {} {}",
        quantile(&latencies, 0.5),
        quantile(&latencies, 0.99)
    );
    all
}

/// The first turn is the warm-up, and waits for no line.
async fn take_turns(library: &Arc<impl Library>) -> Outcome {
    write_at_most(0, library);
    let mut first = 0;
    loop {
        let began = Instant::now();
        TO_PLACE.add_permits(TURN);
        while HANDLED.load(Ordering::Relaxed) < first + TURN {
            sleep(Duration::from_millis(2)).await;
        }
        first = report(first, began);
        let line = tokio::task::spawn_blocking(|| std::io::stdin().lines().next()).await?;
        line.ok_or("the input has ended")??;
    }
}

fn write_at_most(orders: usize, library: &Arc<impl Library>) {
    TO_PLACE.add_permits(orders);
    (0..WRITERS).for_each(|_| spawn(write(Arc::clone(library))));
}

async fn write(library: Arc<impl Library>) -> Outcome {
    loop {
        TO_PLACE.acquire().await?.forget();
        ROOM.acquire().await?.forget();
        library
            .place(EPOCH.elapsed().as_micros().try_into()?)
            .await?;
    }
}

/// Uses a thread, because the timers of tokio would add up to two milliseconds to each latency.
fn write_at(rate: u32, library: Arc<impl Library>) {
    let (runtime, mut planned) = (Handle::current(), EPOCH.elapsed());
    std::thread::spawn(move || {
        let (_entered, mut random) = (runtime.enter(), fastrand::Rng::with_seed(1));
        loop {
            // Equal gaps would meet the polls of a library always in the same phase.
            planned += Duration::from_secs_f64(2.0 * random.f64() / f64::from(rate));
            std::thread::sleep(planned.saturating_sub(EPOCH.elapsed()));
            let library = Arc::clone(&library);
            spawn(async move { library.place(planned.as_micros().try_into()?).await });
        }
    });
}

/// The value below which this part of the values lies. Not a number if there are no values.
pub(crate) fn quantile(values: &[f64], part: f64) -> f64 {
    let mut values = values.to_vec();
    values.sort_by(f64::total_cmp);
    let index = (values.len() as f64 * part) as usize;
    values
        .get(index)
        .or(values.last())
        .copied()
        .unwrap_or(f64::NAN)
}
