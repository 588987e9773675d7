//! This module keeps two databases from being one service in one broker, such as production and its copy.
//!
//! A copy has the same rows as the original after a failover, so no row tells the two cases apart. Instead, a starting process
//! commits a random value, the *probe*, and asks the service's live processes whether their database has it.
//!
//! | answers | the process |
//! |---|---|
//! | a yes | is admitted |
//! | only no | is refused |
//! | none | is admitted, unless `unknown_reader.rs` refuses it |
//!
//! Only an admitted process answers, reads from the broker, and publishes to it.

mod unknown_reader;

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use futures_util::StreamExt;
use tokio::{
    sync::OnceCell,
    time::{Instant, sleep, timeout_at},
};
use tokio_util::task::AbortOnDropHandle;
use uuid::Uuid;

use self::unknown_reader::find_unknown_reader;
use crate::{
    broker::{Broker, BrokerError, BrokerInfo, PeerAnswer, Peers, Publisher, PublishingBroker},
    bus::Bus,
    error::StoreError,
    store::{ConsumerDescription, RuntimeStore, ServiceRecords, this_host},
    text::one_line,
};

/// The longest wait for answers. It passes only if a process listens and does not say yes.
const ANSWER_TIME: Duration = Duration::from_secs(5);
/// The wait for a yes after a no. It is short, so that `start` returns the refusal.
const TIME_AFTER_NO: Duration = Duration::from_secs(1);
/// The most questions that a process answers at the same time.
const CONCURRENT_ANSWERS: usize = 4;
const LISTEN_RETRY: Duration = Duration::from_secs(1);

/// A broker to which this process publishes only after it is admitted. Clones share the decision.
#[doc(hidden)]
#[derive(Clone)]
pub struct CopyCheck<S: RuntimeStore>(Arc<Inner<S>>);

struct Inner<S: RuntimeStore> {
    bus: Bus<S>,
    broker: Arc<dyn PublishingBroker>,
    peers: Option<Arc<dyn Peers>>,
    /// Whether the process is a relay without a runtime, which has not been compared with the record.
    is_lone_relay: bool,
    reading: Option<Reading>,
    verdict: OnceCell<CopyVerdict>,
}

/// The consumers that the process is going to read.
pub(crate) struct Reading {
    pub(crate) broker: Broker,
    pub(crate) consumers: Vec<ConsumerDescription>,
}

enum CopyVerdict {
    Admitted {
        _answering: Option<AbortOnDropHandle<()>>,
    },
    /// A refusal is final. Otherwise the copy would begin to work when the original pauses for a deploy.
    Refused(String),
}

/// The answer for which a question stops waiting.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Awaited {
    Yes,
    No,
}

impl<S: RuntimeStore> CopyCheck<S> {
    /// Creates the check for a process that only publishes.
    pub fn new(bus: &Bus<S>, broker: impl PublishingBroker) -> Self {
        Self::with_reading(bus, Arc::new(broker), None)
    }

    /// Creates the check for a relay without a runtime. It also refuses a broker that the record of the service lacks.
    pub fn for_relay(bus: &Bus<S>, broker: impl PublishingBroker) -> Self {
        let mut check = Self::new(bus, broker);
        if let Some(inner) = Arc::get_mut(&mut check.0) {
            inner.is_lone_relay = true;
        }
        check
    }

    /// Describes a live process of the service that has another database, unless one has this database.
    ///
    /// # Errors
    ///
    /// The broker or the database cannot be reached.
    pub async fn find_original(&self) -> Result<Option<String>, BrokerError> {
        let service = self.0.bus.service();
        let answer = self
            .ask(service, Awaited::Yes)
            .await?
            .filter(|answer| !answer.has_value);
        Ok(answer.map(|answer| self.describe_copy(service, &answer)))
    }

    pub(crate) fn with_reading(
        bus: &Bus<S>,
        broker: Arc<dyn PublishingBroker>,
        reading: Option<Reading>,
    ) -> Self {
        Self(Arc::new(Inner {
            bus: bus.clone(),
            peers: broker.peers(bus.service()),
            broker,
            reading,
            is_lone_relay: false,
            verdict: OnceCell::new(),
        }))
    }

    /// Decides once whether this process may use the broker.
    ///
    /// # Errors
    ///
    /// `Configuration` is a refusal. After `Unavailable`, a later call decides.
    pub(crate) async fn admit(&self) -> Result<(), BrokerError> {
        match self
            .0
            .verdict
            .get_or_try_init(|| Box::pin(self.decide()))
            .await?
        {
            CopyVerdict::Admitted { .. } => Ok(()),
            CopyVerdict::Refused(why) => Err(BrokerError::configuration(why.clone())),
        }
    }

    async fn decide(&self) -> Result<CopyVerdict, BrokerError> {
        let Inner {
            bus,
            broker,
            peers,
            reading,
            is_lone_relay,
            ..
        } = &*self.0;
        let records = bus.store().service_records().await.map_err(undecided)?;
        let own = bus.service();
        if *is_lone_relay
            && let Some(why) = describe_other_broker(&records, bus.target(), &broker.describe())
        {
            return Ok(CopyVerdict::Refused(why));
        }
        // A relay also publishes the events of the database's other services.
        let others = records
            .iter()
            .filter(|(name, record)| *name != own && record.brokers.contains_key(bus.target()));
        let mut is_answered = false;
        for service in Vec::from_iter(
            [own]
                .into_iter()
                .chain(others.map(|(name, _)| name.as_str())),
        ) {
            match self.ask(service, Awaited::Yes).await? {
                Some(answer) if !answer.has_value => {
                    return Ok(CopyVerdict::Refused(self.describe_copy(service, &answer)));
                }
                Some(_) => {
                    is_answered = true;
                    break;
                }
                None => {}
            }
        }
        if !is_answered && let Some(Reading { broker, consumers }) = reading {
            let found = find_unknown_reader(bus.store(), own, consumers, broker).await;
            if let Some(why) = found.map_err(undecided)? {
                return Ok(CopyVerdict::Refused(why));
            }
        }
        let answering = peers
            .clone()
            .map(|peers| tokio::spawn(answer_all(bus.store().clone(), peers)));
        Ok(CopyVerdict::Admitted {
            _answering: answering.map(AbortOnDropHandle::new),
        })
    }

    /// Describes a process with another database that runs beside this admitted one.
    pub(crate) async fn find_copy(&self) -> Result<Option<String>, BrokerError> {
        if !matches!(self.0.verdict.get(), Some(CopyVerdict::Admitted { .. })) {
            return Ok(None);
        }
        let service = self.0.bus.service();
        let answer = self
            .ask(service, Awaited::No)
            .await?
            .filter(|answer| !answer.has_value);
        Ok(answer.map(|answer| self.describe_copy(service, &answer)))
    }

    /// Returns the `awaited` answer, or else another one.
    async fn ask(
        &self,
        service: &str,
        awaited: Awaited,
    ) -> Result<Option<PeerAnswer>, BrokerError> {
        let Some(peers) = self.0.broker.peers(service) else {
            return Ok(None);
        };
        let store = self.0.bus.store();
        let value = Uuid::new_v4();
        store.add_probe(value).await.map_err(undecided)?;
        let asking = async {
            let mut answers = peers.ask(value).await?;
            let mut end = Instant::now() + ANSWER_TIME;
            let mut last = None;
            while let Ok(Some(answer)) = timeout_at(end, answers.next()).await {
                if !answer.has_value {
                    end = end.min(Instant::now() + TIME_AFTER_NO);
                }
                if last.insert(answer).has_value == (awaited == Awaited::Yes) {
                    break;
                }
            }
            Ok::<_, BrokerError>(last)
        };
        let answer = asking.await;
        // After a failover, the own database can lack the value, too. A no then shows nothing.
        if !store.remove_probe(value).await.map_err(undecided)? {
            return Err(BrokerError::unavailable(
                "the database has lost a commit during the check for a copy",
            ));
        }
        answer
    }

    fn describe_copy(&self, service: &str, answer: &PeerAnswer) -> String {
        format!(
            "service `{service}` also runs with another database ({}) on {}, and each database would get only a part of the messages. If \
             one of them is a copy, run `outbox prepare-copy` on it, and give it another broker or \
             `JetStream::builder().namespace(..)`. If this database replaces the other one, stop that process",
            one_line(&answer.host, 200),
            self.0.broker.describe()
        )
    }
}

impl<S: RuntimeStore> std::fmt::Debug for CopyCheck<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("CopyCheck")
            .field(&self.0.broker.describe())
            .finish()
    }
}

#[async_trait]
impl<S: RuntimeStore> PublishingBroker for CopyCheck<S> {
    async fn publisher(&self) -> Result<Arc<dyn Publisher>, BrokerError> {
        let publisher = self.0.broker.publisher().await?;
        self.admit().await?;
        Ok(publisher)
    }

    fn describe(&self) -> BrokerInfo {
        self.0.broker.describe()
    }

    fn can_lose_confirmed(&self) -> bool {
        self.0.broker.can_lose_confirmed()
    }

    async fn check_loss_permissions(&self) -> Result<(), BrokerError> {
        self.0.broker.check_loss_permissions().await
    }
}

/// Describes a service whose record lacks `broker`. A relay without a runtime declares and records nothing.
fn describe_other_broker(
    records: &ServiceRecords,
    target: &str,
    broker: &BrokerInfo,
) -> Option<String> {
    records.iter().find_map(|(service, record)| {
        let recorded = record.brokers.get(target)?;
        let used = recorded.last()?;
        recorded.iter().all(|known| known.name() != broker.name()).then(|| {
            format!(
                "service `{service}` uses {used} for target `{target}`, and this relay has {broker}, so consumers would miss its \
                 events. Give the relay the same broker. To change the broker, start a runtime with `.replaces_broker(\"{}\")` first",
                used.name()
            )
        })
    })
}

fn undecided(error: StoreError) -> BrokerError {
    BrokerError::unavailable("the check for a copy of the database has not ended")
        .with_source(error)
}

async fn answer_all<S: RuntimeStore>(store: S, peers: Arc<dyn Peers>) {
    loop {
        let Ok(questions) = peers.questions().await else {
            sleep(LISTEN_RETRY).await;
            continue;
        };
        let answer = async |value| {
            // A process that cannot reach its database stays silent.
            if let Ok(has_value) = look_for(&store, value).await {
                let host = this_host().to_owned();
                peers.answer(value, &PeerAnswer { has_value, host }).await;
            }
        };
        questions
            .for_each_concurrent(CONCURRENT_ANSWERS, answer)
            .await;
    }
}

async fn look_for(store: &impl RuntimeStore, value: Uuid) -> Result<bool, StoreError> {
    if store.has_probe(value).await? {
        return Ok(true);
    }
    // A former primary or a replica lacks the value, too, but commits nothing.
    let own = Uuid::new_v4();
    store.add_probe(own).await?;
    store.remove_probe(own).await?;
    store.has_probe(value).await
}
