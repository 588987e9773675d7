//! Kills a service at each of its steps, to find out whether the service loses or repeats anything.
//!
//! The test first runs the scenario in a child process without a crash, and that child lists the *crash points* that it
//! passes. Then one child per crash point runs the scenario on a new database, and aborts at its point. The test's
//! own process continues the work in each database, and runs the user's check.

use std::{
    collections::BTreeMap,
    env, fmt, fs,
    path::{Path, PathBuf},
    process::{self, Command, Stdio},
    sync::OnceLock,
    thread,
    time::{Duration, Instant, SystemTime},
};

use futures_util::future::join_all;
use outbox_core::failpoint;
use outbox_seaorm::{SeaOrm, SeaOrmBuilder};
use parking_lot::Mutex;
use sea_orm::{Database, DatabaseConnection};

use tokio::time::sleep;

use super::{
    Test,
    databases::{Folder, with_new_database},
    scenario::{Scenario, run_check},
};
use crate::{BoxError, causes::with_causes};

/// The environment variable with the path beside which a child process writes its reports.
const FILE: &str = "OUTBOX_CRASH_FILE";
/// The environment variable with the URL of a child process's database.
const DATABASE: &str = "OUTBOX_CRASH_DATABASE";
/// The environment variable with the crash point at which a child process aborts.
const CRASH_POINT: &str = "OUTBOX_CRASH_POINT";
/// The environment variable that says which call of [`crash_everywhere`] in the test has started a child process.
const CALL: &str = "OUTBOX_CRASH_CALL";
/// The most runs at the same time. More could exceed a server's limit on connections.
const MOST_PARALLEL_RUNS: usize = 4;
/// The longest time that a child process may run.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The time by which the clock is advanced after a crash. By then, the lease and the claims of the killed process have
/// expired.
const LATER: Duration = Duration::from_hours(1);

/// The error of `crash_everywhere`. It lists each step at which a crash made the scenario's check fail, or says why the
/// scenario could not run.
#[derive(thiserror::Error)]
#[error("{}", .0.join("\n"))]
pub struct CrashError(Vec<String>);

/// Prints one failure per line, because a test shows this text if it calls `unwrap`.
impl fmt::Debug for CrashError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\n{self}")
    }
}

/// Runs a scenario again and again. Each run kills the process at a different step: after each write of outbox, after
/// each begin and commit of its transactions, and after each handler has returned. Then another process continues the
/// work, and your check runs. Returns the number of runs. That number grows with the number of messages, so keep the
/// scenario small.
///
/// Each run has a new database, on the scenario's [`server`](Scenario::server) or in SQLite. Memory does not survive a
/// crash, so a fake of another system must store its calls in the database, outside the handler's transaction. SQLite has
/// only one writer, so there a handler with a transaction uses a file beside the database. `PRAGMA database_list` returns
/// the path.
///
/// Call this function in a separate test, because it starts the calling test again in other processes.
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
    let test = CallingTest::current();
    if let Some(file) = env::var_os(FILE) {
        // This process is a child. The test can call this function several times, and the child runs only the call
        // whose number the parent has passed in `CALL`. The other calls return at once.
        if env::var(CALL).ok().and_then(|call| call.parse().ok()) != Some(test.call) {
            return Ok(usize::MAX);
        }
        let file = Path::new(&file);
        if let Err(error) = run_until_crash(scenario, file).await {
            let _ = fs::write(error_file(file), with_causes(error.as_ref()));
            process::exit(1);
        }
        process::exit(0);
    }
    let folder = Folder::create().map_err(failed)?;
    let result = crash_at_each_point(scenario, &test, &folder).await;
    let CrashReport { crashes, failures } = result.map_err(failed)?;
    if failures.is_empty() {
        Ok(crashes)
    } else {
        Err(CrashError(failures))
    }
}

/// The number of calls of [`crash_everywhere`] so far, by the name of the test.
static CALLS: Mutex<BTreeMap<String, usize>> = Mutex::new(BTreeMap::new());

/// The call of [`crash_everywhere`] that a child process must repeat.
struct CallingTest {
    name: String,
    /// The position of this call among the test's calls of `crash_everywhere`, counted from 1.
    call: usize,
    /// Lets one run at a time recover, because the user's `service` and `check` can share fakes in memory.
    recovery: tokio::sync::Mutex<()>,
}

impl CallingTest {
    /// Counts a new call in the running test.
    fn current() -> Self {
        // The test harness gives a test's thread the name of the test.
        let name = thread::current().name().unwrap_or_default().to_owned();
        let mut calls = CALLS.lock();
        let call = calls.entry(name.clone()).or_default();
        *call += 1;
        Self {
            name,
            call: *call,
            recovery: tokio::sync::Mutex::default(),
        }
    }
}

/// One run of the scenario that is to end with a crash.
struct CrashRun<'a> {
    file: PathBuf,
    /// The crash point. If it is empty, the child runs to its end.
    point: &'a str,
}

#[derive(Default)]
struct CrashReport {
    /// The number of runs that have reached their crash point.
    crashes: usize,
    /// A description of each run after which the work or the check has failed.
    failures: Vec<String>,
}

/// The way in which a child process has ended.
#[derive(PartialEq, Eq)]
enum ChildExit {
    Crashed,
    /// The child has not reached its crash point. That is no error, because some crash points depend on timing, and do
    /// not occur in each run.
    Completed,
}

async fn crash_at_each_point(
    scenario: &impl Scenario,
    test: &CallingTest,
    folder: &Folder,
) -> Result<CrashReport, BoxError> {
    let points = list_points(scenario, test, folder).await?;
    let runs: Vec<_> = points
        .lines()
        .enumerate()
        .map(|(number, point)| CrashRun {
            file: folder.file(&format!("{number}.db")),
            point,
        })
        .collect();
    let parallelism = thread::available_parallelism().map_or(1, usize::from);
    let mut report = CrashReport::default();
    for batch in runs.chunks(parallelism.min(MOST_PARALLEL_RUNS)) {
        let ended = join_all(
            batch
                .iter()
                .map(|run| crash_and_recover(scenario, test, run)),
        )
        .await;
        for (run, ended) in batch.iter().zip(ended) {
            let (exit, recovered) = ended?;
            report.crashes += usize::from(exit == ChildExit::Crashed);
            if let Err(error) = recovered {
                let cause = with_causes(error.as_ref());
                report
                    .failures
                    .push(format!("crash after \"{}\": {cause}", run.point));
            }
        }
    }
    Ok(report)
}

/// Runs and checks the scenario without a crash. Returns the crash points that it has passed, one per line.
async fn list_points(
    scenario: &impl Scenario,
    test: &CallingTest,
    folder: &Folder,
) -> Result<String, BoxError> {
    let whole = CrashRun {
        file: folder.file("whole.db"),
        point: "",
    };
    let run = async |url: &str| {
        prepare(scenario, url).await?;
        run_child(test, &whole, url).await?;
        let points = fs::read_to_string(points_file(&whole.file)).map_err(|_| {
            format!(
                "`{}` is not the name of a test: call `crash_everywhere` in the test itself, not in another task or thread",
                test.name
            )
        })?;
        let db = Database::connect(url).await?;
        let checked = run_check(scenario, &db).await;
        checked.map_err(|error| format!("without a crash: {}", with_causes(error.as_ref())))?;
        db.close().await?;
        Ok(points)
    };
    with_new_database(scenario, &whole.file, run).await
}

/// Lets a child crash, and finishes its work. Returns how the child has ended, and the result of the scenario's check.
async fn crash_and_recover(
    scenario: &impl Scenario,
    test: &CallingTest,
    run: &CrashRun<'_>,
) -> Result<(ChildExit, Result<(), BoxError>), BoxError> {
    let crash = async |url: &str| {
        prepare(scenario, url).await?;
        let exit = run_child(test, run, url).await?;
        let _lock = test.recovery.lock().await;
        Ok((exit, recover(scenario, url).await))
    };
    with_new_database(scenario, &run.file, crash).await
}

async fn prepare(scenario: &impl Scenario, url: &str) -> Result<(), BoxError> {
    let db = Database::connect(url).await?;
    scenario.prepare(&db).await?;
    SeaOrm::new(db.clone()).migrate().await?;
    Ok(db.close().await?)
}

/// Returns the file in which a child that does not crash lists its crash points.
fn points_file(file: &Path) -> PathBuf {
    file.with_extension("points")
}

/// Returns the file to which a child writes its error.
fn error_file(file: &Path) -> PathBuf {
    file.with_extension("problem")
}

/// Runs the calling test in a child process on the database at `url`, and waits for its end.
async fn run_child(
    test: &CallingTest,
    run: &CrashRun<'_>,
    url: &str,
) -> Result<ChildExit, BoxError> {
    let CrashRun { file, point } = run;
    let mut child = Command::new(env::current_exe()?)
        .args([&test.name, "--exact", "--nocapture", "--include-ignored"])
        .env(FILE, file)
        .env(DATABASE, url)
        .env(CRASH_POINT, point)
        .env(CALL, test.call.to_string())
        .stdout(Stdio::null())
        .spawn()?;
    let began = Instant::now();
    loop {
        if let Some(status) = child.try_wait()? {
            return match status.code() {
                Some(0) => Ok(ChildExit::Completed),
                Some(1) => {
                    let cause = fs::read_to_string(error_file(file)).unwrap_or_default();
                    Err(format!("the scenario failed without a crash: {cause}").into())
                }
                Some(101) => Err("the scenario panicked, as printed above".into()),
                _ => Ok(ChildExit::Crashed),
            };
        }
        if began.elapsed() > TIMEOUT {
            child.kill()?;
            child.wait()?;
            let seconds = TIMEOUT.as_secs();
            return Err(format!("the scenario did not end within {seconds} s").into());
        }
        sleep(Duration::from_millis(5)).await;
    }
}

/// Runs the whole scenario in a child process. The process aborts if it reaches the crash point in [`CRASH_POINT`].
/// Otherwise it ends by writing all points that it has passed to a file.
async fn run_until_crash(scenario: &impl Scenario, file: &Path) -> Result<(), BoxError> {
    let db = Database::connect(env::var(DATABASE)?).await?;
    failpoint::observe(abort_at_crash_point);
    let test = start_test(scenario, &db, SystemTime::now()).await?;
    let running = scenario.service(test.bus()).start().await?;
    scenario.act(test.bus()).await?;
    test.settle_for_at_most(scenario.duration()).await?;
    running.stop().await?;
    let points = PASSED.lock().points.join("\n");
    Ok(fs::write(points_file(file), points)?)
}

/// Finishes the work that a crashed child has left in a database, and runs the scenario's check.
async fn recover(scenario: &impl Scenario, url: &str) -> Result<(), BoxError> {
    let db = Database::connect(url).await?;
    let test = start_test(scenario, &db, SystemTime::now() + LATER).await?;
    let running = scenario.service(test.bus()).start().await?;
    test.settle_for_at_most(scenario.duration()).await?;
    running.stop().await?;
    run_check(scenario, &db).await?;
    Ok(db.close().await?)
}

/// Creates a test whose tables have no random prefix and are not dropped, because another process continues with them.
async fn start_test(
    scenario: &impl Scenario,
    db: &DatabaseConnection,
    now: SystemTime,
) -> Result<Test, BoxError> {
    let configure = |bus| scenario.configure(bus);
    Ok(Test::starting_at(db.clone(), now, SeaOrmBuilder::build, configure).await?)
}

/// The steps that this process has passed.
struct PassedSteps {
    /// The number of times that the process has passed each step.
    counts: BTreeMap<String, usize>,
    /// The crash points so far, in their order. A crash point is the name of a step, with a suffix such as `(time 2)`
    /// if the step is repeated.
    points: Vec<String>,
}

static PASSED: Mutex<PassedSteps> = Mutex::new(PassedSteps {
    counts: BTreeMap::new(),
    points: Vec::new(),
});

/// Records that this process has passed `step`, and aborts the process if the step is its crash point.
fn abort_at_crash_point(step: &str) {
    static WANTED: OnceLock<String> = OnceLock::new();
    // A read changes nothing, so a crash after a read equals a crash after the step before it.
    if step.ends_with(": SELECT") || step.ends_with(": PRAGMA") {
        return;
    }
    let mut passed = PASSED.lock();
    let count = passed.counts.entry(step.to_owned()).or_default();
    *count += 1;
    let point = match *count {
        1 => step.to_owned(),
        count => format!("{step} (time {count})"),
    };
    if point == *WANTED.get_or_init(|| env::var(CRASH_POINT).unwrap_or_default()) {
        process::abort();
    }
    passed.points.push(point);
}
