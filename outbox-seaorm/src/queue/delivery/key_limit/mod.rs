//! Runs at most *n* messages of a [chain](super::chain) at a time, without an order. The chain is that of an ordering
//! key or of a tenant. `latest_per_key` is the limit 1, with one further step.
//!
//! A fetch gives all unread messages a claim before it delivers any. Up to *n* claims of a chain are active, and the
//! others are blocked. Active claims are delivered in the order of their due times, so the chains alternate.
//!
//! | the message | its claim |
//! |---|---|
//! | waits for a slot of its chain | is blocked |
//! | is *ready*: it waits for a process | is active and due |
//! | runs | is active, and takes a [slot](super::slots) |
//! | waits for a retry | is active, and has moved to the *side chain*. When it is due, it joins its chain again |
//!
//! A message that leaves its chain makes the next blocked message ready. But only the fetch decides what runs, under the
//! queue's lock. So the limit also holds for claims that a process without the limit has released.
//!
//! | step | file |
//! |---|---|
//! | A fetch reads the backlog, and claims messages | `fetch`, `admit` |
//! | Each message runs, is ready, or is blocked | `gate` |
//! | The newest message of a series runs instead of an older one | `latest` |
//! | A settled or failed message passes its slot on | `release` |

mod admit;
mod fetch;
mod gate;
mod latest;
mod release;

pub(super) use self::{
    fetch::fetch,
    latest::{OlderCursor, older_than},
    release::{first_blocked, next_blocked, side_chain, step_aside},
};
