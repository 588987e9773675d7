//! Defines a scenario, and what the tests that run a scenario many times have in common.

use std::{panic::AssertUnwindSafe, time::Duration};

use futures_util::FutureExt;
use sea_orm::DatabaseConnection;

use crate::{BoxError, Bus, BusBuilder, Runtime};

/// A service and its user's actions, for a test that runs them many times: with crashes, or in each order.
pub trait Scenario {
    /// Returns the URL of a PostgreSQL, MySQL or MariaDB server. Each run then creates a database on that server, and
    /// drops it afterwards, so the URL's user needs the right to do both. By default, each run has a new file of SQLite.
    fn server(&self) -> Option<String> {
        None
    }

    /// Creates the service's own tables in an empty database, for example with its migrations. With sqlx, take the pool
    /// from `db.get_postgres_connection_pool()`, or from the method for your database.
    fn prepare(&self, db: &DatabaseConnection) -> impl Future<Output = Result<(), BoxError>>;

    /// Adds the settings of the service's bus, such as `bus.forward_header("user")`. The default adds none.
    fn configure(&self, bus: BusBuilder) -> BusBuilder {
        bus
    }

    /// Builds the service's runtime, as its `main` does. Its broker is the one in the database.
    fn service(&self, bus: &Bus) -> Runtime;

    /// Does what users do, for example places an order. The process can die at any moment.
    fn act(&self, bus: &Bus) -> impl Future<Output = Result<(), BoxError>>;

    /// Returns how far the test's clock may advance in one run. Later timers and deadlines do not fire, so a saga that
    /// never ends can be tested. The default is 100 days.
    fn duration(&self) -> Duration {
        Duration::from_hours(100 * 24)
    }

    /// Checks what must be true after each run, for example that each order has one shipment. Returns an error if it
    /// is not.
    ///
    /// The service's name is `test`. So `Bus::new("test", db.clone())` finds its sagas and its dead letters.
    fn check(&self, db: &DatabaseConnection) -> impl Future<Output = Result<(), BoxError>>;
}

/// Runs the scenario's check. A failed assertion becomes an error, so that the test can say which run has failed.
pub(super) async fn run_check(
    scenario: &impl Scenario,
    db: &DatabaseConnection,
) -> Result<(), BoxError> {
    let check = AssertUnwindSafe(scenario.check(db)).catch_unwind();
    check.await.unwrap_or_else(|panic| {
        let text = panic
            .downcast_ref::<String>()
            .map(String::as_str)
            .or_else(|| panic.downcast_ref::<&str>().copied())
            .unwrap_or("the check has panicked");
        Err(text.into())
    })
}
