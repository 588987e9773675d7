//! `outbox take-over`, `outbox remove-consumer` and `outbox forget`.

use outbox::{BoxError, Broker};
use serde_json::json;

use crate::{Desk, dead::confirmed, operator, output::line};

pub(crate) async fn take_over(
    desk: &Desk,
    broker: &impl Broker,
    why: &str,
) -> Result<(), BoxError> {
    if desk.nats_url.is_none() {
        return Err("`take-over` changes the owner of consumers in NATS: set NATS_URL".into());
    }
    let taken = desk.bus.take_over(broker, &operator(), why).await?;
    if taken.is_empty() {
        let service = line(desk.bus.service());
        eprintln!(
            "no other database owns anything of service `{service}`. If it has a namespace, set `--namespace`"
        );
    }
    for name in taken {
        desk.out.write(
            || json!({ "taken_over": name }),
            || format!("{} is taken over", line(&name)),
        )?;
    }
    Ok(())
}

pub(crate) async fn remove_consumer(
    desk: &Desk,
    broker: &impl Broker,
    name: &str,
    yes: bool,
    why: &str,
) -> Result<(), BoxError> {
    let Desk { bus, .. } = desk;
    let consumer = format!(
        "consumer `{}` of service `{}`",
        line(name),
        line(bus.service())
    );
    // Otherwise the inbox would be deleted, and the durable consumer would stay.
    if desk.nats_url.is_none() {
        let processes = bus.processes().await?;
        let mut own = processes.iter().filter(|it| it.service == bus.service());
        let latest = own.rfind(|process| process.consumer(name).is_some());
        let target = latest.and_then(|process| process.description.targets.first());
        if let Some(target) = target.filter(|target| !target.broker.addresses.is_empty()) {
            let broker = line(&target.broker.to_string());
            return Err(format!("{consumer} has read from {broker}: set NATS_URL").into());
        }
    }
    if !yes
        && !confirmed(&format!(
            "delete {consumer}, with its waiting messages and its inbox? [y/N] "
        ))?
    {
        return Err(
            "nothing was done: use `--yes` to remove the consumer without a question".into(),
        );
    }
    bus.remove_consumer(broker, name, &operator(), why).await?;
    eprintln!("{consumer} is removed");
    Ok(())
}

pub(crate) async fn forget(desk: &Desk, why: &str) -> Result<(), BoxError> {
    desk.bus.forget_service(&operator(), why).await?;
    eprintln!("service `{}` is forgotten", line(desk.bus.service()));
    Ok(())
}
