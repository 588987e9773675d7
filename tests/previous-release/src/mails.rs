//! The handler that both releases run.

use std::time::Duration;

use outbox::{Context, HandlerError, IntegrationEvent, State, handler};
use sea_orm::{ConnectionTrait, DatabaseConnection};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.mails.due")]
pub(crate) struct MailDue {
    pub(crate) number: i64,
}

/// The table `calls` stands for a mail server, which takes some time. It refuses the numbers in the table `closed`.
#[handler(consumer = "mails")]
pub(crate) async fn send(
    mail: MailDue,
    server: State<DatabaseConnection>,
    cx: Context,
) -> Result<(), HandlerError> {
    let number = mail.number;
    let call = format!(
        "INSERT INTO calls SELECT {number} WHERE NOT EXISTS (SELECT 1 FROM closed WHERE number = {number})"
    );
    if server.execute_unprepared(&call).await?.rows_affected() == 0 {
        return Err(HandlerError::reject("the address is unknown"));
    }
    tokio::time::sleep(Duration::from_millis(200)).await;
    cx.begin()
        .await?
        .execute_unprepared(&format!("INSERT INTO mails VALUES ({number})"))
        .await?;
    Ok(())
}
