//! The messages that a runtime handles, for its contract.

use super::Runtime;
use crate::store::RuntimeStore;

/// The messages that one handler takes.
#[doc(hidden)]
#[derive(Debug)]
pub struct HandledMessages<'a> {
    pub consumer: &'a str,
    /// `None` for `Json` and `Bytes`.
    pub event_type: Option<&'static str>,
    /// It can have wildcards.
    pub subject: &'static str,
    /// Each with its content type. The newest is last.
    pub versions: Vec<(u16, &'static str)>,
}

impl<S: RuntimeStore> Runtime<S> {
    /// The name of the service, and the messages of each handler.
    #[doc(hidden)]
    #[must_use]
    pub fn handled_messages(&self) -> (&str, Vec<HandledMessages<'_>>) {
        let handled = self.consumers.iter().flat_map(|(consumer, _)| {
            consumer.handlers().map(|handler| HandledMessages {
                consumer: consumer.name(),
                event_type: handler.route.event_type,
                subject: handler.subject,
                versions: (handler.versions)(),
            })
        });
        (self.bus.service(), handled.collect())
    }
}
