//! Killing a service at each step, to see whether it loses or repeats anything.

use std::{
    collections::BTreeMap,
    env, fmt, fs,
    panic::AssertUnwindSafe,
    path::{Path, PathBuf},
    process::{self, Command, Stdio},
    sync::OnceLock,
    thread,
    time::{Duration, Instant, SystemTime},
};

use futures_util::FutureExt;
use outbox_core::failpoint;
use outbox_seaorm::{SeaOrm, SeaOrmBuilder};
use parking_lot::Mutex;
use sea_orm::{Database, DatabaseConnection};

use super::Test;
use crate::{BoxError, Bus, BusBuilder, Runtime, causes::with_causes};

/// Environment variables for the process that is killed: its database file, the step, and the number of the call.
const FILE: &str = "OUTBOX_CRASH_FILE";
const PLACE: &str = "OUTBOX_CRASH_PLACE";
const CALL: &str = "OUTBOX_CRASH_CALL";
/// How long a process may run.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The other process continues so much later. The lease and the reservations of the killed one have ended then.
const LATER: Duration = Duration::from_hours(1);

/// A service and its user's actions, for a test with crashes.
pub trait Scenario {
    /// Creates the service's own tables in an empty SQLite database.
    fn prepare(&self, db: &DatabaseConnection) -> impl Future<Output = Result<(), BoxError>>;

    /// Adds the settings of the service's bus, such as `bus.forward_header("tenant")`. The default adds none.
    fn configure(&self, bus: BusBuilder) -> BusBuilder {
        bus
    }

    /// Builds the service's runtime, as its `main` does. Its broker is the one in the database.
    fn service(&self, bus: &Bus) -> Runtime;

    /// Does what users do, for example places an order. The process can die at any moment.
    fn act(&self, bus: &Bus) -> impl Future<Output = Result<(), BoxError>>;

    /// Checks what must be true after each crash, for example that each order has one shipment. Returns an error if it is not.
    fn check(&self, db: &DatabaseConnection) -> impl Future<Output = Result<(), BoxError>>;
}

/// The check has failed after some crashes.
#[derive(thiserror::Error)]
#[error("{}", .0.join("\n"))]
pub struct CrashError(Vec<String>);

/// A test prints this if it calls `unwrap`.
impl fmt::Debug for CrashError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\n{self}")
    }
}

/// Runs a scenario again and again. Each run kills the process at a different step: after each write of outbox, after each begin and commit
/// of its transactions, and after each handler has returned. Then another process continues the work, and your check runs. Returns the
/// number of runs. It grows with the number of messages, so keep the scenario small.
///
/// Each run has a new database file. Memory does not survive a crash, so a fake of another system must store its calls: in the database
/// if the handler has no transaction, or else in a file beside the database. `PRAGMA database_list` returns the path.
///
/// Call it in a separate test. It starts the same test in other processes.
///
/// ```no_run
/// use outbox::{BoxError, Bus, Runtime, handlers, testing::{Scenario, crash_everywhere}};
/// use sea_orm::DatabaseConnection;
///
/// # async fn create_tables(db: &DatabaseConnection) -> Result<(), BoxError> { Ok(()) }
/// # async fn place_order(bus: &Bus) -> Result<(), BoxError> { Ok(()) }
/// # async fn count_orders(db: &DatabaseConnection) -> Result<u64, BoxError> { Ok(0) }
/// # async fn count_shipments(db: &DatabaseConnection) -> Result<u64, BoxError> { Ok(0) }
/// # #[derive(serde::Serialize, serde::Deserialize, outbox::IntegrationEvent)]
/// # #[event(subject = "shop.orders.placed")]
/// # struct OrderPlaced { order_id: u64 }
/// # #[outbox::handler(consumer = "shipping")]
/// # async fn ship(event: OrderPlaced) -> Result<(), outbox::HandlerError> { Ok(()) }
/// struct Shipping;
///
/// impl Scenario for Shipping {
///     async fn prepare(&self, db: &DatabaseConnection) -> Result<(), BoxError> {
///         create_tables(db).await
///     }
///     fn service(&self, bus: &Bus) -> Runtime {
///         bus.runtime().consumer(handlers![ship])
///     }
///     async fn act(&self, bus: &Bus) -> Result<(), BoxError> {
///         place_order(bus).await
///     }
///     async fn check(&self, db: &DatabaseConnection) -> Result<(), BoxError> {
///         assert_eq!(count_orders(db).await?, count_shipments(db).await?);
///         Ok(())
///     }
/// }
///
/// # /*
/// #[tokio::test]
/// # */
/// async fn each_order_is_shipped_once() {
///     crash_everywhere(&Shipping).await.unwrap();
/// }
/// ```
///
/// # Errors
///
/// [`CrashError`] says after which steps the check failed.
pub async fn crash_everywhere(scenario: &impl Scenario) -> Result<usize, CrashError> {
    let failed = |error: BoxError| CrashError(vec![with_causes(error.as_ref())]);
    // The harness names the thread of a test after it.
    let name = thread::current().name().unwrap_or_default().to_owned();
    let call = {
        let mut calls = CALLS.lock();
        let call = calls.entry(name.clone()).or_default();
        *call += 1;
        *call
    };
    if let Some(file) = env::var_os(FILE) {
        // This is a process that is to be killed. The test can call this function several times.
        if env::var(CALL).ok().and_then(|call| call.parse().ok()) != Some(call) {
            return Ok(usize::MAX);
        }
        let ended = run(scenario, Path::new(&file), None).await;
        if let Err(error) = ended {
            let _ = fs::write(problem(Path::new(&file)), with_causes(error.as_ref()));
            process::exit(1);
        }
        process::exit(0);
    }
    let folder = env::temp_dir().join(format!("outbox-crash-{}", uuid()));
    fs::create_dir_all(&folder).map_err(|error| failed(error.into()))?;
    let test = Caller {
        name,
        call: call.to_string(),
    };
    let walked = walk(scenario, &test, &folder).await;
    // Temporary files that stay do no harm.
    let _ = fs::remove_dir_all(&folder);
    let (places, failures) = walked.map_err(failed)?;
    if failures.is_empty() {
        Ok(places)
    } else {
        Err(CrashError(failures))
    }
}

fn uuid() -> String {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    format!("{}-{}", process::id(), now.unwrap_or_default().as_nanos())
}

/// How often each test has called [`crash_everywhere`].
static CALLS: Mutex<BTreeMap<String, usize>> = Mutex::new(BTreeMap::new());

/// The arguments that start the same test in another process.
struct Caller {
    name: String,
    call: String,
}

/// The number of places, and what was wrong.
async fn walk(
    scenario: &impl Scenario,
    test: &Caller,
    folder: &Path,
) -> Result<(usize, Vec<String>), BoxError> {
    let whole = folder.join("whole.db");
    prepare(scenario, &whole).await?;
    kill_at(test, &whole, "")?;
    let places = fs::read_to_string(list(&whole)).map_err(|_| {
        format!(
            "`{}` is not the name of a test: call `crash_everywhere` in the test itself, not in another task or thread",
            test.name
        )
    })?;
    let db = open(&whole).await?;
    let checked = checked(scenario, &db).await;
    checked.map_err(|error| format!("without a crash: {}", with_causes(error.as_ref())))?;
    let places: Vec<(PathBuf, &str)> = places
        .lines()
        .enumerate()
        .map(|(number, place)| (folder.join(format!("{number}.db")), place))
        .collect();
    for (file, _) in &places {
        prepare(scenario, file).await?;
    }
    let at_once = thread::available_parallelism().map_or(1, usize::from);
    let (mut failures, mut reached) = (Vec::new(), 0);
    for places in places.chunks(at_once) {
        thread::scope(|scope| -> Result<(), BoxError> {
            let killing: Vec<_> = places
                .iter()
                .map(|(file, place)| scope.spawn(move || kill_at(test, file, place)))
                .collect();
            for killed in killing {
                reached += usize::from(killed.join().map_err(|_| "a thread has panicked")??);
            }
            Ok(())
        })?;
        for (file, place) in places {
            let continued = run(scenario, file, Some(LATER)).await;
            if let Err(error) = continued {
                let why = with_causes(error.as_ref());
                failures.push(format!("crash after \"{place}\": {why}"));
            }
        }
    }
    Ok((reached, failures))
}

async fn open(file: &Path) -> Result<DatabaseConnection, BoxError> {
    let path = file.display().to_string().replace('\\', "/");
    let url = format!("sqlite://{path}?mode=rwc");
    Ok(Database::connect(url).await?)
}

async fn prepare(scenario: &impl Scenario, file: &Path) -> Result<(), BoxError> {
    let db = open(file).await?;
    scenario.prepare(&db).await?;
    SeaOrm::new(db.clone()).migrate().await?;
    Ok(db.close().await?)
}

/// Where a process that is not killed lists the places.
fn list(file: &Path) -> PathBuf {
    file.with_extension("places")
}

/// Where a process that fails says why.
fn problem(file: &Path) -> PathBuf {
    file.with_extension("problem")
}

/// Starts a test in another process. The process aborts at `place`, or runs to its end if `place` is empty.
/// Returns whether it reached the place: some are passed only when something takes long.
fn kill_at(test: &Caller, file: &Path, place: &str) -> Result<bool, BoxError> {
    let mut child = Command::new(env::current_exe()?)
        .args([&test.name, "--exact", "--nocapture", "--include-ignored"])
        .env(FILE, file)
        .env(PLACE, place)
        .env(CALL, &test.call)
        .stdout(Stdio::null())
        .spawn()?;
    let began = Instant::now();
    loop {
        if let Some(status) = child.try_wait()? {
            return match status.code() {
                Some(0) => Ok(false),
                Some(1) => {
                    let why = fs::read_to_string(problem(file)).unwrap_or_default();
                    Err(format!("the scenario failed without a crash: {why}").into())
                }
                Some(101) => Err("the scenario panicked, as printed above".into()),
                _ => Ok(true),
            };
        }
        if began.elapsed() > TIMEOUT {
            child.kill()?;
            child.wait()?;
            let seconds = TIMEOUT.as_secs();
            return Err(format!("the scenario did not end within {seconds} s").into());
        }
        thread::sleep(Duration::from_millis(5));
    }
}

/// Runs the whole scenario, or only continues it some time `later`.
async fn run(
    scenario: &impl Scenario,
    file: &Path,
    later: Option<Duration>,
) -> Result<(), BoxError> {
    let db = open(file).await?;
    if later.is_none() {
        failpoint::observe(passed);
    }
    let now = SystemTime::now() + later.unwrap_or_default();
    let test = Test::starting_at(db.clone(), now, SeaOrmBuilder::build, |bus| {
        scenario.configure(bus)
    })
    .await?;
    let running = scenario.service(test.bus()).start().await?;
    if later.is_none() {
        scenario.act(test.bus()).await?;
    }
    test.settle().await?;
    running.stop().await?;
    if later.is_some() {
        checked(scenario, &db).await?;
        return Ok(db.close().await?);
    }
    let places = PASSED.lock().places.join("\n");
    Ok(fs::write(list(file), places)?)
}

/// Runs the check. A failed assertion is an error, too.
async fn checked(scenario: &impl Scenario, db: &DatabaseConnection) -> Result<(), BoxError> {
    let checking = AssertUnwindSafe(scenario.check(db)).catch_unwind();
    checking.await.unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        Err(text
            .unwrap_or_else(|| "the check has panicked".to_owned())
            .into())
    })
}

/// The steps that this process has passed.
struct Passed {
    /// How often it has passed each step.
    counts: BTreeMap<String, usize>,
    /// Each step with its count, in their order.
    places: Vec<String>,
}

static PASSED: Mutex<Passed> = Mutex::new(Passed {
    counts: BTreeMap::new(),
    places: Vec::new(),
});

/// Ends this process at the wanted place.
fn passed(step: &str) {
    static WANTED: OnceLock<String> = OnceLock::new();
    // After a read, the database is as it was before.
    if step.ends_with(": SELECT") || step.ends_with(": PRAGMA") {
        return;
    }
    let mut passed = PASSED.lock();
    let count = passed.counts.entry(step.to_owned()).or_default();
    *count += 1;
    let place = match *count {
        1 => step.to_owned(),
        count => format!("{step} (time {count})"),
    };
    if place == *WANTED.get_or_init(|| env::var(PLACE).unwrap_or_default()) {
        process::abort();
    }
    passed.places.push(place);
}
