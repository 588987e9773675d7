//! The budget divides the handlers' connections among the consumers of a bus, so that a slow consumer cannot take all.
//!
//! A consumer can use the connections that the others do not need, except a reserve. The reserve has one connection for
//! each consumer that currently uses none, and is at most half of all connections. A free connection goes to the
//! waiting consumer that has the fewest.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
};

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// The connections that the handlers of a bus can use. All clones share one budget.
#[derive(Debug, Clone)]
pub(crate) struct ConnectionBudget(Arc<Mutex<BudgetState>>);

#[derive(Debug)]
struct BudgetState {
    total: usize,
    accounts: HashMap<u64, ConsumerAccount>,
    /// A counter that only grows. Its next value becomes the id of a new account, or the `last_grant` of an account
    /// that gets a connection.
    sequence: u64,
}

#[derive(Debug, Default)]
struct ConsumerAccount {
    in_use: usize,
    /// The value of `BudgetState::sequence` when the consumer last got a connection. Of consumers with equally many
    /// connections, the one with the lowest value gets the next connection.
    last_grant: u64,
    waiting: VecDeque<PermitRequest>,
}

/// A call of [`ConnectionShare::acquire`] that waits.
#[derive(Debug)]
struct PermitRequest {
    share: ConnectionShare,
    waiter: oneshot::Sender<ConnectionPermit>,
}

/// One consumer's access to the budget. Dropping the last clone removes the consumer from the budget.
#[derive(Debug, Clone)]
pub(crate) struct ConnectionShare(Arc<Membership>);

/// Keeps a consumer's account in the budget until it is dropped.
struct Membership {
    budget: ConnectionBudget,
    id: u64,
}

/// The right to use one connection.
#[derive(Debug)]
pub(crate) struct ConnectionPermit(ConnectionShare);

/// Returns how many of `total` connections can be in use while one connection is reserved for each of `idle` consumers.
/// The reserve is at most half of `total`.
pub(crate) fn largest_share(total: usize, idle: usize) -> usize {
    total - idle.min(total / 2)
}

impl ConnectionBudget {
    pub(crate) fn new(total: usize) -> Self {
        Self(Arc::new(Mutex::new(BudgetState {
            total: total.max(1),
            accounts: HashMap::new(),
            sequence: 0,
        })))
    }

    pub(crate) fn join(&self) -> ConnectionShare {
        let mut state = self.0.lock();
        state.sequence += 1;
        let id = state.sequence;
        state.accounts.insert(id, ConsumerAccount::default());
        let budget = self.clone();
        ConnectionShare(Arc::new(Membership { budget, id }))
    }

    /// Changes an account, and then grants the free connections to waiting requests.
    fn update(&self, id: u64, change: impl FnOnce(&mut ConsumerAccount)) {
        let mut state = self.0.lock();
        if let Some(account) = state.accounts.get_mut(&id) {
            change(account);
        }
        // Dropping a share or a permit can take the lock again, which would deadlock. So the requests are collected
        // here, and answered or dropped after the lock is released.
        let mut granted = Vec::new();
        let mut cancelled = Vec::new();
        while let Some(account) = state.next_to_serve() {
            match account.waiting.pop_front() {
                Some(request) if !request.waiter.is_closed() => {
                    account.in_use += 1;
                    granted.push(request);
                }
                request => cancelled.push(request),
            }
        }
        drop(state);
        for PermitRequest { share, waiter } in granted {
            // If the waiter has just left, the permit is dropped here, which frees the connection again.
            let _ = waiter.send(ConnectionPermit(share));
        }
    }
}

impl BudgetState {
    /// Returns the account whose oldest request can be granted now, and notes the grant.
    fn next_to_serve(&mut self) -> Option<&mut ConsumerAccount> {
        let in_use = || self.accounts.values().map(|account| account.in_use);
        let used: usize = in_use().sum();
        let idle = in_use().filter(|in_use| *in_use == 0).count();
        let account = self
            .accounts
            .values_mut()
            .filter(|account| !account.waiting.is_empty())
            .min_by_key(|account| (account.in_use, account.last_grant))?;
        let limit = match account.in_use {
            0 => self.total,
            _ => largest_share(self.total, idle),
        };
        if used >= limit {
            return None;
        }
        self.sequence += 1;
        account.last_grant = self.sequence;
        Some(account)
    }
}

impl ConnectionShare {
    /// Waits for the right to use a connection. This method is cancel safe.
    pub(crate) async fn acquire(&self) -> ConnectionPermit {
        loop {
            let (waiter, granted) = oneshot::channel();
            let request = PermitRequest {
                share: self.clone(),
                waiter,
            };
            let enqueue = |account: &mut ConsumerAccount| account.waiting.push_back(request);
            self.0.budget.update(self.0.id, enqueue);
            if let Ok(permit) = granted.await {
                return permit;
            }
        }
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let Membership { budget, id } = &*self.0.0;
        budget.update(*id, |account| account.in_use -= 1);
    }
}

impl Drop for Membership {
    fn drop(&mut self) {
        self.budget.0.lock().accounts.remove(&self.id);
    }
}

impl std::fmt::Debug for Membership {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Member").field(&self.id).finish()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn take_all(share: &ConnectionShare) -> Vec<ConnectionPermit> {
        std::iter::from_fn(|| share.acquire().now_or_never()).collect()
    }

    #[test]
    fn each_idle_consumer_has_a_connection_in_reserve() {
        for (consumers, expected) in [
            (1, &[10][..]),
            (3, &[8, 1, 1]),
            (8, &[5, 1, 1, 1, 1, 1, 0, 0]),
        ] {
            let budget = ConnectionBudget::new(10);
            let shares: Vec<_> = (0..consumers).map(|_| budget.join()).collect();
            let taken: Vec<_> = shares.iter().map(take_all).collect();
            assert_eq!(taken.iter().map(Vec::len).collect::<Vec<_>>(), expected);
        }
    }

    #[test]
    fn a_free_connection_goes_to_the_consumer_with_the_fewest() {
        for total in [1, 10] {
            let budget = ConnectionBudget::new(total);
            let slow = budget.join();
            let quick = budget.join();
            let mut many = take_all(&slow);
            let _few = take_all(&quick);
            let mut first = slow.acquire().boxed();
            let mut second = quick.acquire().boxed();
            assert!((&mut first).now_or_never().is_none());
            assert!((&mut second).now_or_never().is_none());
            many.pop();
            assert!(first.now_or_never().is_none());
            assert!(second.now_or_never().is_some());
        }
    }
}
