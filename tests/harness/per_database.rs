//! Repeats code for each database of sqlx, whose types name their database.

/// Puts the items into the modules `postgres`, `mysql` and `sqlite`. In each, `Db` is sqlx's database, and
/// `DbConnection` its connection. `mysql` exists only with the feature `all`.
#[macro_export]
macro_rules! per_database {
    ($($items:tt)*) => {
        $crate::__per_database!(postgres Postgres PgConnection $($items)*);
        #[cfg(feature = "all")]
        $crate::__per_database!(mysql MySql MySqlConnection $($items)*);
        $crate::__per_database!(sqlite Sqlite SqliteConnection $($items)*);
    };
}

#[doc(hidden)]
#[macro_export]
macro_rules! __per_database {
    ($module:ident $database:ident $connection:ident $($items:tt)*) => {
        pub(crate) mod $module {
            #[allow(unused_imports, reason = "not each module needs both")]
            use sqlx::{$connection as DbConnection, $database as Db};

            $($items)*
        }
    };
}

/// Evaluates `parent::module::call`, with the module of [`per_database!`] for a [`Database`](crate::Database).
#[macro_export]
macro_rules! of_database {
    ($database:expr, $parent:ident, $($call:tt)*) => {
        match $database {
            $crate::Database::Postgres => $parent::postgres::$($call)*,
            $crate::Database::Sqlite => $parent::sqlite::$($call)*,
            #[cfg(feature = "all")]
            _ => $parent::mysql::$($call)*,
            #[cfg(not(feature = "all"))]
            _ => panic!("this test needs `tests/run all`"),
        }
    };
}
