//! Command lines that the commands suggest.

use outbox_core::store::Component;
use outbox_seaorm::admin::{Action, Step, View};

/// The command line that takes a step of a problem's advice. `program` runs the [`Commands`](super::Commands).
///
/// ```
/// use outbox::{admin::{Step, View}, cli::command_line};
///
/// let step = Step::Show(View::Consumer("shipping".to_owned()));
/// assert_eq!(command_line("shop outbox", &step), "shop outbox consumers shipping");
/// ```
#[must_use]
pub fn command_line(program: &str, step: &Step) -> String {
    let (words, consumer) = match step {
        Step::Migrate => ("migrate".to_owned(), None),
        Step::Apply(Action::Pause(component)) => (format!("pause {}", name(component)), None),
        Step::Apply(Action::Resume(component)) => (format!("resume {}", name(component)), None),
        Step::Apply(Action::RemoveConsumer(name)) => {
            (format!("remove-consumer {}", quote(name)), None)
        }
        Step::Apply(Action::RemoveSubject(it)) => (
            format!(
                "remove-subject {} {}",
                quote(&it.consumer),
                quote(&it.subject)
            ),
            None,
        ),
        Step::Apply(Action::AcknowledgeLoss(name)) => {
            (format!("acknowledge-loss {}", quote(name)), None)
        }
        Step::Show(View::Processes) => ("processes".to_owned(), None),
        Step::Show(View::Consumer(name)) => (format!("consumers {}", quote(name)), None),
        Step::Show(View::DeadLetters(consumer)) => ("dead causes".to_owned(), consumer.as_ref()),
        Step::Show(View::Messages(state, consumer)) => {
            (format!("messages {state}"), consumer.as_ref())
        }
        Step::Show(View::Message(id)) => (format!("trace {id}"), None),
        _ => ("status".to_owned(), None),
    };
    match consumer {
        Some(name) => format!("{program} {words} --consumer {}", quote(name)),
        None => format!("{program} {words}"),
    }
}

fn name(component: &Component) -> String {
    match component {
        Component::Consumer(name) => quote(name),
        Component::Relay(target) => format!("--relay {}", quote(target)),
        other => quote(&other.to_string()),
    }
}

/// One word for a shell.
pub(crate) fn quote(word: &str) -> String {
    // Only a NUL cannot be quoted, and no argument can contain one.
    shlex::try_quote(word).unwrap_or_default().into_owned()
}
