//! Waiting until no work is left, or the work is stuck.

use std::{collections::BTreeMap, time::Duration};

use futures_util::TryStreamExt;
use outbox::health::Problem;
use outbox_core::BoxError;
use tokio::time::{Instant, sleep};

use super::{
    check::{Findings, check},
    jobs,
    node::HEALTH,
    notes,
    operator::{Action, discarded},
    sagas,
    service::Service,
    shop::{OF_PLACED, OF_SHIPPED, numbers},
    world::World,
};
use crate::Child;

/// How long a service may make no progress while it has work. The messages of a frozen process follow within the handler's
/// time-out and the ack wait.
const STANDSTILL: Duration = Duration::from_secs(90);

/// After so long without progress, `outbox check` must fail: a minute, and the time of a heartbeat's way to the database.
const UNREPORTED: Duration = Duration::from_secs(70);
/// The limit for work that moves and does not end. On a busy machine, the retries of a few ordered keys can take ten minutes.
const LONGEST: Duration = Duration::from_mins(20);
/// The shortest time between two looks.
const LOOK: Duration = Duration::from_millis(400);

const OUTBOX: &str = "outbox";

/// How much a service has left to do, by stage. A redelivery changes none of the numbers.
type Work = BTreeMap<String, i64>;

impl World {
    /// Waits until all is quiet and says what is wrong then. Replays what is dead meanwhile if it is
    /// to `operate`.
    ///
    /// However much is left to do, for example because a new durable delivers a whole stream again, it
    /// has to make progress. A standstill is a violation, and so is a minute without progress while `outbox check` passes.
    ///
    /// # Panics
    ///
    /// When the servers do not answer.
    pub async fn come_to_rest(&self, operate: bool) -> Findings {
        self.come_to_rest_with(&[], operate).await
    }

    /// The same, with the nodes whose health must report a standstill.
    pub(super) async fn come_to_rest_with(
        &self,
        nodes: &[(Service, &Child)],
        operate: bool,
    ) -> Findings {
        let stalls = Box::pin(self.rest(nodes, operate)).await;
        Box::pin(check(self, stalls)).await
    }

    /// Waits until all is quiet, or returns what does not move.
    async fn rest(&self, nodes: &[(Service, &Child)], operate: bool) -> Vec<String> {
        let began = Instant::now();
        let mut progress: BTreeMap<Service, (Work, Instant)> = BTreeMap::new();
        let mut answered = began;
        loop {
            let look = Instant::now();
            let work = match self.all_work().await {
                Ok(work) => work,
                Err(error) => {
                    assert!(answered.elapsed() < STANDSTILL, "no answer: {error}");
                    sleep(LOOK).await;
                    continue;
                }
            };
            answered = Instant::now();
            if work.values().all(Work::is_empty) {
                return Vec::new();
            }
            if began.elapsed() > LONGEST {
                return vec![format!("the work does not end: {work:?}")];
            }
            let mut stalls = Vec::new();
            for (&service, left) in &work {
                let (before, since) = progress
                    .entry(service)
                    .or_insert_with(|| (Work::new(), look));
                let is_less = |(stage, count)| left.get(stage).is_none_or(|now| now < count);
                // Events in the outbox of another database are the work of that database's services.
                let waits_for_others = !left.contains_key(OUTBOX)
                    && self
                        .publishers_for(service)
                        .any(|other| work[&other].contains_key(OUTBOX));
                if before.is_empty() || before.iter().any(is_less) || waits_for_others {
                    *since = look;
                }
                before.clone_from(left);
                if look - *since > STANDSTILL {
                    stalls.push(stall(service, left, nodes));
                } else if look - *since > UNREPORTED && self.passes_check(service).await {
                    stalls.push(format!("{service}: stuck while `check` passes: {left:?}"));
                }
                if operate && !left.is_empty() {
                    // The next look tries again.
                    let _ = self.operate(service, Action::Replay).await;
                }
            }
            if !stalls.is_empty() {
                return stalls;
            }
            sleep(LOOK.max(look.elapsed() * 4).min(LOOK * 5)).await;
        }
    }

    async fn passes_check(&self, service: Service) -> bool {
        let Ok(admin) = self.admin(service).await else {
            return false;
        };
        let problems = admin.overview().await.problems;
        problems.iter().all(Problem::is_notice)
    }

    pub(super) async fn count(
        &self,
        service: Service,
        what: &str,
        from: &str,
    ) -> Result<i64, BoxError> {
        let sql = format!("SELECT COUNT({what}) AS number FROM {from}");
        let found = numbers(&self.db_of(service).connection, &sql).await?;
        Ok(found.first().copied().unwrap_or_default())
    }

    /// The unfinished work of each service, including the shop's jobs and the sagas.
    ///
    /// These are read last, because a message that leaves its queue can become a dead letter.
    async fn all_work(&self) -> Result<BTreeMap<Service, Work>, BoxError> {
        let mut work = self.work().await?;
        let of_jobs = jobs::UNFINISHED.iter().filter(|_| self.has_jobs());
        let of_sagas = sagas::UNFINISHED.iter().filter(|_| self.has_sagas());
        for defect in of_jobs.chain(of_sagas) {
            let left = numbers(&self.db.connection, defect.sql).await?.len();
            if left > 0 {
                let of_shop = work.entry(Service::Shop).or_default();
                of_shop.insert(defect.name.to_owned(), i64::try_from(left)?);
            }
        }
        Ok(work)
    }

    /// The unfinished work of each service. Stages are read in the order in which an order passes them, so that none is
    /// missed.
    async fn work(&self) -> Result<BTreeMap<Service, Work>, BoxError> {
        let services = self.services();
        let mut work: BTreeMap<_, _> = services
            .iter()
            .map(|&service| (service, Work::new()))
            .collect();
        let mut note = |service: Service, stage: &str, left: i64| {
            if left > 0 {
                work.entry(service)
                    .or_default()
                    .insert(stage.to_owned(), left);
            }
        };
        for (source, tables) in [("orders", OF_PLACED), ("effects", OF_SHIPPED)] {
            let mut published = BTreeMap::new();
            for &service in services {
                let mut own = format!("{source} WHERE {}", service.orders());
                if source == "effects" {
                    own += &format!(" AND service = '{service}'");
                }
                published.insert(service, self.count(service, "DISTINCT number", &own).await?);
            }
            for &service in services {
                let expected: i64 = self
                    .publishers_for(service)
                    .map(|from| published[&from])
                    .sum();
                for table in self.written(tables) {
                    let own = format!("{table} WHERE service = '{service}'");
                    let handled = self.count(service, "DISTINCT number", &own).await?;
                    let discards =
                        discarded(&self.db_of(service).connection, service, table).await?;
                    note(
                        service,
                        table,
                        expected - handled - i64::try_from(discards.len())?,
                    );
                }
            }
        }
        // Both tables in one statement, as rows go from one to the other and back.
        let outbox =
            "(SELECT 1 AS n FROM outbox_event UNION ALL SELECT 1 AS n FROM outbox_held) AS waiting";
        for &service in services {
            note(service, OUTBOX, self.count(service, "*", outbox).await?);
        }
        for stream in ["SHOP", notes::STREAM] {
            let Some((server, _)) = &self.nats else { break };
            let Ok(stream) = server.nats().jetstream().await.get_stream(stream).await else {
                continue;
            };
            let mut durables = stream.consumers();
            while let Some(durable) = durables.try_next().await? {
                let left =
                    i64::try_from(durable.num_pending)? + i64::try_from(durable.num_ack_pending)?;
                let owns = |service: &&Service| durable.name.starts_with(&format!("{service}_"));
                if let Some(&service) = services.iter().find(owns) {
                    note(service, &durable.name, left);
                }
            }
        }
        for &service in services {
            let own = format!("outbox_queue WHERE service = '{service}'");
            let filling = format!("{own} AND state <> 'live'");
            let filling = self.count(service, "*", &filling);
            note(service, "queues that are being filled", filling.await?);
            let queued = format!("outbox_queue_message WHERE queue IN (SELECT name FROM {own})");
            note(service, "queued", self.count(service, "*", &queued).await?);
            let replays =
                format!("outbox_dead_letter WHERE service = '{service}' AND state = 'replaying'");
            note(
                service,
                "replays",
                self.count(service, "*", &replays).await?,
            );
        }
        Ok(work)
    }
}

/// The violation of a service that makes no progress.
fn stall(service: Service, left: &Work, nodes: &[(Service, &Child)]) -> String {
    let latest = |node: &Child| {
        let mut lines = node.lines().into_iter().rev();
        lines.find_map(|line| Some(line.strip_prefix(HEALTH)?.trim().to_owned()))
    };
    let own = nodes.iter().filter(|(of, _)| *of == service);
    let health: Vec<_> = own.filter_map(|(_, node)| latest(node)).collect();
    let what = if health.is_empty() {
        "no progress".to_owned()
    } else if health.iter().all(String::is_empty) {
        "stuck with clean health".to_owned()
    } else {
        format!("no progress, and health reports {health:?}")
    };
    format!("{service}: {what}; left for {STANDSTILL:?}: {left:?}")
}
