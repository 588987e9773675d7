//! This module keeps two databases from being one service in one broker, such as production and its copy.
//!
//! A copy has the same rows as the original after a failover, so no row tells the two cases apart. Instead, a starting process
//! commits a random value, the *probe*, and asks the service's live processes whether their database has it.
//!
//! | answers | the process |
//! |---|---|
//! | a yes | is admitted |
//! | only no | is refused |
//! | none | is admitted, unless `unknown_reader.rs` refuses it. `watch.rs` displaces it if an earlier process says no later |
//!
//! Only an admitted process answers, reads from the broker, and publishes to it.

mod questions;
mod unknown_reader;
mod watch;

use std::sync::Arc;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use tokio::sync::{
    OnceCell,
    watch::{Receiver, Sender},
};
use tokio_util::task::AbortOnDropHandle;
use uuid::Uuid;

pub(crate) use self::watch::Standing;
use self::{
    questions::{Awaited, Questions, undecided},
    unknown_reader::find_unknown_reader,
    watch::PeerWatch,
};
use crate::{
    broker::{Broker, BrokerError, BrokerInfo, Publisher, PublishingBroker},
    bus::Bus,
    position::ProcessAdmission,
    record,
    store::{ConsumerDescription, RuntimeStore},
};

/// A broker to which this process publishes only after it is admitted. Clones share the decision.
#[doc(hidden)]
#[derive(Clone)]
pub struct CopyCheck<S: RuntimeStore>(Arc<Inner<S>>);

struct Inner<S: RuntimeStore> {
    bus: Bus<S>,
    questions: Questions<S>,
    role: BrokerRole,
    verdict: OnceCell<CopyVerdict>,
    standing: Sender<Standing>,
}

/// What a process does with the broker.
pub(crate) enum BrokerRole {
    Publishing,
    /// It is a relay without a runtime, so nothing has compared it with the record.
    BareRelay,
    Reading {
        broker: Broker,
        consumers: Vec<ConsumerDescription>,
    },
}

enum CopyVerdict {
    Admitted {
        _watch: Option<AbortOnDropHandle<()>>,
    },
    /// A refusal is final. Otherwise the copy would begin to work when the original pauses for a deploy.
    Refused(String),
}

impl<S: RuntimeStore> CopyCheck<S> {
    /// Creates the check for a process that only publishes.
    pub fn new(bus: &Bus<S>, broker: impl PublishingBroker) -> Self {
        Self::with_role(bus, Arc::new(broker), BrokerRole::Publishing)
    }

    /// Creates the check for a relay without a runtime. It also refuses a broker that the record of the service lacks.
    pub fn for_relay(bus: &Bus<S>, broker: impl PublishingBroker) -> Self {
        Self::with_role(bus, Arc::new(broker), BrokerRole::BareRelay)
    }

    pub(crate) fn with_role(
        bus: &Bus<S>,
        broker: Arc<dyn PublishingBroker>,
        role: BrokerRole,
    ) -> Self {
        Self(Arc::new(Inner {
            bus: bus.clone(),
            questions: Questions {
                store: bus.store().clone(),
                broker,
            },
            role,
            verdict: OnceCell::new(),
            standing: Sender::default(),
        }))
    }

    /// Describes a live process of the service that has another database, unless one has this database.
    ///
    /// # Errors
    ///
    /// The broker or the database cannot be reached.
    pub async fn find_original(&self) -> Result<Option<String>, BrokerError> {
        let Inner { bus, questions, .. } = &*self.0;
        let answer = questions.ask(bus.service(), Awaited::Yes).await?;
        Ok(answer
            .filter(|answer| !answer.has_value)
            .map(|no| questions.describe(bus.service(), &no)))
    }

    /// Decides once whether this process may use the broker.
    ///
    /// # Errors
    ///
    /// `Configuration` is a refusal. After `Unavailable`, a later call decides.
    pub(crate) async fn admit(&self) -> Result<(), BrokerError> {
        let verdict = self
            .0
            .verdict
            .get_or_try_init(|| Box::pin(self.decide()))
            .await?;
        match (verdict, &*self.0.standing.borrow()) {
            (CopyVerdict::Refused(why), _) | (_, Standing::Displaced(why)) => {
                Err(BrokerError::configuration(why.clone()))
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn standing(&self) -> Receiver<Standing> {
        self.0.standing.subscribe()
    }

    async fn decide(&self) -> Result<CopyVerdict, BrokerError> {
        let Inner {
            bus,
            questions,
            role,
            standing,
            ..
        } = &*self.0;
        let store = bus.store();
        let records = store.service_records().await.map_err(undecided)?;
        let own = bus.service();
        if matches!(role, BrokerRole::BareRelay) {
            let installation = store.installation().await.map_err(undecided)?;
            if let Err(conflict) = record::check_relay(
                &records,
                &installation,
                bus.target(),
                &questions.broker.describe(),
            ) {
                return Ok(CopyVerdict::Refused(conflict.to_string()));
            }
        }
        // A relay also publishes the events of the database's other services.
        let others = records
            .iter()
            .filter(|(name, record)| *name != own && record.brokers.contains_key(bus.target()));
        let mut admission = None;
        for service in Vec::from_iter(
            [own]
                .into_iter()
                .chain(others.map(|(name, _)| name.as_str())),
        ) {
            match questions.ask(service, Awaited::Yes).await? {
                Some(no) if !no.has_value => {
                    return Ok(CopyVerdict::Refused(questions.describe(service, &no)));
                }
                Some(yes) => {
                    admission = Some(yes.admission);
                    break;
                }
                None => {}
            }
        }
        if admission.is_none()
            && let BrokerRole::Reading { broker, consumers } = role
        {
            let found = find_unknown_reader(store, own, consumers, broker).await;
            if let Some(why) = found.map_err(undecided)? {
                return Ok(CopyVerdict::Refused(why));
            }
        }
        let watch = questions.broker.peers(own).map(|peers| PeerWatch {
            questions: questions.clone(),
            service: own.to_owned(),
            peers,
            admission: admission.unwrap_or_else(Uuid::now_v7),
            standing: standing.clone(),
        });
        Ok(CopyVerdict::Admitted {
            _watch: watch.map(|watch| AbortOnDropHandle::new(tokio::spawn(watch.run()))),
        })
    }
}

impl<S: RuntimeStore> ProcessAdmission for CopyCheck<S> {
    fn until_admitted(&self) -> BoxFuture<'_, Result<(), BrokerError>> {
        Box::pin(self.admit())
    }

    fn is_displaced(&self) -> bool {
        matches!(*self.0.standing.borrow(), Standing::Displaced(_))
    }
}

impl<S: RuntimeStore> std::fmt::Debug for CopyCheck<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("CopyCheck").field(&self.describe()).finish()
    }
}

#[async_trait]
impl<S: RuntimeStore> PublishingBroker for CopyCheck<S> {
    async fn publisher(&self) -> Result<Arc<dyn Publisher>, BrokerError> {
        let publisher = self.0.questions.broker.publisher().await?;
        self.admit().await?;
        Ok(publisher)
    }

    fn describe(&self) -> BrokerInfo {
        self.0.questions.broker.describe()
    }

    fn can_lose_confirmed(&self) -> bool {
        self.0.questions.broker.can_lose_confirmed()
    }

    async fn check_loss_permissions(&self) -> Result<(), BrokerError> {
        self.0.questions.broker.check_loss_permissions().await
    }
}
