//! Histories: a shop with every way to publish and every way for a handler to fail, and what must be
//! true of it when all is quiet, after any faults.
//!
//! A world has one service with short time-outs, or three services with the default settings.
//!
//! | file | what |
//! |---|---|
//! | `plan` | what a seed says about each order: how it is placed, and what its handler does |
//! | `service` | the three services, and their slots |
//! | `build` | the builds of a service |
//! | `notes` | a stream that drops old messages |
//! | `jobs` | consumers with limits across processes, and their checks |
//! | `sagas` | sagas and a caller that share keys and a request type, and their checks |
//! | `shop` | the events, the handlers and the tables; placing an order |
//! | `operator` | listing, replaying and discarding dead letters |
//! | `node` | a process that places, relays, ships and operates, and can be told where to die |
//! | `world` | servers and processes of one history |
//! | `rest` | waiting until no work is left, or the work is stuck |
//! | `check` | what must be true at the end |
//! | `connections` | counting the connections at the servers |
//! | `faults` | breaking them at random |
//! | `failover` | connections that turn read-only |
//! | `recovery` | whether work moves again after a fault |
//! | `chain` | separate histories, in which servers return to an earlier state and handlers move |

mod build;
mod chain;
mod check;
mod connections;
mod failover;
mod faults;
mod jobs;
mod node;
mod notes;
mod operator;
mod plan;
mod recovery;
mod rest;
mod sagas;
mod service;
mod shop;
mod sqlx_shop;
mod world;

pub use self::{
    chain::{Chain, ChainFault, ChainFindings, run_chain_node},
    check::Findings,
    faults::{Fault, Restart, Storm},
    jobs::JobFindings,
    node::{KEEP_NONE, KILL_AT, LISTING, ORDERS, PACE, PLACED, SEED, SQLX, STOP_AT, run_node},
    plan::{Handling, Plan, Planned, Publishing, SLOT},
    sagas::SagaFindings,
    world::{Settings, Transport, World},
};
