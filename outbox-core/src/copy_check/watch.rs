//! This module finds a second database after the start. That database was admitted while no process of this one answered.
//!
//! The database that has served the service for longer keeps it. A process asks each minute, and whenever it may have missed a
//! question or has said no.

use std::{sync::Arc, time::Duration};

use futures_util::StreamExt;
use tokio::{
    sync::{Notify, watch},
    time::{sleep, timeout},
};
use uuid::Uuid;

use super::questions::{Awaited, DISPLACED, Questions};
use crate::{
    broker::{PeerAnswer, Peers},
    error::BoxError,
    periods::Periods,
    store::{RuntimeStore, this_host},
};

/// The most questions that a process answers at the same time.
const CONCURRENT_ANSWERS: usize = 4;
const RETRY: Duration = Duration::from_secs(1);
/// How long a displaced process still says no, so that the original learns of it.
const LAST_ANSWERS: Duration = Duration::from_secs(5);

/// What an admitted process knows about other databases of its service.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum Standing {
    #[default]
    Sole,
    /// Another database can have been admitted since the last question.
    InDoubt,
    /// A process with another database runs, and was not admitted earlier.
    Contested(String),
    /// A process with another database was admitted earlier. This is final.
    Displaced(String),
}

pub(super) struct PeerWatch<S> {
    pub(super) questions: Questions<S>,
    pub(super) service: String,
    pub(super) peers: Arc<dyn Peers>,
    pub(super) admission: Uuid,
    pub(super) standing: watch::Sender<Standing>,
}

impl<S: RuntimeStore> PeerWatch<S> {
    pub(super) async fn run(self) {
        let doubt = Notify::new();
        tokio::select! {
            biased;
            never = self.answer_all(&doubt) => never,
            () = self.ask_until_displaced(&doubt) => {}
        }
    }

    async fn ask_until_displaced(&self, doubt: &Notify) {
        loop {
            let _ = timeout(Periods::current().copy_question, doubt.notified()).await;
            loop {
                match self.find_no().await {
                    Ok(None) => break,
                    Ok(Some(no)) if no.admission < self.admission => {
                        self.standing.send_replace(Standing::Displaced(
                            self.questions.describe(&self.service, &no),
                        ));
                        return sleep(LAST_ANSWERS).await;
                    }
                    Ok(Some(no)) => drop(self.standing.send_replace(Standing::Contested(
                        self.questions.describe(&self.service, &no),
                    ))),
                    Err(_) => {}
                }
                sleep(RETRY).await;
            }
            self.standing
                .send_if_modified(|standing| std::mem::take(standing) != Standing::Sole);
        }
    }

    /// Asks in a separate task, which removes the probe even if this process stops meanwhile.
    async fn find_no(&self) -> Result<Option<PeerAnswer>, BoxError> {
        let questions = self.questions.clone();
        let service = self.service.clone();
        let answer = tokio::spawn(async move { questions.ask(&service, Awaited::No).await });
        Ok(answer.await??.filter(|answer| !answer.has_value))
    }

    async fn answer_all(&self, doubt: &Notify) -> ! {
        let raise_doubt = || {
            self.standing.send_if_modified(|standing| {
                let is_sole = *standing == Standing::Sole;
                if is_sole {
                    *standing = Standing::InDoubt;
                }
                is_sole
            });
            doubt.notify_one();
        };
        let answer = async |value| {
            let found = self.questions.has(value).await;
            if !matches!(found, Ok(true)) {
                raise_doubt();
            }
            // A process that cannot reach its database stays silent.
            if let Ok(has_value) = found {
                let answer = PeerAnswer {
                    has_value,
                    host: this_host().to_owned(),
                    admission: match *self.standing.borrow() {
                        Standing::Displaced(_) => DISPLACED,
                        _ => self.admission,
                    },
                };
                self.peers.answer(value, &answer).await;
            }
        };
        loop {
            match self.peers.questions().await {
                Ok(questions) => {
                    // Of two processes that begin to listen at the same time, one hears the other's question.
                    doubt.notify_one();
                    questions
                        .for_each_concurrent(CONCURRENT_ANSWERS, answer)
                        .await;
                    raise_doubt();
                }
                Err(_) => sleep(RETRY).await,
            }
        }
    }
}
