//! Defines what happens when a transaction of the user begins: its isolation level, and the functions that prepare it.

use std::{
    any::{Any, TypeId},
    fmt,
    sync::Arc,
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::Extensions;

use crate::{error::BoxError, message::envelope::Envelope, tenant};

/// The isolation level of a transaction. SQLite's transactions are always serializable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Isolation {
    /// Each statement sees what was committed before it began. This is PostgreSQL's default.
    ReadCommitted,
    /// All reads see one snapshot. This is the default of MySQL and MariaDB.
    RepeatableRead,
    /// Concurrent transactions have the effect of one after the other, or fail with a conflict.
    Serializable,
}

/// How a transaction of `bus.begin()` begins.
#[derive(Debug, Clone, Copy)]
pub struct BeginOptions {
    /// `None` is the server's default.
    pub isolation: Option<Isolation>,
    /// Whether a handler begins the transaction, as a long job does for each chunk.
    pub is_in_handler: bool,
}

/// For whom a transaction begins. The second argument of a function for [`prepare`](crate::middleware::prepare).
#[derive(Debug, Clone, Default)]
pub struct Caller {
    tenant: Option<Arc<str>>,
    message: Option<Arc<Envelope<Bytes>>>,
    extensions: Extensions,
}

impl Caller {
    /// The tenant of [`with_tenant`](crate::with_tenant), or else that of the handled message.
    #[must_use]
    pub fn tenant(&self) -> Option<&str> {
        self.tenant.as_deref()
    }

    /// The handled message, or the first one of a batch. `None` outside a handler.
    #[must_use]
    pub fn message(&self) -> Option<&Envelope<Bytes>> {
        self.message.as_deref()
    }

    /// The extensions that earlier layers have given the delivery. There are none outside a handler.
    #[must_use]
    pub const fn extensions(&self) -> &Extensions {
        &self.extensions
    }
}

/// A transaction that can be borrowed as one of several types.
pub(crate) trait Lender: Sync {
    /// Returns the transaction as the type `wanted`, as `Store::lend` does.
    fn lend(&self, wanted: TypeId) -> Option<&(dyn Any + Send + Sync)>;
}

type PrepareErased =
    dyn for<'a> Fn(&'a dyn Lender, &'a Caller) -> BoxFuture<'a, Result<(), BoxError>> + Send + Sync;

/// A user's function that prepares transactions, with the message for which it does that.
#[derive(Clone)]
pub struct Preparation {
    function: Arc<PrepareErased>,
    /// The function's type, if all values of that type are the same function.
    identity: Option<TypeId>,
    caller: Caller,
}

impl Preparation {
    pub(crate) fn new(
        identity: Option<TypeId>,
        function: impl for<'a> Fn(&'a dyn Lender, &'a Caller) -> BoxFuture<'a, Result<(), BoxError>>
        + Send
        + Sync
        + 'static,
    ) -> Self {
        Self {
            function: Arc::new(function),
            identity,
            caller: Caller::default(),
        }
    }

    pub(crate) fn for_message(
        &self,
        message: &Arc<Envelope<Bytes>>,
        extensions: &Extensions,
    ) -> Self {
        let caller = Caller {
            tenant: None,
            message: Some(Arc::clone(message)),
            extensions: extensions.clone(),
        };
        Self {
            caller,
            ..self.clone()
        }
    }

    /// Adds this function to `others`, unless they have it. Returns whether it was added.
    pub(crate) fn join(&self, others: &mut Vec<Self>) -> bool {
        let is_same = |other: &Self| {
            Arc::ptr_eq(&self.function, &other.function)
                || self.identity.is_some() && self.identity == other.identity
        };
        let is_new = !others.iter().any(is_same);
        others.extend(is_new.then(|| self.clone()));
        is_new
    }

    pub(crate) async fn run(&self, tx: &dyn Lender) -> Result<(), BoxError> {
        let of_message = self
            .caller
            .message()
            .and_then(|message| message.tenant.as_ref());
        let caller = Caller {
            tenant: tenant::current_or(of_message),
            ..self.caller.clone()
        };
        (self.function)(tx, &caller).await
    }
}

impl fmt::Debug for Preparation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Preparation").finish_non_exhaustive()
    }
}
