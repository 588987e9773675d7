//! Defines the transaction that outbox owns, and lends to handlers and layers.

use std::{
    any::{Any, TypeId},
    fmt,
    sync::Arc,
};

use async_trait::async_trait;
use outbox_core::{Requirements, internal::SqlxCell};
use sea_orm::{
    ConnectionTrait, DatabaseConnection, DatabaseTransaction, DbBackend, DbErr, ExecResult,
    IsolationLevel, QueryResult, Statement, TransactionOptions, TransactionTrait,
};

use super::{
    SqlxConnection, SqlxDatabase, for_each_database,
    sqlx_transaction::{ErasedTransaction, OwnedTransaction},
};
use crate::db::{
    dialect::{self, Query, Task, backend_of_driver},
    keyed_events::KeyedEvents,
    pools::HangWatch,
};

/// The transaction of a handler. SeaORM's entities and queries accept it, and so does `publish`.
///
/// A handler that takes `tx: &AnyTransaction` needs three round trips to PostgreSQL, where `&DatabaseTransaction` needs five.
/// sqlx runs its statements, so it has no nested transactions and no streams, and SeaORM's metric callback does not see them.
/// `ActiveModel::builder()` and `cascade_delete` begin a nested transaction, and so need `&DatabaseTransaction`.
///
/// A layer gets it from `delivery.tx::<AnyTransaction>()`, for each kind of handler. A unit test creates it from a `DatabaseTransaction`.
pub struct AnyTransaction {
    inner: Inner,
    /// The events that the commit may have to renumber. `None` unless the transaction is a handler's.
    pub(crate) keyed_events: Option<Arc<KeyedEvents>>,
    /// This is `None` if the driver cannot hang, or if the session is unknown.
    pub(crate) hang_watch: Option<HangWatch>,
}

enum Inner {
    SeaOrm(DatabaseTransaction),
    Sqlx(Box<dyn ErasedTransaction>),
}

/// The library that begins a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SqlLibrary {
    SeaOrm,
    Sqlx,
}

/// Stands for an [`AnyTransaction`] that is a handler's argument. Only sqlx can send BEGIN and COMMIT with other statements.
struct TakenByHandler;

impl SqlLibrary {
    /// Returns the library whose transaction on `backend` can be borrowed as the type `wanted`.
    pub(crate) fn lending(wanted: TypeId, backend: DbBackend) -> Option<Self> {
        macro_rules! check {
            ($database:ident, $($other:ident),*) => {
                if wanted == TypeId::of::<SqlxCell<sqlx::$database>>() {
                    return (backend == backend_of_driver::<sqlx::$database>())
                        .then_some(Self::Sqlx);
                }
            };
        }
        for_each_database!(check);
        if wanted == TypeId::of::<TakenByHandler>() {
            return Some(Self::Sqlx);
        }
        let of_sea_orm = [
            TypeId::of::<DatabaseTransaction>(),
            TypeId::of::<AnyTransaction>(),
        ];
        of_sea_orm.contains(&wanted).then_some(Self::SeaOrm)
    }
}

impl AnyTransaction {
    const fn new(inner: Inner) -> Self {
        Self {
            inner,
            keyed_events: None,
            hang_watch: None,
        }
    }

    /// Returns the addresses of this value, and of the transaction or connection that it lends.
    pub(crate) fn addresses(&self) -> [usize; 2] {
        let own = std::ptr::from_ref(self).addr();
        let lent = match &self.inner {
            Inner::SeaOrm(tx) => std::ptr::from_ref(tx).addr(),
            Inner::Sqlx(tx) => tx.address().unwrap_or(own),
        };
        [own, lent]
    }

    /// Declares that a handler takes this type as an argument.
    #[doc(hidden)]
    pub fn require(required: &mut Requirements) {
        required.transaction_for::<TakenByHandler, Self>();
    }

    /// Begins a transaction on `db`. Dropping the future can leave the connection inside a transaction.
    pub(crate) async fn begin(
        db: DatabaseConnection,
        driver: SqlLibrary,
        isolation_level: Option<IsolationLevel>,
    ) -> Result<Self, DbErr> {
        if driver == SqlLibrary::Sqlx {
            let text = dialect::of_usable(&db).begin(isolation_level);
            return Self::begin_sqlx(db, text).await;
        }
        let options = TransactionOptions {
            isolation_level,
            access_mode: None,
            sqlite_transaction_mode: dialect::of_usable(&db).begin_mode(),
        };
        db.begin_with_options(options).await.map(Self::from)
    }

    /// Begins a transaction of sqlx with the statements of `text`.
    pub(crate) fn begin_sqlx(db: DatabaseConnection, text: String) -> Task<'static, Self> {
        macro_rules! begin {
            ($database:ident, $($other:ident),*) => {
                if let Some(pool) = sqlx::$database::pool(&db).cloned() {
                    return Box::pin(async move {
                        let tx = OwnedTransaction::begin(db, pool, text).await?;
                        Ok(Self::new(Inner::Sqlx(Box::new(tx))))
                    });
                }
            };
        }
        for_each_database!(begin);
        let error = DbErr::Custom("the connection has no pool of sqlx".to_owned());
        Box::pin(std::future::ready(Err(error)))
    }

    /// Takes over a transaction on the application's pool.
    pub(crate) fn of_sqlx<D: SqlxDatabase>(tx: sqlx::Transaction<'static, D>) -> Self {
        let owned = OwnedTransaction {
            connection: SqlxConnection::<D, _>::new(tx),
            _db: None,
        };
        Self::new(Inner::Sqlx(Box::new(owned)))
    }

    /// Returns this transaction as the type `wanted`, or `None` if another library has begun it.
    pub(crate) fn lend(&self, wanted: TypeId) -> Option<&(dyn Any + Send + Sync)> {
        let inner: &(dyn Any + Send + Sync) = match &self.inner {
            Inner::SeaOrm(tx) => tx,
            Inner::Sqlx(tx) => tx.cell(),
        };
        [self, inner]
            .into_iter()
            .find(|view| <dyn Any>::type_id(*view) == wanted)
    }

    /// Returns SeaORM's transaction. Fails if sqlx has begun this transaction.
    #[doc(hidden)]
    pub fn into_sea_orm(self) -> Result<DatabaseTransaction, DbErr> {
        match self.inner {
            Inner::SeaOrm(tx) => Ok(tx),
            Inner::Sqlx(_) => Err(of_other_driver()),
        }
    }

    /// Returns sqlx's transaction. Fails if SeaORM has begun this transaction, or if `D` is not its database.
    pub(crate) fn into_sqlx<D: SqlxDatabase>(self) -> Result<sqlx::Transaction<'static, D>, DbErr> {
        let Inner::Sqlx(tx) = self.inner else {
            return Err(of_other_driver());
        };
        let tx: Box<dyn Any> = tx;
        let owned = tx
            .downcast::<OwnedTransaction<D>>()
            .map_err(|_| of_other_driver())?;
        Ok(owned.connection.cell.into_inner())
    }

    /// Returns the means to find out which nested transactions are open.
    pub(crate) async fn nesting(&self) -> Nesting<'_> {
        match &self.inner {
            Inner::SeaOrm(tx) => Nesting::Hidden(tx),
            Inner::Sqlx(tx) => Nesting::Depth(tx.depth().await),
        }
    }

    pub(crate) const fn is_of_sqlx(&self) -> bool {
        matches!(self.inner, Inner::Sqlx(_))
    }

    /// Returns the rows of a text with several statements. Fails if SeaORM has begun this transaction.
    pub(crate) async fn query_unprepared(&self, sql: String) -> Result<Vec<QueryResult>, DbErr> {
        match &self.inner {
            Inner::SeaOrm(_) => Err(of_other_driver()),
            Inner::Sqlx(tx) => tx.query_unprepared(sql).await,
        }
    }

    /// Lets the driver commit. Unlike outbox's [guard](crate::db::guard), the driver checks nothing.
    pub(crate) async fn commit(self) -> Result<(), DbErr> {
        match self.inner {
            Inner::SeaOrm(tx) => tx.commit().await,
            Inner::Sqlx(tx) => tx.commit().await,
        }
    }

    /// Lets the driver roll back.
    pub(crate) async fn rollback(self) -> Result<(), DbErr> {
        match self.inner {
            Inner::SeaOrm(tx) => tx.rollback().await,
            Inner::Sqlx(tx) => tx.rollback().await,
        }
    }

    /// Closes the connection without a word to the server, which then rolls back.
    ///
    /// Neither library has a method for that, and the pool would wait for the answer to its ping. sqlx returns a connection in a
    /// task of the current runtime. A runtime that has ended drops that task, and with it the connection.
    pub(crate) fn close(self) {
        let Ok(runtime) = tokio::runtime::Builder::new_current_thread().build() else {
            return;
        };
        let ended = runtime.handle().clone();
        runtime.shutdown_background();
        let _entered = ended.enter();
        drop(self);
    }

    fn connection(&self) -> &dyn Query {
        match &self.inner {
            Inner::SeaOrm(tx) => tx,
            Inner::Sqlx(tx) => tx.connection(),
        }
    }
}

/// What a driver says about the transactions that it counts as open.
pub(crate) enum Nesting<'a> {
    /// SeaORM says nothing, so the caller must probe with a nested transaction.
    Hidden(&'a DatabaseTransaction),
    /// The number of open transactions, with the outermost one.
    Depth(usize),
}

fn of_other_driver() -> DbErr {
    DbErr::Custom("the transaction belongs to another library".to_owned())
}

impl From<DatabaseTransaction> for AnyTransaction {
    fn from(tx: DatabaseTransaction) -> Self {
        Self::new(Inner::SeaOrm(tx))
    }
}

#[async_trait]
impl ConnectionTrait for AnyTransaction {
    fn get_database_backend(&self) -> DbBackend {
        self.connection().backend()
    }

    async fn execute_raw(&self, statement: Statement) -> Result<ExecResult, DbErr> {
        self.connection().run(statement).await
    }

    async fn execute_unprepared(&self, sql: &str) -> Result<ExecResult, DbErr> {
        self.connection().run_unprepared(sql).await
    }

    async fn query_one_raw(&self, statement: Statement) -> Result<Option<QueryResult>, DbErr> {
        self.connection().row(statement).await
    }

    async fn query_all_raw(&self, statement: Statement) -> Result<Vec<QueryResult>, DbErr> {
        self.connection().rows(statement).await
    }
}

impl fmt::Debug for AnyTransaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AnyTransaction").finish_non_exhaustive()
    }
}
