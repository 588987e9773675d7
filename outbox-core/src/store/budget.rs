//! Divides the handlers' connections among the consumers of a bus.
//!
//! A consumer can use the connections that the others do not need, except a reserve: one for each consumer that has
//! none, and at most half of all. A free connection goes to the waiting consumer that has the fewest.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
};

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Clones are the same budget.
#[derive(Debug, Clone)]
pub(crate) struct ConnectionBudget(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    total: usize,
    accounts: HashMap<u64, Account>,
    /// Increases with each new account and each grant.
    sequence: u64,
}

#[derive(Debug, Default)]
struct Account {
    in_use: usize,
    last_grant: u64,
    waiting: VecDeque<(ConnectionShare, oneshot::Sender<ConnectionPermit>)>,
}

/// One consumer's access to the budget. The consumer leaves the budget with the last clone.
#[derive(Debug, Clone)]
pub(crate) struct ConnectionShare(Arc<Member>);

struct Member {
    budget: ConnectionBudget,
    id: u64,
}

/// The right to use one connection.
#[derive(Debug)]
pub(crate) struct ConnectionPermit(ConnectionShare);

/// The most connections of `total` that one consumer gets beside so many idle consumers.
pub(crate) fn largest_share(total: usize, idle: usize) -> usize {
    total - idle.min(total / 2)
}

impl ConnectionBudget {
    pub(crate) fn new(total: usize) -> Self {
        Self(Arc::new(Mutex::new(State {
            total: total.max(1),
            accounts: HashMap::new(),
            sequence: 0,
        })))
    }

    pub(crate) fn join(&self) -> ConnectionShare {
        let mut state = self.0.lock();
        state.sequence += 1;
        let id = state.sequence;
        state.accounts.insert(id, Account::default());
        let budget = self.clone();
        ConnectionShare(Arc::new(Member { budget, id }))
    }

    /// Changes an account, and grants what is free afterwards.
    fn update(&self, id: u64, change: impl FnOnce(&mut Account)) {
        let mut state = self.0.lock();
        if let Some(account) = state.accounts.get_mut(&id) {
            change(account);
        }
        // Dropping a share or a permit takes the lock, so both leave it first.
        let (mut granted, mut cancelled) = (Vec::new(), Vec::new());
        while let Some(account) = state.next() {
            match account.waiting.pop_front() {
                Some((share, waiter)) if !waiter.is_closed() => {
                    account.in_use += 1;
                    granted.push((waiter, ConnectionPermit(share)));
                }
                request => cancelled.push(request),
            }
        }
        drop(state);
        for (waiter, permit) in granted {
            let _ = waiter.send(permit);
        }
    }
}

impl State {
    /// The account whose oldest request can be granted now.
    fn next(&mut self) -> Option<&mut Account> {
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
    /// Waits for a connection. Cancel safe.
    pub(crate) async fn acquire(&self) -> ConnectionPermit {
        loop {
            let (waiter, granted) = oneshot::channel();
            let request = (self.clone(), waiter);
            let enqueue = |account: &mut Account| account.waiting.push_back(request);
            self.0.budget.update(self.0.id, enqueue);
            if let Ok(permit) = granted.await {
                return permit;
            }
        }
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let Member { budget, id } = &*self.0.0;
        budget.update(*id, |account| account.in_use -= 1);
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.budget.0.lock().accounts.remove(&self.id);
    }
}

impl std::fmt::Debug for Member {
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
            let (slow, quick) = (budget.join(), budget.join());
            let (mut many, _few) = (take_all(&slow), take_all(&quick));
            let (mut first, mut second) = (slow.acquire().boxed(), quick.acquire().boxed());
            assert!((&mut first).now_or_never().is_none());
            assert!((&mut second).now_or_never().is_none());
            many.pop();
            assert!(first.now_or_never().is_none());
            assert!(second.now_or_never().is_some());
        }
    }
}
