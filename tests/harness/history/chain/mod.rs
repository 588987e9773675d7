//! Histories of a chain of services on JetStream and PostgreSQL, in which servers return to an earlier state.
//!
//! The service `orders` places keyed orders. The service `warehouse` packs them in an ordered consumer, bills them in a
//! plain consumer, and publishes an event for each effect. The service `delivery` records these events. All have the
//! default settings. Each committed order must have each effect once, and the parcels of a key must keep their order.
//! Without a loss, no process may repair anything.
//!
//! | file | what |
//! |---|---|
//! | `services` | the events, the handlers and the builds |
//! | `node` | a process of one service |
//! | `world` | the servers and the processes |
//! | `faults` | breaking them at random |
//! | `check` | waiting for the effects, and what must be true of them |

mod check;
mod faults;
mod node;
mod services;
mod world;

pub use self::{check::ChainFindings, faults::ChainFault, node::run_chain_node, world::Chain};
