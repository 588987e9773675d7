//! The lists of `outbox dead`.

use outbox_seaorm::admin::{DeadLetterCause, DeadLetterSummary};
use serde_json::{Value, json};

use super::{
    error::Error,
    output::{
        Output, format,
        text::{dim, optional, plain},
    },
    selection::{Filter, Limit},
    session::Session,
};

pub(crate) async fn list(
    session: &Session<'_>,
    filter: &Filter,
    limit: &Limit,
) -> Result<(), Error> {
    let (letters, out) = (
        session.admin.dead_letters(&filter.page(limit)).await?,
        session.out,
    );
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
    session: &Session<'_>,
    filter: &Filter,
    limit: &Limit,
) -> Result<(), Error> {
    let causes = session.admin.causes(&filter.all()).await?;
    limit.show(&causes, "dead letters", |causes| {
        causes.iter().for_each(|cause| session.out.json(cause));
        show_causes(causes, session.out);
    });
    Ok(())
}

pub(crate) async fn discarded(
    session: &Session<'_>,
    filter: &Filter,
    limit: &Limit,
) -> Result<(), Error> {
    let messages = session.admin.discarded(&filter.page(limit)).await?;
    limit.show(&messages, "discarded messages", |messages| {
        let header = [
            "ID",
            "CONSUMER",
            "TYPE",
            "OPERATOR",
            "REASON",
            "RESTORABLE UNTIL",
            "ERROR",
        ];
        session.out.list(messages, header, |it| {
            let letter = &it.dead_letter;
            [
                plain(letter.id),
                optional(letter.consumer.as_ref()),
                optional(letter.event_type.as_ref()),
                plain(&it.operator),
                plain(&it.reason),
                plain(format::time(it.expires_at)),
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

/// Each cause is followed by its most frequent errors.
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
