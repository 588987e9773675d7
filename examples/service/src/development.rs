//! Settings for a process that is often killed, with a database that is often reset.

use std::{env, time::Duration};

use anyhow::{bail, ensure};
use outbox::{Consumer, RelayOptions, Runtime};

/// Reads `APP_ENV`. Without it, a debug build is for development, and a release build for production.
pub fn is_on() -> anyhow::Result<bool> {
    let is_on = match env::var("APP_ENV").as_deref() {
        Ok("development") => true,
        Ok("production") => false,
        Ok(_) => bail!("APP_ENV must be `development` or `production`"),
        Err(_) => cfg!(debug_assertions),
    };
    // NATS would keep the consumers of a database that was reset.
    ensure!(
        !is_on || env::var_os("NATS_URL").is_none(),
        "in development, the database is the broker: unset NATS_URL, or set APP_ENV=production"
    );
    Ok(is_on)
}

/// Adds the consumers. The work of a killed process continues after seconds. Under load, these times would be too short.
pub fn with_consumers(runtime: Runtime, consumers: Vec<Consumer>) -> Runtime {
    let mut runtime = runtime.relay(RelayOptions::default().lease_duration(Duration::from_secs(1)));
    for consumer in consumers {
        runtime = runtime.consumer(consumer.ack_wait(Duration::from_secs(3)));
    }
    runtime
}
