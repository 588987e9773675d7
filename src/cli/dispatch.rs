//! Calls the implementation of a parsed command. All commands that change something go through [`change::run`].

use std::{
    fs,
    io::{self, Read as _},
    path::Path,
};

use outbox_seaorm::admin::{Action, Selection};

#[cfg(feature = "sagas")]
use super::{arguments::Sagas, sagas};
use super::{
    arguments::{
        Command, DeadCommand, EditFlags, Listing, MessageChange, Replays, Schedules, StateArgument,
    },
    audit,
    change::{self, ChangeFlags},
    check, consumers, dead,
    error::CommandError,
    exit::CommandOutcome,
    messages, migrate, processes, replays, schedules,
    session::CommandSession,
    show::{self, Detail},
    status, trace,
};
use crate::admin::{ConsumerReset, HeaderEdit, SubjectRemoval};

pub(crate) async fn dispatch(
    mut session: CommandSession<'_>,
    command: &Command,
) -> Result<CommandOutcome, CommandError> {
    // `introduce` prints the names of the service and its servers. `status` and `watch` print these names themselves.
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
    if let Some(RequestedChange { action, options }) = requested_change(session, command).await? {
        let outcome = change::run(session, action, options).await?;
        if let Some(id) = outcome.and_then(|outcome| outcome.replay)
            && let Command::Dead(DeadCommand::Replay { pace, .. }) = command
        {
            replays::follow(session, id, pace).await?;
        }
        return Ok(CommandOutcome::Success);
    }
    run_without_plan(session, command).await
}

/// Runs a command that needs no plan: a command that only reads, the migration, or the dashboard.
async fn run_without_plan(
    session: &CommandSession<'_>,
    command: &Command,
) -> Result<CommandOutcome, CommandError> {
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
            filter,
            limit,
            ..
        } => trace::by_key(session, key, filter, limit).await?,
        Command::Show { id, payload: false } => show::run(session, id, Detail::Summary).await?,
        Command::Show { id, payload: true } => show::run(session, id, Detail::Payload).await?,
        Command::Dead(DeadCommand::List(Listing { filter, limit })) => {
            dead::list(session, filter, limit).await?
        }
        Command::Dead(DeadCommand::Causes(Listing { filter, limit })) => {
            dead::causes(session, filter, limit).await?
        }
        Command::Dead(DeadCommand::Discarded(Listing { filter, limit })) => {
            dead::discarded(session, filter, limit).await?
        }
        Command::Schedules(Schedules::List) => schedules::list(session).await?,
        Command::Replays(Replays::List(limit)) => replays::list(session, limit).await?,
        Command::Replays(Replays::Show { id, limit }) => replays::show(session, *id, limit).await?,
        #[cfg(feature = "sagas")]
        Command::Sagas(Sagas::Count) => sagas::count(session).await?,
        #[cfg(feature = "sagas")]
        Command::Sagas(Sagas::List { name, limit }) => {
            sagas::list(session, name.as_deref(), limit).await?
        }
        #[cfg(feature = "sagas")]
        Command::Sagas(Sagas::Show { saga, state }) => {
            let detail = if *state {
                Detail::Payload
            } else {
                Detail::Summary
            };
            sagas::show(session, &saga.reference(), detail).await?
        }
        Command::Audit {
            original: None,
            limit,
        } => audit::list(session, limit).await?,
        Command::Audit {
            original: Some(entry),
            ..
        } => audit::original(session, *entry).await?,
        Command::Migrate { print: true } => migrate::print_sql(session.admin.bus(), session.out),
        Command::Migrate { print: false } => migrate::run(session.admin.bus(), session.out).await?,
        #[cfg(feature = "dashboard")]
        Command::Dashboard { port } => super::dashboard::serve(session, *port).await?,
        // `dispatch` has already run the commands that change something.
        _ => {}
    }
    Ok(CommandOutcome::Success)
}

/// The action that a command asks for, with the flags that control how the action is applied.
struct RequestedChange<'a> {
    action: Action,
    options: &'a ChangeFlags,
}

impl<'a> RequestedChange<'a> {
    const fn new(action: Action, options: &'a ChangeFlags) -> Self {
        Self { action, options }
    }

    /// Creates the request for an action on the messages that the command line selects.
    fn of_messages(change: &'a MessageChange, action: impl FnOnce(Selection) -> Action) -> Self {
        Self::new(action(change.messages.selection()), &change.options)
    }
}

/// Translates a command into its action. Returns `None` for a command that applies no [`Action`], such as a listing.
async fn requested_change<'a>(
    session: &CommandSession<'_>,
    command: &'a Command,
) -> Result<Option<RequestedChange<'a>>, CommandError> {
    use RequestedChange as R;
    Ok(Some(match command {
        Command::Retry(change) => R::of_messages(change, Action::RetryNow),
        Command::DeadLetter(change) => R::of_messages(change, Action::DeadLetterNow),
        Command::Reschedule { delay, change } => {
            R::of_messages(change, |selection| Action::Reschedule(selection, *delay))
        }
        Command::Schedules(Schedules::Run { name, options }) => {
            R::new(schedules::run_now(session, name).await?, options)
        }
        Command::Cancel { change, state } => {
            R::of_messages(change, |selection| cancellation(selection, *state))
        }
        // Dead letters that the operator names are replayed at once. A filter can match many, so a few of its dead
        // letters are replayed first as a test, and the others follow at a limited rate.
        Command::Dead(DeadCommand::Replay { change, pace }) => {
            R::of_messages(change, |selection| match selection {
                Selection::Ids(_) => Action::Replay(selection),
                _ => Action::StartReplay(selection, pace.options()),
            })
        }
        Command::Dead(DeadCommand::Edit { edit, options }) => R::new(edit_action(edit)?, options),
        Command::Dead(DeadCommand::Release(change)) => R::of_messages(change, Action::ReleaseKey),
        Command::Dead(DeadCommand::Discard(change)) => R::of_messages(change, Action::Discard),
        Command::Dead(DeadCommand::Restore(change)) => R::of_messages(change, Action::Restore),
        Command::Dead(DeadCommand::Erase(change)) => R::of_messages(change, Action::Erase),
        Command::Replays(Replays::Stop { id, options }) => R::new(Action::StopReplay(*id), options),
        #[cfg(feature = "sagas")]
        Command::Sagas(Sagas::Erase { saga, options }) => {
            R::new(Action::EraseSaga(saga.reference()), options)
        }
        #[cfg(feature = "sagas")]
        Command::Sagas(Sagas::ForgetRequests {
            event_type,
            options,
        }) => R::new(Action::ForgetRequests(event_type.clone()), options),
        Command::Pause(target) => R::new(Action::Pause(target.component()), &target.options),
        Command::Resume(target) => R::new(Action::Resume(target.component()), &target.options),
        Command::AcknowledgeLoss(change) => R::new(
            Action::AcknowledgeLoss(change.name.clone()),
            &change.options,
        ),
        Command::AcceptUnread(change) => R::new(
            Action::AcceptUnread(change.subject.clone()),
            &change.options,
        ),
        Command::RemoveSubject(change) => {
            let mut removal = SubjectRemoval::new(&change.consumer, &change.subject);
            removal.discard = change.discard;
            R::new(Action::RemoveSubject(removal), &change.options)
        }
        Command::Reset(change) => {
            let mut reset = ConsumerReset::new(&change.consumer);
            reset.since = change.since;
            reset.allow_gap = change.allow_gap;
            R::new(Action::Reset(reset), &change.options)
        }
        Command::RemoveConsumer(change) => {
            R::new(Action::RemoveConsumer(change.name.clone()), &change.options)
        }
        Command::TakeOver(options) => R::new(Action::TakeOver, options),
        Command::Forget(options) => R::new(Action::ForgetService, options),
        Command::ForgetBroker(change) => {
            R::new(Action::ForgetBroker(change.name.clone()), &change.options)
        }
        Command::PrepareCopy(options) => R::new(Action::PrepareCopy, options),
        _ => return Ok(None),
    }))
}

fn cancellation(mut selection: Selection, state: Option<StateArgument>) -> Action {
    if let Selection::Matching(filter) = &mut selection {
        filter.state = state.map(Into::into);
    }
    Action::Cancel(selection)
}

fn edit_action(flags: &EditFlags) -> Result<Action, CommandError> {
    let id = flags.id.clone();
    let file = flags.file.as_deref();
    let removed = flags
        .removed_headers
        .iter()
        .map(|name| (name.clone(), None));
    let set = flags
        .headers
        .iter()
        .cloned()
        .map(|(name, value)| (name, Some(value)));
    let mut edit = HeaderEdit::default();
    edit.headers.extend(removed.chain(set));
    if edit.headers.is_empty() {
        return Ok(Action::Edit(id, read_payload(file)?));
    }
    edit.payload = file.map(|file| read_payload(Some(file))).transpose()?;
    Ok(Action::EditHeaders(id, edit))
}

/// Reads the new payload of an edit from `file`, or from the standard input.
fn read_payload(file: Option<&Path>) -> Result<Vec<u8>, CommandError> {
    let mut payload = Vec::new();
    let read = match file {
        Some(file) => fs::read(file),
        None => io::stdin().read_to_end(&mut payload).map(|_| payload),
    };
    let payload =
        read.map_err(|error| CommandError::input(format!("cannot read the new payload: {error}")))?;
    Ok(super::input::text(&payload).map_or(payload, String::into_bytes))
}
