//! Begins and prepares the application's transactions.

use std::sync::Arc;

use super::Bus;
use crate::{
    error::{StoreError, StoreErrorKind},
    store::{BeginOptions, BeginRule, Isolation, Preparation, Store, TxGuard, UnitOfWork},
    wake::signal::WriteSnapshot,
};

impl<S: Store> Bus<S> {
    /// Returns a bus that begins its transactions at this isolation level.
    #[must_use]
    pub fn with_isolation(&self, level: Isolation) -> Self {
        Self {
            isolation: Some(level),
            ..self.clone()
        }
    }

    pub(crate) fn preparations(&self) -> &[Preparation] {
        &self.inner.preparations
    }

    /// Awaits `begin`, which opens a transaction for the application, and prepares the transaction. The `UnitOfWork` tracks
    /// the transaction's events, and wakes the relay after the commit.
    pub async fn begin<F: Future<Output = Result<S::Tx, StoreError>>>(
        &self,
        begin: impl FnOnce(BeginOptions) -> F,
    ) -> Result<(S::Tx, UnitOfWork), StoreError> {
        let chunk = if self.may_repeat {
            None
        } else {
            BeginRule::check_begin()?
        };
        let handler = BeginRule::current();
        let options = BeginOptions {
            isolation: self.isolation.or_else(|| handler.as_ref()?.isolation()),
            is_in_handler: handler.is_some(),
        };
        let mut preparations = handler.map(|rule| rule.preparations()).unwrap_or_default();
        for own in self.preparations() {
            own.join(&mut preparations);
        }
        let writes_at_begin = WriteSnapshot::take(self.outboxes().map(|outbox| &outbox.signal));
        let mut tx = self.calls().begin.start().end(begin(options).await)?;
        if !preparations.is_empty() {
            tx = Box::pin(self.prepare(tx, &preparations)).await?;
        }
        let calls = Arc::clone(self.calls());
        Ok((tx, UnitOfWork::new(writes_at_begin, calls, chunk, options)))
    }

    async fn prepare(&self, tx: S::Tx, preparations: &[Preparation]) -> Result<S::Tx, StoreError> {
        let tx = TxGuard::of(self.store(), tx, None);
        tx.prepare(preparations).await?;
        let ended =
            || StoreError::new(StoreErrorKind::Other, "begin a transaction", "it has ended");
        tx.into_inner().ok_or_else(ended)
    }
}
