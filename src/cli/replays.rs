//! `outbox replays`, and waiting for a replay.

use std::time::Duration;

use outbox_seaorm::admin::ReplayOutcome;
use tokio::time::{Instant, sleep};

use super::{
    error::Error,
    output::{
        format, note,
        progress::Progress,
        text::{bad, dim, good, optional, plain},
    },
    selection::Limit,
    session::Session,
};
use crate::admin::{Replay, ReplayState};

const POLL: Duration = Duration::from_millis(200);
/// The command stops following a replay that has not moved for this time.
const STALL: Duration = Duration::from_secs(10);

/// Shows the progress of a replay until it ends. With `detach`, reports only a failed canary.
pub(crate) async fn follow(session: &Session<'_>, id: i64, detach: bool) -> Result<(), Error> {
    let Session {
        admin,
        out,
        program,
        ..
    } = session;
    let has_stopped = |it: &Replay| it.id == id && matches!(it.state, ReplayState::Stopped(_));
    if !admin.replays().await?.iter().any(has_stopped) {
        if detach {
            return Ok(());
        }
        note(dim("If you interrupt this command, the replay continues"));
    }
    let replay = await_end(session, id).await?;
    out.json(&replay);
    out.line(format!(
        "{} of {} replayed",
        replay.replayed, replay.planned
    ));
    if replay.state == ReplayState::Running {
        note(dim(format!(
            "The replay waits for a consumer or relay that is busy, paused or stopped. `{program} replays list` shows its progress"
        )));
    }
    let ReplayState::Stopped(reason) = &replay.state else {
        return Ok(());
    };
    let message =
        format!("replay {id} has stopped, and the other dead letters are unchanged: {reason}");
    Err(Error::new("replay-stopped", message).suggest(format!("{program} replays show {id}")))
}

async fn await_end(session: &Session<'_>, id: i64) -> Result<Replay, Error> {
    let (mut progress, mut last) = (None, (0, Instant::now()));
    loop {
        // A replay continues after an outage of the database.
        if let Ok(replays) = session.admin.replays().await {
            let replay = replays.into_iter().find(|replay| replay.id == id);
            let replay = replay.ok_or_else(|| Error::not_found(format!("replay {id} is gone")))?;
            let done = replay.position();
            if done != last.0 {
                last = (done, Instant::now());
            }
            if replay.state != ReplayState::Running || last.1.elapsed() > STALL {
                return Ok(replay);
            }
            progress
                .get_or_insert_with(|| Progress::new(done, replay.planned))
                .update(done);
        }
        sleep(POLL).await;
    }
}

pub(crate) async fn list(session: &Session<'_>, limit: &Limit) -> Result<(), Error> {
    limit.show(&session.admin.replays().await?, "replays", |replays| {
        let header = [
            "REPLAY", "STARTED", "OPERATOR", "SUBJECT", "REPLAYED", "STATE",
        ];
        session.out.list(replays, header, |replay| {
            [
                plain(replay.id),
                plain(format::time(replay.started_at)),
                plain(&replay.operator),
                plain(&replay.subject),
                plain(format!("{} of {}", replay.replayed, replay.planned)),
                match &replay.state {
                    ReplayState::Done => good("done"),
                    ReplayState::Stopped(reason) => bad("stopped") + plain(format!(": {reason}")),
                    _ => plain("running"),
                },
            ]
        });
    });
    Ok(())
}

pub(crate) async fn show(session: &Session<'_>, id: i64, limit: &Limit) -> Result<(), Error> {
    let results = session.admin.replayed(id, 0, limit.to_read()).await?;
    if results.is_empty() && session.admin.replays().await?.iter().all(|it| it.id != id) {
        let error = Error::not_found(format!("there is no replay {id}"));
        return Err(error.suggest(format!("{} replays list", session.program)));
    }
    limit.show(&results, "replayed dead letters", |results| {
        session
            .out
            .list(results, ["ID", "MESSAGE", "RESULT"], |it| {
                let result = match &it.outcome {
                    ReplayOutcome::Done => good("done"),
                    ReplayOutcome::Failed(error) => {
                        bad("failed again") + plain(format!(": {error}"))
                    }
                    _ => plain("not known yet"),
                };
                [plain(it.id), optional(it.message_id), result]
            });
    });
    Ok(())
}
