//! Sagas: four askers that send the same request with the same keys to one kitchen. Only a world of three services has them.
//!
//! | asker | what it does |
//! |---|---|
//! | the shop's saga `meal` | joins three steps, applies four commands, and replaces its deadline at each command |
//! | the saga `tasting`, in the shop and in the depot | has one step |
//! | a caller in the shop | sends one request, and reads its outcome |
//!
//! The shop's worker is the *waiter*. It orders the meals, sends their commands, is the caller, and replays the dead steps.
//!
//! | file | what |
//! |---|---|
//! | `plan` | what a seed says about each meal |
//! | `build` | the builds: a moved handler, an added handler, and a changed state |
//! | `consumers` | the consumers of each service and build |
//! | `kitchen` | the request, its reply, and the handler that answers |
//! | `meal` | the saga with a join, commands and deadlines |
//! | `tasting` | the second saga |
//! | `waiter` | ordering, commanding, calling and replaying |
//! | `tables` | the tables, and the rows that the askers write |
//! | `results` | what must be true of the rows |
//! | `findings` | which cases the history has reached |

mod build;
mod consumers;
mod findings;
mod kitchen;
mod meal;
mod plan;
mod results;
mod tables;
mod tasting;
mod waiter;

pub use self::findings::SagaFindings;
pub(super) use self::{
    build::SagaBuild,
    consumers::{consumer_names, consumers},
    findings::{await_cases, check},
    results::UNFINISHED,
    tables::TABLES,
    waiter::{Waiter, is_rejected_step},
};
