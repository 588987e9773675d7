//! Builds the command lines that the commands suggest to the operator.

use outbox_core::store::Component;
use outbox_seaorm::admin::{Action, Step, View};

/// Returns the command line with which an operator carries out `step`, the step that a problem's advice recommends.
/// `program` is the text that runs the [`Commands`](super::Commands), such as `shop outbox`.
///
/// ```
/// use outbox::{admin::{Step, View}, cli::command_line};
///
/// let step = Step::Show(View::Consumer("shipping".to_owned()));
/// assert_eq!(command_line("shop outbox", &step), "shop outbox consumers shipping");
/// ```
#[must_use]
pub fn command_line(program: &str, step: &Step) -> String {
    let arguments = match step {
        Step::Migrate => "migrate".to_owned(),
        Step::Apply(Action::Pause(component)) => format!("pause {}", component_argument(component)),
        Step::Apply(Action::Resume(component)) => {
            format!("resume {}", component_argument(component))
        }
        Step::Apply(Action::RemoveConsumer(name)) => format!("remove-consumer {}", quote(name)),
        Step::Apply(Action::RemoveSubject(removal)) => format!(
            "remove-subject {} {}{}",
            quote(&removal.consumer),
            quote(&removal.subject),
            if removal.discard { " --discard" } else { "" }
        ),
        Step::Apply(Action::AcknowledgeLoss(name)) => format!("acknowledge-loss {}", quote(name)),
        Step::Apply(Action::AcceptUnread(subject)) => format!("accept-unread {}", quote(subject)),
        Step::Show(View::Processes) => "processes".to_owned(),
        Step::Show(View::Consumer(name)) => format!("consumers {}", quote(name)),
        Step::Show(View::DeadLetters(consumer)) => {
            format!("dead causes{}", consumer_flag(consumer.as_deref()))
        }
        Step::Show(View::Messages(state, consumer)) => {
            format!("messages {state}{}", consumer_flag(consumer.as_deref()))
        }
        Step::Show(View::Message(id)) => format!("trace {id}"),
        #[cfg(feature = "sagas")]
        Step::Show(View::SagaDetails(saga)) => {
            format!("sagas show {} {}", quote(&saga.name), quote(&saga.key))
        }
        _ => "status".to_owned(),
    };
    format!("{program} {arguments}")
}

/// Returns the flag that limits a listing to `consumer`, with a leading space. Returns an empty text for `None`.
fn consumer_flag(consumer: Option<&str>) -> String {
    consumer.map_or_else(String::new, |name| format!(" --consumer {}", quote(name)))
}

fn component_argument(component: &Component) -> String {
    match component {
        Component::Consumer(name) => quote(name),
        Component::Relay(target) => format!("--relay {}", quote(target)),
        other => quote(&other.to_string()),
    }
}

/// Quotes `word`, so that a shell reads it as one argument.
pub(crate) fn quote(word: &str) -> String {
    // `try_quote` fails only for a NUL character, which no argument of a command can contain.
    shlex::try_quote(word).unwrap_or_default().into_owned()
}
