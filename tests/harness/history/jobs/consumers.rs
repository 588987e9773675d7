//! The events and handlers of the jobs, and the limits of their consumers.
//!
//! A handler begins its transaction after its work. Otherwise SQLite's single writer would be the limit.

use std::time::Duration;

use outbox::{
    Backoff, Consumer, Context, HandlerError, IntegrationEvent, Replace, State, handler, handlers,
};
use sea_orm::{ConnectionTrait, DatabaseConnection};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::{
    journal::Journal,
    plan::{Behaviour, Job, Part},
    results::now_in_micros,
};
use crate::history::{
    build::JobLimits,
    service::Service,
    shop::{has, insert, numbers},
};

pub(super) const REFRESHING: &str = "refreshing";
pub(super) const EXPORTING: &str = "exporting";
pub(crate) const CONSUMERS: [&str; 2] = [REFRESHING, EXPORTING];

/// The limit of `refreshing` for all documents together.
pub(super) const REFRESHES: u32 = 2;
/// The limit of `exporting` for each tenant.
pub(super) const EXPORTS_PER_TENANT: u32 = 2;
/// It is half of the default, so that a job can outlast it in a short history.
pub(super) const ACK_WAIT: Duration = Duration::from_secs(15);

const LONG_WORK: Duration = ACK_WAIT.saturating_add(Duration::from_secs(3));
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.jobs.text", key = document)]
pub(super) struct TextEdited {
    pub(super) job: Job,
    pub(super) document: i64,
}

#[derive(Debug, Clone, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.jobs.title", key = document)]
pub(super) struct TitleEdited {
    pub(super) job: Job,
    pub(super) document: i64,
}

#[derive(Debug, Clone, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.jobs.export.{tenant}", key = key)]
pub(super) struct ExportRequested {
    pub(super) job: Job,
    pub(super) tenant: i64,
    pub(super) key: i64,
}

/// Where `exporting` finds the tenant of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TenantSource {
    Key,
    SubjectField,
}

impl TenantSource {
    pub(super) const fn of_seed(seed: u64) -> Self {
        match seed % 3 {
            0 => Self::Key,
            _ => Self::SubjectField,
        }
    }
}

/// What the handlers of one process share.
#[derive(Debug, Clone)]
pub(crate) struct MessageState {
    pub(crate) slot: i64,
    pub(crate) db: DatabaseConnection,
    pub(crate) journal: Journal,
}

pub(crate) fn consumers(seed: u64, limits: JobLimits) -> [Consumer; 2] {
    // Each process alone could exceed the limits.
    let both = [handlers![refresh_text, refresh_title], handlers![export]];
    let [refreshing, exporting] = both.map(|consumer| {
        let consumer = consumer.concurrency(3).ack_wait(ACK_WAIT);
        consumer.options(|options| {
            let options = options.backoff(Backoff::fixed(RETRY_DELAY));
            options.timeout(LONG_WORK + Duration::from_secs(5))
        })
    });
    if limits == JobLimits::Unset {
        return [refreshing, exporting];
    }
    let slots = EXPORTS_PER_TENANT;
    let exporting = match TenantSource::of_seed(seed) {
        TenantSource::Key => exporting.concurrency_per_key(slots),
        TenantSource::SubjectField => exporting.concurrency_per_tenant(slots),
    };
    let refreshing = refreshing
        .latest_per_key(Replace::AnyPayload)
        .global_concurrency(REFRESHES);
    [refreshing, exporting]
}

#[handler(consumer = "refreshing")]
async fn refresh_text(
    edited: TextEdited,
    state: State<MessageState>,
    cx: Context,
) -> Result<(), HandlerError> {
    refresh(edited.job, edited.document, Part::Text, &state, &cx).await
}

#[handler(consumer = "refreshing")]
async fn refresh_title(
    edited: TitleEdited,
    state: State<MessageState>,
    cx: Context,
) -> Result<(), HandlerError> {
    refresh(edited.job, edited.document, Part::Title, &state, &cx).await
}

/// Records how many edits the part had when the call began.
async fn refresh(
    job: Job,
    document: i64,
    part: Part,
    state: &MessageState,
    cx: &Context,
) -> Result<(), HandlerError> {
    let began_at = now_in_micros();
    let _call = state.journal.start(state.slot, REFRESHING, document);
    let part = part.of(document);
    let edits = format!("SELECT COUNT(*) AS number FROM edits WHERE part = {part}");
    let edits = numbers(&state.db, &edits).await;
    let seen = edits.map_err(HandlerError::unavailable)?[0];
    work(job, state, cx).await?;
    let number = job.number;
    let sql = format!(
        "INSERT INTO refreshes (number, part, seen, began_at) VALUES ({number}, {part}, {seen}, {began_at})"
    );
    cx.begin().await?.execute_unprepared(&sql).await?;
    finish(job, cx)
}

#[handler(consumer = "exporting")]
async fn export(
    request: ExportRequested,
    state: State<MessageState>,
    cx: Context,
) -> Result<(), HandlerError> {
    let _call = state.journal.start(state.slot, EXPORTING, request.tenant);
    work(request.job, &state, &cx).await?;
    insert(cx.begin().await?, "exported", request.job.number).await?;
    finish(request.job, &cx)
}

/// The step of a handler before its effect.
async fn work(job: Job, state: &MessageState, cx: &Context) -> Result<(), HandlerError> {
    sleep(job.work).await;
    match job.behaviour {
        Behaviour::Fail if cx.attempt() == 1 => {
            return Err(HandlerError::retry("the disk is full"));
        }
        Behaviour::Snooze if cx.deliveries() == 1 => {
            return Err(HandlerError::unavailable_for("too early", RETRY_DELAY));
        }
        Behaviour::Reject => {
            let repaired = has(&state.db, "repaired", Service::Shop.name(), job.number).await;
            if !repaired.map_err(HandlerError::unavailable)? {
                return Err(HandlerError::reject("the format is unknown"));
            }
        }
        Behaviour::OutlastAckWait if cx.deliveries() == 1 => sleep(LONG_WORK).await,
        _ => {}
    }
    Ok(())
}

/// The step of a handler after its effect.
fn finish(job: Job, cx: &Context) -> Result<(), HandlerError> {
    if job.behaviour == Behaviour::FailAfterTheEffect && cx.attempt() == 1 {
        return Err(HandlerError::retry("the file could not be closed"));
    }
    Ok(())
}
