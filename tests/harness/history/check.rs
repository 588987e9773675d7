//! The invariants of a finished history.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    fmt,
    time::Duration,
};

use async_nats::HeaderMap;
use sea_orm::{ConnectionTrait, DbErr, QueryResult, Statement};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep};

use super::{
    jobs::{self, JobFindings},
    notes,
    operator::{Action, discarded},
    plan::{Handling, Plan, SLOT},
    sagas::{self, SagaFindings},
    service::Service,
    shop::{GHOST, OF_PLACED, OF_SHIPPED, OrderPlaced, OrderShipped, ReportMade, numbers},
    world::World,
};
use crate::{Nats, StoredMessage, TestDatabase, eventually, read_stream};

/// How many violations are printed.
const SHOWN: usize = 40;

/// How long a copy of a handled message may stay in a queue after the history has come to rest.
const LATE_COPIES: Duration = Duration::from_secs(10);

/// The summary of a history.
#[derive(Debug, Clone, Default)]
pub struct Findings {
    /// Orders that exist, each with one effect per service.
    pub orders: usize,
    /// Dead letters of the ordered consumer that were replayed, and have a later order of their key.
    pub replayed_in_order: usize,
    /// Messages in the stream of the shop, repetitions included.
    pub messages: usize,
    /// Messages whose id had been in the stream before.
    pub repeated: usize,
    /// Messages that an operator has discarded before they had an effect.
    pub discarded: usize,
    /// The summary of the jobs. Only a world of three services has jobs.
    pub jobs: Option<JobFindings>,
    /// The summary of the sagas. Only a world of three services has sagas.
    pub sagas: Option<SagaFindings>,
    /// The broken promises.
    pub violations: Vec<String>,
}

impl fmt::Display for Findings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            orders,
            replayed_in_order,
            messages,
            repeated,
            discarded,
            jobs,
            sagas,
            violations,
        } = self;
        write!(
            f,
            "{orders} orders, {messages} messages ({repeated} repeated, {discarded} discarded, {replayed_in_order} replayed in \
             order), {} violations",
            violations.len()
        )?;
        if let Some(jobs) = jobs {
            write!(f, "; {jobs:?}")?;
        }
        if let Some(sagas) = sagas {
            write!(f, "; {sagas:?}")?;
        }
        // One of each kind, so that many missing effects hide no other violation.
        let mut kinds = HashSet::new();
        let is_new = |it: &&String| kinds.insert(it.replace(char::is_numeric, ""));
        for violation in violations.iter().filter(is_new).take(SHOWN) {
            write!(f, "\n  {violation}")?;
        }
        Ok(())
    }
}

/// Looks at the rows and the streams of a history that has come to rest. `violations` were found before.
///
/// # Panics
///
/// When the servers do not answer.
pub(super) async fn check(world: &World, violations: Vec<String>) -> Findings {
    let mut findings = Findings {
        violations,
        ..Findings::default()
    };
    let plan = Plan::new(world.settings.seed);
    let nats = world.nats.as_ref().map(|(server, _)| server.nats());
    for &service in world.services() {
        // It records each dead letter that the plan does not explain.
        let list = async || world.operate(service, Action::List).await;
        eventually("the dead letters", Duration::from_secs(30), list).await;
    }
    for service in world.databases() {
        let (db, violations) = (world.db_of(service), &mut findings.violations);
        violations.extend(texts(db, "SELECT DISTINCT what FROM violations").await);
        check_owners(world, service, violations).await;
        let copies_end_at = Instant::now() + LATE_COPIES;
        for table in [
            "outbox_event",
            "outbox_held",
            "outbox_queue_message",
            "outbox_queue_claim",
        ] {
            let left = rows_left(db, table, copies_end_at).await;
            if left > 0 {
                violations.push(format!("{service}: {table} has {left} rows left"));
            }
        }
        if nats.is_none() || service == Service::Shop {
            let stream = messages(db, nats, "SHOP").await;
            findings.messages += stream.len();
            findings.repeated += stream.len() - ids(&stream);
            check_order(plan, &stream, violations);
            check_sources(&stream, violations);
        }
    }
    check_effects(world, plan, &mut findings).await;
    if world.has_notes() {
        notes::check(world, &mut findings.violations).await;
    }
    if world.has_jobs() {
        findings.jobs = Some(jobs::check(world, &mut findings.violations).await);
    }
    if world.has_sagas() {
        findings.sagas = Some(sagas::check(world, &mut findings.violations).await);
    }
    check_reports(&world.db, nats, &mut findings.violations).await;
    findings
}

async fn column(db: &TestDatabase, sql: &str) -> Vec<i64> {
    let found = numbers(&db.connection, sql).await;
    found.unwrap_or_else(|error| panic!("{sql}: {error}"))
}

/// Waits until `table` is empty, at most until `deadline`. Returns the number of rows that remain.
///
/// A copy of a handled message can enter a queue after the history has come to rest. For example, a slow delivery
/// leaves a dead letter while its redelivery succeeds. The operator then replays the letter, and the inbox drops it.
async fn rows_left(db: &TestDatabase, table: &str, deadline: Instant) -> i64 {
    let sql = format!("SELECT COUNT(*) AS number FROM {table}");
    loop {
        let left = column(db, &sql).await[0];
        if left == 0 || Instant::now() >= deadline {
            return left;
        }
        sleep(Duration::from_millis(100)).await;
    }
}

/// Each service has one effect per table of each event that it gets and has not discarded, and no other effect.
async fn check_effects(world: &World, plan: Plan, findings: &mut Findings) {
    let violations = &mut findings.violations;
    let discards = async |service: Service, table: &str| -> HashSet<i64> {
        let found = discarded(&world.db_of(service).connection, service, table).await;
        found.expect("read the discards").into_iter().collect()
    };
    let (mut placed, mut shipped) = (HashMap::new(), HashMap::new());
    for &service in world.services() {
        let sql = format!("SELECT number FROM orders WHERE {}", service.orders());
        let orders = column(world.db_of(service), &sql).await;
        let mut expected = Vec::new();
        for slot in service.slots(world.settings.slots) {
            let of_slot = orders.iter().filter(|number| **number / SLOT == slot);
            if let Some(&last) = of_slot.max() {
                expected.extend(plan.committed(slot, last).map(|order| order.number));
            }
        }
        compare(
            &format!("{service}: orders"),
            &expected,
            &orders,
            violations,
        );
        findings.orders += orders.len();
        placed.insert(service, expected.clone());
        let never_shipped = discards(service, "effects").await;
        expected.retain(|number| !never_shipped.contains(number));
        shipped.insert(service, expected);
    }
    for &service in world.services() {
        let db = world.db_of(service);
        for (tables, events) in [(OF_PLACED, &placed), (OF_SHIPPED, &shipped)] {
            for table in world.written(tables) {
                let discards = discards(service, table).await;
                findings.discarded += discards.len();
                let expected = world
                    .publishers_for(service)
                    .flat_map(|from| &events[&from]);
                let expected = expected.filter(|number| !discards.contains(number));
                let expected: Vec<i64> = expected.copied().collect();
                let sql = format!("SELECT number FROM {table} WHERE service = '{service}'");
                let found = column(db, &sql).await;
                compare(
                    &format!("{service}: {table}"),
                    &expected,
                    &found,
                    violations,
                );
            }
        }
        check_steps(db, service, violations).await;
        findings.replayed_in_order += check_final_states(db, plan, service, violations).await;
        check_overlaps(db, service, violations).await;
    }
}

/// The published messages in their order: those of the stream, or of the broker in the database.
async fn messages(db: &TestDatabase, nats: Option<&Nats>, stream: &str) -> Vec<StoredMessage> {
    if let Some(nats) = nats {
        return read_stream(&nats.jetstream().await, stream).await;
    }
    let sql = "SELECT seq, subject, headers, payload FROM outbox_stream_message ORDER BY seq";
    let statement = Statement::from_string(db.connection.get_database_backend(), sql);
    let rows = db.connection.query_all_raw(statement).await;
    let message = |row: &QueryResult| {
        let lines: String = row.try_get("", "headers")?;
        let mut headers = HeaderMap::new();
        for (name, value) in lines.lines().filter_map(|line| line.split_once(": ")) {
            headers.insert(name, value);
        }
        Ok(StoredMessage {
            sequence: u64::try_from(row.try_get::<i64>("", "seq")?).unwrap_or_default(),
            subject: row.try_get("", "subject")?,
            headers,
            payload: row.try_get::<Vec<u8>>("", "payload")?.into(),
        })
    };
    let messages: Result<_, DbErr> = rows
        .expect("read the messages")
        .iter()
        .map(message)
        .collect();
    messages.expect("the columns of the messages")
}

/// Each number once, and no other.
fn compare(what: &str, expected: &[i64], found: &[i64], violations: &mut Vec<String>) {
    let mut counts: BTreeMap<i64, i32> = BTreeMap::new();
    for number in expected {
        *counts.entry(*number).or_default() += 1;
    }
    for number in found {
        *counts.entry(*number).or_default() -= 1;
    }
    for (number, balance) in counts {
        if balance > 0 {
            violations.push(format!("{what}: {number} is missing"));
        } else if balance < 0 {
            violations.push(format!(
                "{what}: {number} is there {} times too often",
                -balance
            ));
        }
    }
}

fn ids(stream: &[StoredMessage]) -> usize {
    let ids: HashSet<_> = stream
        .iter()
        .filter_map(|message| message.header("ce-id"))
        .collect();
    ids.len()
}

fn parsed<E: DeserializeOwned>(message: &StoredMessage) -> Option<E> {
    serde_json::from_slice(&message.payload).ok()
}

/// First appearances of one key stand in the order in which its slot placed them, and nothing is there
/// that was undone.
fn check_order(plan: Plan, stream: &[StoredMessage], violations: &mut Vec<String>) {
    let mut last: HashMap<String, i64> = HashMap::new();
    let mut seen = HashSet::new();
    for message in stream {
        if message.subject != "shop.orders.placed" {
            continue;
        }
        let Some(order) = parsed::<OrderPlaced>(message) else {
            violations.push(format!("a message that nobody wrote: {}", message.text()));
            continue;
        };
        if order.number == GHOST || !plan.of(order.number).commits() {
            violations.push(format!("an event of an undone order: {order:?}"));
        }
        if !seen.insert(order.number) {
            continue;
        }
        let Some(customer) = order.customer else {
            continue;
        };
        let before = last.insert(customer.clone(), order.number);
        if before.is_some_and(|before| before > order.number) {
            violations.push(format!(
                "{customer}: {} came after {before:?}",
                order.number
            ));
        }
    }
}

/// Each event names the service that has published it, also if the relay of another service has sent it.
fn check_sources(stream: &[StoredMessage], violations: &mut Vec<String>) {
    for message in stream {
        // Both events have a number.
        let order = parsed::<OrderShipped>(message);
        let Some(order) = order.filter(|_| message.subject.starts_with("shop.")) else {
            continue;
        };
        let (source, service) = (message.header("ce-source"), Service::of_order(order.number));
        if source != Some(service.name()) {
            violations.push(format!(
                "{} {} of {service} has the source {source:?}",
                message.subject, order.number
            ));
        }
    }
}

/// The effects and inbox rows in the database of `service` belong to the services of this database.
async fn check_owners(world: &World, service: Service, violations: &mut Vec<String>) {
    let is_here = |name: &str| {
        let mut all = world.services().iter();
        all.any(|other| other.name() == name && other.shares_database_with(service))
    };
    let effects = OF_PLACED.iter().chain(OF_SHIPPED);
    let columns = effects.map(|table| (*table, "service"));
    for (table, column) in columns.chain([("outbox_inbox", "consumer")]) {
        let sql = format!("SELECT DISTINCT {column} AS what FROM {table}");
        for owner in texts(world.db_of(service), &sql).await {
            if !is_here(owner.split('.').next().unwrap_or_default()) {
                violations.push(format!(
                    "the database of {service} has rows of `{owner}` in {table}"
                ));
            }
        }
    }
}

async fn rows(db: &TestDatabase, sql: &str) -> Vec<QueryResult> {
    let statement = Statement::from_string(db.connection.get_database_backend(), sql);
    let rows = db.connection.query_all_raw(statement).await;
    rows.unwrap_or_else(|error| panic!("{sql}: {error}"))
}

/// The column `what` of a query.
async fn texts(db: &TestDatabase, sql: &str) -> Vec<String> {
    let text = |row: &QueryResult| {
        // MySQL returns a column with a binary collation as bytes.
        let bytes = || {
            row.try_get("", "what")
                .map(|bytes: Vec<u8>| String::from_utf8_lossy_owned(bytes))
        };
        row.try_get("", "what")
            .or_else(|_| bytes())
            .expect("a text")
    };
    rows(db, sql).await.iter().map(text).collect()
}

/// The orders of each customer had their effects one after the other, as they were placed.
async fn check_steps(db: &TestDatabase, service: Service, violations: &mut Vec<String>) {
    let sql = format!(
        "SELECT customer, number, previous FROM steps WHERE service = '{service}' AND customer IS NOT NULL \
         ORDER BY customer, number"
    );
    let mut last: HashMap<String, i64> = HashMap::new();
    for row in rows(db, &sql).await {
        let step = |column| row.try_get::<i64>("", column).expect("a number");
        let customer: String = row.try_get("", "customer").expect("a customer");
        let (number, previous) = (step("number"), step("previous"));
        let before = last.insert(customer.clone(), number).unwrap_or(-1);
        if before != previous {
            violations.push(format!(
                "{service}: {customer}: {number} had its effect after {previous}, and not after {before}"
            ));
        }
    }
}

/// Each customer ends with its last order, also after the replay of an earlier one. Returns the number of such replays.
async fn check_final_states(
    db: &TestDatabase,
    plan: Plan,
    service: Service,
    violations: &mut Vec<String>,
) -> usize {
    let sql = format!(
        "SELECT customer, number FROM steps WHERE service = '{service}' AND customer IS NOT NULL ORDER BY earlier"
    );
    let mut applied: HashMap<String, Vec<i64>> = HashMap::new();
    for row in rows(db, &sql).await {
        let customer = row.try_get("", "customer").expect("a customer");
        let number = row.try_get("", "number").expect("a number");
        applied.entry(customer).or_default().push(number);
    }
    let mut replayed = 0;
    for (customer, numbers) in applied {
        let (state, last_placed) = (numbers.last(), numbers.iter().max());
        if state != last_placed {
            violations.push(format!(
                "{service}: {customer} ends with order {state:?}, and not with {last_placed:?}"
            ));
        }
        let earlier = numbers.iter().filter(|number| Some(*number) != last_placed);
        replayed += earlier
            .filter(|number| plan.of(**number).handling == Handling::Reject)
            .count();
    }
    replayed
}

/// Two handlers of one key in an ordered consumer have never committed overlapping work.
async fn check_overlaps(db: &TestDatabase, service: Service, violations: &mut Vec<String>) {
    let sql = format!(
        "SELECT customer AS what FROM counts WHERE service = '{service}' GROUP BY customer, previous HAVING COUNT(*) > 1"
    );
    for customer in texts(db, &sql).await {
        violations.push(format!(
            "{service}: {customer}: two handlers have overlapped"
        ));
    }
}

/// The reports that were written are in their stream, in order.
async fn check_reports(db: &TestDatabase, nats: Option<&Nats>, violations: &mut Vec<String>) {
    let written = numbers(&db.connection, "SELECT number FROM reports ORDER BY number");
    let written = written.await.expect("read the reports");
    if written.is_empty() {
        return;
    }
    let mut published = Vec::new();
    for message in messages(db, nats, "REPORTS").await {
        if message.subject != "reports.made" {
            continue;
        }
        let report = parsed::<ReportMade>(&message).map(|report| report.number);
        if let Some(number) = report.filter(|number| !published.contains(number)) {
            published.push(number);
        }
    }
    if published != written {
        violations.push(format!(
            "reports {written:?} were published as {published:?}"
        ));
    }
}
