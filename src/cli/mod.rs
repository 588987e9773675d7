//! The operator's commands, such as `status`, `trace` and `dead replay`.
//!
//! Mount [`Commands`] as a [clap](https://docs.rs/clap) subcommand of your service's program. The commands then use the
//! service's own database and broker, so you have nothing more to install or to configure.
//!
//! ```no_run
//! use std::process::ExitCode;
//!
//! use clap::Parser;
//! use outbox::{Bus, cli::Commands};
//!
//! #[derive(Parser)]
//! enum Arguments {
//!     /// Run the service
//!     Serve,
//!     /// Show which messages wait or fail, and repair them
//!     Outbox(Commands),
//! }
//!
//! async fn run(bus: Bus) -> ExitCode {
//!     match Arguments::parse() {
//!         Arguments::Serve => ExitCode::SUCCESS,
//!         // With another broker, pass `bus.admin().broker(nats)`.
//!         Arguments::Outbox(commands) => commands.run("shop outbox", bus.admin()).await,
//!     }
//! }
//! ```
//!
//! Send your log to the standard error, so that it does not mix with the output of `--json`. With the feature `dashboard`,
//! there is also the command `dashboard`. The feature `cli` builds the same commands as the program `outbox`.

mod arguments;
mod audit;
mod change;
mod check;
mod commands;
mod consumers;
#[cfg(feature = "dashboard")]
mod dashboard;
mod dead;
mod dispatch;
mod error;
mod exit;
mod input;
mod invocation;
mod messages;
mod migrate;
mod output;
mod problems;
mod processes;
mod replays;
#[cfg(feature = "sagas")]
mod sagas;
mod schedules;
mod selection;
mod session;
mod show;
#[cfg(feature = "cli")]
mod standalone;
mod status;
mod trace;

#[cfg(feature = "cli")]
#[doc(hidden)]
pub use self::standalone::main;
pub use self::{commands::Commands, invocation::command_line};
