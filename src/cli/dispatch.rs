//! Runs a command.

use std::{
    fs,
    io::{self, Read as _},
    path::Path,
};

use outbox_seaorm::admin::{Action, Selection};

use super::{
    arguments::{Change, Command, Dead, Replays},
    audit,
    change::{self, ChangeOptions},
    check, consumers, dead,
    error::Error,
    exit::Status,
    messages, migrate, processes, replays,
    session::Session,
    show, status, trace,
};
use crate::admin::SubjectRemoval;

pub(crate) async fn dispatch(mut session: Session<'_>, command: &Command) -> Result<Status, Error> {
    if !matches!(command, Command::Status | Command::Watch) {
        session.introduce().await;
    }
    if let Some(error) = session
        .connections
        .broker_error
        .take_if(|_| command.needs_broker())
    {
        return Err(error);
    }
    let session = &session;
    if let Some((action, options)) = as_change(command)? {
        let outcome = change::run(session, action, options).await?;
        if let Some(id) = outcome.and_then(|it| it.replay)
            && let Command::Dead(Dead::Replay { pace, .. }) = command
        {
            replays::follow(session, id, pace.detach).await?;
        }
        return Ok(Status::Success);
    }
    match command {
        Command::Check => return Ok(check::run(session).await),
        Command::Status => status::run(session).await?,
        Command::Watch => status::watch(session).await,
        Command::Consumers { name: None } => consumers::list(session).await?,
        Command::Consumers { name: Some(name) } => consumers::show(session, name).await?,
        Command::Processes(limit) => processes::list(session, limit).await?,
        Command::Messages {
            state,
            filter,
            limit,
        } => messages::list(session, (*state).into(), filter, limit).await?,
        Command::Trace { id: Some(id), .. } => trace::by_id(session, id).await?,
        Command::Trace {
            key: Some(key),
            limit,
            ..
        } => trace::by_key(session, key, limit).await?,
        Command::Show { id, payload } => show::run(session, id, *payload).await?,
        Command::Dead(Dead::List(it)) => dead::list(session, &it.filter, &it.limit).await?,
        Command::Dead(Dead::Causes(it)) => dead::causes(session, &it.filter, &it.limit).await?,
        Command::Dead(Dead::Discarded(it)) => {
            dead::discarded(session, &it.filter, &it.limit).await?
        }
        Command::Replays(Replays::List(limit)) => replays::list(session, limit).await?,
        Command::Replays(Replays::Show { id, limit }) => replays::show(session, *id, limit).await?,
        Command::Audit {
            original: None,
            limit,
        } => audit::list(session, limit).await?,
        Command::Audit {
            original: Some(entry),
            ..
        } => audit::original(session, *entry).await?,
        Command::Migrate { print } => {
            migrate::run(session.admin.bus(), *print, session.out).await?
        }
        #[cfg(feature = "dashboard")]
        Command::Dashboard { port } => super::dashboard::serve(session, *port).await?,
        // The changes are done above.
        _ => {}
    }
    Ok(Status::Success)
}

/// `None` for a command that only reads.
fn as_change(command: &Command) -> Result<Option<(Action, &ChangeOptions)>, Error> {
    fn of(change: &Change, action: impl FnOnce(Selection) -> Action) -> (Action, &ChangeOptions) {
        (action(change.messages.selection()), &change.options)
    }
    Ok(Some(match command {
        Command::Retry(change) => of(change, Action::RetryNow),
        Command::DeadLetter(change) => of(change, Action::DeadLetterNow),
        Command::Reschedule { delay, change } => of(change, |it| Action::Reschedule(it, *delay)),
        Command::Cancel(change) => of(change, Action::Cancel),
        Command::Dead(Dead::Replay { change, pace }) => of(change, |selection| match selection {
            Selection::Ids(_) => Action::Replay(selection),
            _ => Action::StartReplay(selection, pace.options()),
        }),
        Command::Dead(Dead::Edit { id, file, options }) => {
            (Action::Edit(id.clone(), read(file.as_deref())?), options)
        }
        Command::Dead(Dead::Release(change)) => of(change, Action::ReleaseKey),
        Command::Dead(Dead::Discard(change)) => of(change, Action::Discard),
        Command::Dead(Dead::Restore(change)) => of(change, Action::Restore),
        Command::Dead(Dead::Erase(change)) => of(change, Action::Erase),
        Command::Replays(Replays::Stop { id, options }) => (Action::StopReplay(*id), options),
        Command::Pause(it) => (Action::Pause(it.component()), &it.options),
        Command::Resume(it) => (Action::Resume(it.component()), &it.options),
        Command::AcknowledgeLoss(it) => (Action::AcknowledgeLoss(it.name.clone()), &it.options),
        Command::RemoveSubject(it) => {
            let mut removal = SubjectRemoval::new(&it.consumer, &it.subject);
            removal.discard = it.discard;
            (Action::RemoveSubject(removal), &it.options)
        }
        Command::RemoveConsumer(it) => (Action::RemoveConsumer(it.name.clone()), &it.options),
        Command::TakeOver(options) => (Action::TakeOver, options),
        Command::Forget(options) => (Action::ForgetService, options),
        _ => return Ok(None),
    }))
}

/// A file, or the standard input.
fn read(file: Option<&Path>) -> Result<Vec<u8>, Error> {
    let mut payload = Vec::new();
    let read = match file {
        Some(file) => fs::read(file),
        None => io::stdin().read_to_end(&mut payload).map(|_| payload),
    };
    read.map_err(|error| Error::input(format!("cannot read the new payload: {error}")))
}
