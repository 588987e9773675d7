//! A request's context reaches each transaction and each event, and two tenants never count as one.

/// Makes the tests `name::broker::database` of each `async fn name(cell: Cell)`, and `name::broker::sqlx::postgres`.
macro_rules! on_both_brokers {
    (libraries: $($name:ident),+ $(,)?) => {$(on_both_brokers!(@test $name [postgres] [sqlx]);)+};
    (databases: $($name:ident),+ $(,)?) => {$(on_both_brokers!(@test $name [postgres mariadb mysql sqlite] []);)+};
    (all: $($name:ident),+ $(,)?) => {$(on_both_brokers!(@test $name [postgres mariadb mysql sqlite] [sqlx]);)+};
    (@test $name:ident $databases:tt $sqlx:tt) => {
        mod $name {
            on_both_brokers!(@broker $name jetstream JetStream $databases $sqlx);
            on_both_brokers!(@broker $name database Database $databases $sqlx);
        }
    };
    (@broker $name:ident $module:ident $broker:ident [$($database:ident)+] [$($sqlx:ident)?]) => {
        mod $module {
            use $crate::consume::cell::*;

            fn run(library: Library, database: outbox_tests::Database) {
                let cell = Cell { library, broker: Broker::$broker, mode: Mode::Plain, database };
                outbox_tests::block_on(Box::pin(super::super::$name(cell)));
            }

            $(
                #[test]
                fn $database() {
                    run(Library::SeaOrm, outbox_tests::test_on!(@$database));
                }
            )+
            $(
                mod $sqlx {
                    #[test]
                    fn postgres() {
                        super::run(super::Library::Sqlx, outbox_tests::test_on!(@postgres));
                    }
                }
            )?
        }
    };
}

mod collisions;
mod layers;
mod publishing;
mod support;
mod transactions;
