//! Implements the subcommands of `outbox dead` that list dead letters, their causes, and discarded messages.

use outbox_seaorm::admin::{DeadLetterCause, DeadLetterSummary};
use serde_json::{Value, json};

use super::{
    error::CommandError,
    output::{
        Output, format,
        text::{dim, optional, plain},
    },
    selection::{FilterFlags, Limit},
    session::CommandSession,
};

pub(crate) async fn list(
    session: &CommandSession<'_>,
    filter: &FilterFlags,
    limit: &Limit,
) -> Result<(), CommandError> {
    let letters = session.admin.dead_letters(&filter.page(limit)).await?;
    let out = session.out;
    limit.show(&letters, "dead letters", |letters| {
        letters.iter().for_each(|letter| out.json(&to_json(letter)));
        let rows = letters.iter().map(|letter| {
            [
                plain(letter.id),
                optional(letter.consumer.as_ref()),
                optional(letter.event_type.as_ref()),
                optional(letter.key.as_ref()),
                plain(format::time(letter.dead_at)),
                plain(letter.cause()),
                plain(&letter.error),
            ]
        });
        out.table(
            [
                "ID",
                "CONSUMER",
                "TYPE",
                "KEY",
                "DEAD SINCE",
                "CAUSE",
                "ERROR",
            ],
            rows,
        );
    });
    Ok(())
}

pub(crate) async fn causes(
    session: &CommandSession<'_>,
    filter: &FilterFlags,
    limit: &Limit,
) -> Result<(), CommandError> {
    let causes = session.admin.causes(&filter.all()).await?;
    limit.show(&causes, "dead letters", |causes| {
        causes.iter().for_each(|cause| session.out.json(cause));
        show_causes(causes, session.out);
    });
    Ok(())
}

pub(crate) async fn discarded(
    session: &CommandSession<'_>,
    filter: &FilterFlags,
    limit: &Limit,
) -> Result<(), CommandError> {
    let messages = session.admin.discarded(&filter.page(limit)).await?;
    limit.show(&messages, "discarded messages", |messages| {
        let header = [
            "ID",
            "STATE",
            "CONSUMER",
            "TYPE",
            "OPERATOR",
            "REASON",
            "RESTORABLE UNTIL",
            "ERROR",
        ];
        session.out.list(messages, header, |message| {
            let letter = &message.dead_letter;
            [
                plain(letter.id),
                plain(message.state),
                optional(letter.consumer.as_ref()),
                optional(letter.event_type.as_ref()),
                plain(&message.operator),
                plain(&message.reason),
                plain(format::time(message.expires_at)),
                plain(&letter.error),
            ]
        });
    });
    Ok(())
}

pub(crate) fn to_json(letter: &DeadLetterSummary) -> Value {
    let mut object = json!(letter);
    object["cause"] = letter.cause().into();
    object
}

/// Prints a table in which each cause is followed by its most frequent errors.
pub(crate) fn show_causes(causes: &[DeadLetterCause], out: &Output) {
    let mut rows = Vec::new();
    for cause in causes {
        rows.push([
            plain(&cause.id),
            plain(cause.count),
            optional(cause.consumer.as_ref()),
            optional(cause.event_type.as_ref()),
            plain(&cause.reason),
            plain(format::relative(cause.last)),
            plain(cause.example),
            plain(&cause.error),
        ]);
        for (error, count) in &cause.variants {
            let mut row = std::array::from_fn(|_| plain(""));
            row[7] = dim(format!("  {count} × {error}"));
            rows.push(row);
        }
    }
    out.table(
        [
            "CAUSE", "COUNT", "CONSUMER", "TYPE", "REASON", "LAST", "EXAMPLE", "ERROR",
        ],
        rows,
    );
}
