//! Finds the messages that have caused a message, and the messages that it has caused.

use std::collections::HashMap;

use outbox_core::broker::{Causality, MessageQuery, SearchResult};
use serde::Serialize;
use uuid::Uuid;

use super::{
    error::AdminError,
    handle::Admin,
    located::{LocatedMessage, SubjectCount},
};

/// The most causes that are listed. Each cause needs a separate search.
const MAX_CAUSES: usize = 5;
/// The most effects that are listed. A timer that sets itself again has effects without end.
const MAX_EFFECTS: usize = 50;

/// The causes and the effects of a message. A message causes the events that its handlers publish.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Lineage {
    /// Up to five causes. Each has caused the next one, and the last has caused the message.
    pub causes: Vec<LocatedMessage>,
    /// The cause before those in `causes`, if there is one. It was not found, or `causes` is full.
    pub earlier_cause: Option<Uuid>,
    /// Up to 50 direct and indirect effects, in the order of their distance from the message.
    pub effects: Vec<Effect>,
    /// The numbers of all effects that were found, including those beyond the first 50.
    pub totals: Vec<SubjectCount>,
    /// One sentence per reason why causes or effects can be missing.
    pub gaps: Vec<String>,
}

/// A message that another message has caused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Effect {
    /// The id of the direct cause.
    pub caused_by: Uuid,
    /// The message, and where it is.
    #[serde(flatten)]
    pub message: LocatedMessage,
}

impl Admin {
    /// Searches the outbox, the broker and the dead letters for the causes and the effects of the message `id`.
    ///
    /// Only messages that are still kept are found. RabbitMQ and Kafka cannot be searched, so with these brokers a
    /// handled message is not found.
    pub async fn lineage(&self, id: Uuid) -> Result<Lineage, AdminError> {
        let mut lineage = Lineage::default();
        let causality = match self.locate_one(id, &mut lineage.gaps).await? {
            Some(message) => message.causality,
            None => {
                let gap = "the message's headers were not found, so its cause is unknown";
                lineage.gaps.push(gap.to_owned());
                Causality {
                    correlation_id: id.to_string(),
                    causation_id: None,
                }
            }
        };

        lineage.earlier_cause = causality.causation_id;
        while let Some(cause) = lineage.earlier_cause
            && lineage.causes.len() < MAX_CAUSES
            && let Some(message) = self.locate_one(cause, &mut lineage.gaps).await?
        {
            lineage.earlier_cause = message.causality.causation_id;
            lineage.causes.insert(0, message);
        }

        let correlation_id = causality.correlation_id;
        let related = self
            .locate(&MessageQuery::Related { id, correlation_id })
            .await?;
        lineage.gaps.extend(related.gaps);
        lineage.effects = effects(id, related.messages);
        lineage.totals = SubjectCount::of(lineage.effects.iter().map(|effect| &effect.message));
        if lineage.effects.len() > MAX_EFFECTS {
            lineage.effects.truncate(MAX_EFFECTS);
            let gap = format!("only the first {MAX_EFFECTS} effects are listed");
            lineage.gaps.push(gap);
        }
        lineage.gaps.sort();
        lineage.gaps.dedup();
        Ok(lineage)
    }

    /// Searches for one message. If it is not found, adds the gaps of the search to `all_gaps`.
    async fn locate_one(
        &self,
        id: Uuid,
        all_gaps: &mut Vec<String>,
    ) -> Result<Option<LocatedMessage>, AdminError> {
        let SearchResult { messages, gaps, .. } = self.locate(&MessageQuery::Id(id)).await?;
        if messages.is_empty() {
            all_gaps.extend(gaps);
        }
        Ok(messages.into_iter().next())
    }
}

/// Picks the descendants of the message `id` from `related`, breadth first.
fn effects(id: Uuid, related: Vec<LocatedMessage>) -> Vec<Effect> {
    let mut by_cause: HashMap<Uuid, Vec<LocatedMessage>> = HashMap::new();
    // Another program can send any ids, so a message can claim to be its own descendant.
    for message in related.into_iter().filter(|message| message.id != id) {
        if let Some(cause) = message.causality.causation_id {
            by_cause.entry(cause).or_default().push(message);
        }
    }
    let mut effects: Vec<Effect> = Vec::new();
    let mut next_cause = Some(id);
    let mut visited = 0;
    while let Some(caused_by) = next_cause {
        let direct = by_cause.remove(&caused_by).unwrap_or_default();
        effects.extend(
            direct
                .into_iter()
                .map(|message| Effect { caused_by, message }),
        );
        next_cause = effects.get(visited).map(|effect| effect.message.id);
        visited += 1;
    }
    effects
}
