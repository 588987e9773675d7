//! Implements `outbox replays`, and follows the progress of a replay that `outbox dead replay` has started.

use std::time::Duration;

use outbox_seaorm::admin::ReplayOutcome;
use tokio::time::{Instant, sleep};

use super::{
    arguments::Pace,
    error::CommandError,
    output::{
        format, note,
        progress::ProgressReporter,
        text::{bad, dim, good, optional, plain},
    },
    selection::Limit,
    session::CommandSession,
};
use crate::admin::{Replay, ReplayState};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The command stops following a replay that has not moved for this time.
const STALL: Duration = Duration::from_secs(10);

/// Shows the progress of a replay until it ends. With `--detach`, returns at once, unless the replay has already
/// stopped, for example because one of its first test letters has failed.
pub(crate) async fn follow(
    session: &CommandSession<'_>,
    id: i64,
    pace: &Pace,
) -> Result<(), CommandError> {
    let CommandSession {
        admin,
        out,
        program,
        ..
    } = session;
    let has_stopped =
        |replay: &Replay| replay.id == id && matches!(replay.state, ReplayState::Stopped(_));
    if !admin.replays().await?.iter().any(has_stopped) {
        if pace.detach {
            return Ok(());
        }
        note(dim("If you interrupt this command, the replay continues"));
    }
    let replay = await_end(session, id).await?;
    out.json(&replay);
    out.line(replay.describe());
    if replay.state == ReplayState::Running {
        note(dim(format!(
            "The replay waits for a consumer or relay that is busy, paused or stopped, or for retries. \
             `{program} replays list` shows its progress"
        )));
    }
    let ReplayState::Stopped(reason) = &replay.state else {
        if replay.failed == 0 {
            return Ok(());
        }
        let message = format!(
            "{} of replay {id} failed again",
            format::count(replay.failed, "message")
        );
        return Err(CommandError::new("replay-failed", message)
            .suggest(format!("{program} dead causes --replay {id}")));
    };
    let message =
        format!("replay {id} has stopped, and the other dead letters are unchanged: {reason}");
    Err(CommandError::new("replay-stopped", message)
        .suggest(format!("{program} replays show {id}")))
}

/// Prints the progress of the replay `id` until the replay ends or stalls. Returns its last state.
async fn await_end(session: &CommandSession<'_>, id: i64) -> Result<Replay, CommandError> {
    let mut progress = None;
    let mut last_position = 0;
    let mut moved_at = Instant::now();
    loop {
        // A failed read is ignored, because the replay continues after an outage of the database.
        if let Ok(replays) = session.admin.replays().await {
            let replay = replays.into_iter().find(|replay| replay.id == id);
            let replay =
                replay.ok_or_else(|| CommandError::not_found(format!("replay {id} is gone")))?;
            let done = replay.position().saturating_sub(replay.unfinished);
            if done != last_position {
                last_position = done;
                moved_at = Instant::now();
            }
            if replay.state != ReplayState::Running || moved_at.elapsed() > STALL {
                return Ok(replay);
            }
            progress
                .get_or_insert_with(|| ProgressReporter::new(done, replay.planned))
                .update(done);
        }
        sleep(POLL_INTERVAL).await;
    }
}

pub(crate) async fn list(session: &CommandSession<'_>, limit: &Limit) -> Result<(), CommandError> {
    limit.show(&session.admin.replays().await?, "replays", |replays| {
        let header = [
            "REPLAY", "STARTED", "OPERATOR", "SUBJECT", "REPLAYED", "FAILED", "DEAD", "STATE",
        ];
        session.out.list(replays, header, |replay| {
            [
                plain(replay.id),
                plain(format::time(replay.started_at)),
                plain(&replay.operator),
                plain(&replay.subject),
                plain(format!("{} of {}", replay.replayed, replay.planned)),
                plain(replay.failed),
                plain(replay.dead),
                match &replay.state {
                    ReplayState::Done if replay.failed > 0 => plain("ended with failures"),
                    ReplayState::Done => good("done"),
                    ReplayState::Stopped(reason) if replay.dead == 0 => {
                        plain(format!("stopped: {reason}"))
                    }
                    ReplayState::Stopped(reason) => bad("stopped") + plain(format!(": {reason}")),
                    _ => plain("running"),
                },
            ]
        });
    });
    Ok(())
}

pub(crate) async fn show(
    session: &CommandSession<'_>,
    id: i64,
    limit: &Limit,
) -> Result<(), CommandError> {
    let results = session.admin.replayed(id, 0, limit.to_read()).await?;
    if results.is_empty()
        && session
            .admin
            .replays()
            .await?
            .iter()
            .all(|replay| replay.id != id)
    {
        let error = CommandError::not_found(format!("there is no replay {id}"));
        return Err(error.suggest(format!("{} replays list", session.program)));
    }
    limit.show(&results, "replayed dead letters", |results| {
        session
            .out
            .list(results, ["ID", "MESSAGE", "RESULT"], |message| {
                let result = match &message.outcome {
                    ReplayOutcome::Done => good("done"),
                    ReplayOutcome::Cancelled => plain("cancelled"),
                    ReplayOutcome::Failed(error) => {
                        bad("failed again") + plain(format!(": {error}"))
                    }
                    _ => plain("not known yet"),
                };
                [plain(message.id), optional(message.message_id), result]
            });
    });
    Ok(())
}
