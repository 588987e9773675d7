//! Jobs: consumers of the shop with limits across processes, or with checkpoints. Only a world of three services has them.
//!
//! The consumers run in the shop's nodes, and in one further process, the *worker*. The worker also publishes the jobs.
//!
//! | consumer | options | promise |
//! |---|---|---|
//! | `refreshing` | `latest_per_key`, `global_concurrency` | a run begins after the last edit of a document |
//! | `exporting` | a limit per key or per tenant, by the seed | each export has one effect |
//! | `importing` | none | each chunk has one effect, and a cancelled import has no later one |
//!
//! | file | what |
//! |---|---|
//! | `plan` | what a seed says about each burst of jobs |
//! | `consumers` | the events, the handlers and their limits |
//! | `imports` | the job with checkpoints, and its cancellation |
//! | `worker` | publishing the jobs, and replaying the rejected ones |
//! | `journal` | the starts and ends of the handlers' calls, in all processes |
//! | `excuses` | the faults during which a limit can be exceeded |
//! | `limits` | checking the calls against the limits |
//! | `results` | the tables, and checking their rows |
//! | `findings` | which cases the history has reached |

mod consumers;
mod excuses;
mod findings;
mod imports;
mod journal;
mod limits;
mod plan;
mod results;
mod worker;

pub use self::findings::JobFindings;
pub(super) use self::{
    consumers::{CONSUMERS, MessageState, consumers},
    excuses::{Disturbance, Excuses},
    findings::{await_cases, check},
    imports::consumer as importing,
    journal::{JOURNAL, Journal},
    plan::WORKER_SLOT,
    results::{Defect, TABLES, UNFINISHED},
    worker::{Worker, rejected_job},
};
