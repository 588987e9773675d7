//! Tells an ordered consumer at once that it has a further stream.
//!
//! The watch would take some seconds. Meanwhile, later messages of the known streams would pass those of the new one.

use outbox_core::{
    broker::{BrokerError, BrokerErrorKind},
    subject::covers,
};

use super::reader::ConsumerReader;
use crate::{
    stream::{ensure::subjects, locate::LocatedStreams},
    subscription::ResubscribeSignal,
};

pub(super) struct NewStreams {
    /// It has only the subjects that a new stream can carry.
    reader: ConsumerReader,
    known: LocatedStreams,
    resubscribe: ResubscribeSignal,
}

impl NewStreams {
    /// `None` if the opened streams carry all of each subject. The subjects of two streams cannot overlap.
    pub(super) fn of(
        reader: &ConsumerReader,
        known: &LocatedStreams,
        resubscribe: &ResubscribeSignal,
    ) -> Option<Self> {
        let name = reader.name();
        let carried: Vec<_> = known
            .streams
            .keys()
            .filter_map(|stream| reader.positions.of(stream, &name).stream_settings())
            .flat_map(|settings| subjects(&settings))
            .collect();
        let (mut reader, namespace) = (reader.clone(), &reader.scope.namespace);
        reader.spec.subjects.retain(|subject| {
            let subject = namespace.subject(subject);
            known.missing.contains(&subject)
                || subject.contains(['*', '>']) && !carried.iter().any(|it| covers(it, &subject))
        });
        (!known.denied && !reader.spec.subjects.is_empty()).then(|| Self {
            reader,
            known: known.clone(),
            resubscribe: resubscribe.clone(),
        })
    }

    /// Fails, and lets the next pull fail, if there is a new stream.
    pub(super) async fn check(&self) -> Result<(), BrokerError> {
        let Some(why) = self.reader.locate().await?.added_to(&self.known) else {
            return Ok(());
        };
        let message = self.reader.subscribe_again(&self.resubscribe, &why);
        Err(BrokerError::new(BrokerErrorKind::Other, message))
    }
}
