//! Finds the dead letters that a replay by a filter leaves out. Each of them can do harm after its cause is removed, so an
//! operator must name it by its id.

use std::collections::{BTreeMap, HashSet};

use outbox_core::{
    broker::{DeadLetterId, DeadReason, StreamPosition},
    internal::{SagaAddress, counted},
};

use super::{error::AdminError, handle::Admin, summary::DeadLetterSummary};

/// The most ids that a warning lists.
const NAMED: usize = 5;

/// Why a dead letter is replayed only by its id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum NeedsId {
    FailedRequest,
    ForeignToSaga,
    EarlierRun,
}

impl NeedsId {
    /// Returns the cause that the letter itself shows. [`Admin::of_earlier_runs`] finds further letters.
    pub(super) fn of(letter: &DeadLetterSummary) -> Option<Self> {
        let is_failed_request = letter
            .head
            .as_ref()
            .is_some_and(|head| head.is_failed_request());
        match DeadReason::from_name(&letter.reason) {
            Some(DeadReason::EarlierRun) => Some(Self::EarlierRun),
            Some(reason) if reason.is_foreign_to_saga() => Some(Self::ForeignToSaga),
            _ => is_failed_request.then_some(Self::FailedRequest),
        }
    }

    const fn explanation(self) -> &'static str {
        match self {
            Self::FailedRequest => {
                "The asker of such a request has got the failure, and may have compensated"
            }
            Self::ForeignToSaga => {
                "Such a message is a second start of a saga, a late reply, or from another tenant"
            }
            Self::EarlierRun => {
                "Such a message belongs to an earlier run of its saga, and would change the current run"
            }
        }
    }
}

/// The letters that a filter matches, and that its replay leaves out.
#[derive(Default)]
pub(super) struct OmittedLetters(BTreeMap<NeedsId, Vec<DeadLetterId>>);

impl OmittedLetters {
    pub(super) fn add(&mut self, cause: NeedsId, letter: DeadLetterId) {
        self.0.entry(cause).or_default().push(letter);
    }

    pub(super) fn warnings(self) -> impl Iterator<Item = String> {
        self.0.into_iter().map(|(cause, ids)| {
            let named = Vec::from_iter(ids.iter().take(NAMED).map(ToString::to_string));
            format!(
                "A filter leaves out {} ({}{}). {}. Discard it, or replay it by its id.",
                counted(ids.len() as u64, "dead letter"),
                named.join(", "),
                if ids.len() > NAMED {
                    ", and others"
                } else {
                    ""
                },
                cause.explanation()
            )
        })
    }
}

/// Returns the saga that a letter's message has found by its key, and the message's position.
pub(super) fn saga_command(letter: &DeadLetterSummary) -> Option<(SagaAddress, StreamPosition)> {
    let head = letter.head.as_deref()?;
    let saga = SagaAddress::of_letter(head)?;
    // An outcome or a deadline has the saga's address, and never reaches another run.
    let has_address = SagaAddress::of_recipient(head).as_ref() == Some(&saga);
    Some((saga, letter.origin.clone().filter(|_| !has_address)?))
}

impl Admin {
    /// Returns those of `letters` whose saga has started again since their messages arrived.
    #[cfg(feature = "sagas")]
    pub(super) async fn of_earlier_runs(
        &self,
        letters: &[DeadLetterSummary],
    ) -> Result<HashSet<DeadLetterId>, AdminError> {
        let commands = letters
            .iter()
            .filter(|_| self.has_sagas())
            .filter_map(|letter| Some((letter.id, saga_command(letter)?)));
        let (ids, commands): (Vec<_>, Vec<_>) = commands.unzip();
        let are_earlier = crate::saga::runs::are_earlier(self.store(), &commands).await?;
        let found = ids.into_iter().zip(are_earlier);
        Ok(found
            .filter_map(|(id, is_earlier)| is_earlier.then_some(id))
            .collect())
    }

    #[cfg(not(feature = "sagas"))]
    #[allow(
        clippy::unused_async,
        reason = "it has the signature of the function that reads sagas"
    )]
    pub(super) async fn of_earlier_runs(
        &self,
        _: &[DeadLetterSummary],
    ) -> Result<HashSet<DeadLetterId>, AdminError> {
        Ok(HashSet::new())
    }
}
