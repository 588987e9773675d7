//! Lets the test kit change the behaviour of a bus.

use std::{
    fmt,
    sync::Arc,
    time::{Duration, SystemTime},
};

use tokio::time::sleep;

use crate::store::MessageKey;

/// A function that gets a consumer's name and the messages that its handler has just handled successfully. If the
/// function returns `true`, the handler's transaction is rolled back, so that a test sees the handler run again.
type LosesSuccess = Box<dyn Fn(&str, &[MessageKey]) -> bool + Send + Sync>;

/// A function that returns the time of a test.
pub(super) type TestClock = Arc<dyn Fn() -> SystemTime + Send + Sync>;

/// The hooks of the test kit. The default value changes nothing.
#[derive(Default)]
pub struct TestHooks {
    /// Returns the current time of the database layer's clock. The hook is set only if a test controls that clock.
    pub clock: Option<TestClock>,
    /// Decides whether a consumer's successful call is rolled back, as after a crash before the commit.
    pub loses_success: Option<LosesSuccess>,
}

impl TestHooks {
    /// Resolves when a test moves its clock after this call.
    pub(crate) fn clock_moved(&self) -> impl Future<Output = ()> {
        let watched = self.clock.as_ref().map(|now| (now, now()));
        async move {
            let Some((now, before)) = watched else {
                return std::future::pending().await;
            };
            while now() == before {
                sleep(Duration::from_millis(20)).await;
            }
        }
    }
}

impl fmt::Debug for TestHooks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TestHooks").finish_non_exhaustive()
    }
}
