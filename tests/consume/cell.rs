//! The dimensions of the matrix. A new broker or mode needs a variant, and an entry in `matrix!`.

use outbox::{Consumer, handlers};
use outbox_tests::{Database, of_database};

use super::{
    job_service::{redo, redo_in_batches, work, work_in_batches, work_without_transaction},
    sqlx_service,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Broker {
    JetStream,
    Database,
    #[cfg(feature = "rabbitmq")]
    RabbitMq,
    #[cfg(feature = "kafka")]
    Kafka,
}

impl Broker {
    /// Whether the broker stores a message that no consumer has asked for.
    pub(super) const fn keeps_all_messages(self) -> bool {
        match self {
            #[cfg(feature = "rabbitmq")]
            Self::RabbitMq => false,
            _ => true,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    Plain,
    Ordered,
    Shared,
    Batch,
    WithoutTransaction,
}

impl Mode {
    /// The consumer `worker`, with default settings.
    pub(super) fn consumer(self) -> Consumer {
        match self {
            Self::Plain => handlers![work],
            Self::Ordered => handlers![work].ordered(),
            Self::Shared => handlers![work].messages_per_transaction(8),
            Self::Batch => handlers![work_in_batches],
            Self::WithoutTransaction => handlers![work_without_transaction],
        }
    }

    /// The same in a release that has a second handler.
    pub(super) fn larger_consumer(self) -> Consumer {
        match self {
            Self::Plain => handlers![work, redo],
            Self::Ordered => handlers![work, redo].ordered(),
            Self::Shared => handlers![work, redo].messages_per_transaction(8),
            Self::Batch => handlers![work_in_batches, redo_in_batches],
            Self::WithoutTransaction => handlers![work_without_transaction, redo],
        }
    }
}

/// The library of the handler's transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Library {
    SeaOrm,
    Sqlx,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Cell {
    pub(super) library: Library,
    pub(super) broker: Broker,
    pub(super) mode: Mode,
    pub(super) database: Database,
}

impl Cell {
    /// A cell with the broker in the database.
    pub(super) const fn of(mode: Mode, database: Database) -> Self {
        Self {
            library: Library::SeaOrm,
            broker: Broker::Database,
            mode,
            database,
        }
    }

    /// The consumer `worker`, with default settings.
    pub(super) fn consumer(self) -> Consumer {
        match self.library {
            Library::SeaOrm => self.mode.consumer(),
            Library::Sqlx => of_database!(self.database, sqlx_service, consumer(self.mode)),
        }
    }

    /// The same in a release that has a second handler. That handler uses SeaORM in each cell.
    pub(super) fn larger_consumer(self) -> Consumer {
        match self.library {
            Library::SeaOrm => self.mode.larger_consumer(),
            Library::Sqlx => of_database!(self.database, sqlx_service, larger_consumer(self.mode)),
        }
    }
}

/// Makes the tests `name::broker::mode::database` of each `async fn name(cell: Cell)`.
///
/// With the broker in the database, the tests `name::database::sqlx::mode::database` have sqlx's transaction.
/// `matrix!(sea_orm: name)` leaves these out. `matrix!(direct: name)` leaves out RabbitMQ and Kafka, and `matrix!(sources: name)` has only these two.
/// `.config/nextest.toml` chooses the tests that run by default.
macro_rules! matrix {
    ($($name:ident),+ $(,)?) => {
        $(matrix!(@guarantee $name: direct, sources);)+
    };
    (sea_orm: $($name:ident),+ $(,)?) => {
        $(matrix!(@guarantee $name: direct_with_sea_orm, sources);)+
    };
    (direct: $name:ident) => {
        matrix!(@guarantee $name: direct);
    };
    (sources: $name:ident) => {
        #[cfg(any(feature = "kafka", feature = "rabbitmq"))]
        matrix!(@guarantee $name: sources);
    };
    (@guarantee $name:ident: $($brokers:ident),+) => {
        mod $name {
            use $crate::consume::cell::*;

            fn run(cell: Cell) {
                outbox_tests::block_on(Box::pin(super::$name(cell)));
            }

            $(matrix!(@$brokers);)+
        }
    };
    (@direct) => {
        matrix!(@broker jetstream JetStream);
        mod database {
            use super::*;
            matrix!(@modes Database);

            mod sqlx {
                use super::*;

                fn run(cell: Cell) {
                    super::run(Cell { library: Library::Sqlx, ..cell });
                }

                matrix!(@modes Database);
            }
        }
    };
    (@direct_with_sea_orm) => {
        matrix!(@broker jetstream JetStream);
        matrix!(@broker database Database);
    };
    (@sources) => {
        #[cfg(feature = "rabbitmq")]
        matrix!(@broker rabbitmq RabbitMq);
        #[cfg(feature = "kafka")]
        matrix!(@broker kafka Kafka);
    };
    (@broker $module:ident $broker:ident) => {
        mod $module {
            use super::*;
            matrix!(@modes $broker);
        }
    };
    (@modes $broker:ident) => {
        matrix!(@modes $broker: plain Plain, ordered Ordered, shared Shared, batch Batch, without_tx WithoutTransaction);
    };
    (@modes $broker:ident: $($module:ident $mode:ident),+) => {$(
        mod $module {
            use super::*;
            matrix!(@databases $broker $mode: postgres, mariadb, mysql, sqlite);
        }
    )+};
    (@databases $broker:ident $mode:ident: $($database:ident),+) => {$(
        #[test]
        fn $database() {
            let database = outbox_tests::test_on!(@$database);
            run(Cell { library: Library::SeaOrm, broker: Broker::$broker, mode: Mode::$mode, database });
        }
    )+};
}

pub(super) use matrix;

/// Makes the tests `name::variant::database` of an `async fn name(cell: Cell)`, for the databases with a server.
///
/// Each variant is a broker and a mode. Name it as a broker or a mode, so that the filter in `.config/nextest.toml` knows it.
macro_rules! on_servers {
    ($name:ident: $($(#[$cfg:meta])* $variant:ident = $broker:ident $mode:ident),+ $(,)?) => {
        mod $name {
            use $crate::consume::cell::*;
            $(
                $(#[$cfg])*
                async fn $variant(database: outbox_tests::Database) {
                    super::$name(Cell { library: Library::SeaOrm, broker: Broker::$broker, mode: Mode::$mode, database }).await;
                }
                $(#[$cfg])*
                outbox_tests::test_on!($variant: postgres, mariadb, mysql);
            )+
        }
    };
}
pub(super) use on_servers;
