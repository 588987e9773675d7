use outbox::{Bus, InTransaction, IntegrationEvent};
use sea_orm::{ConnectionTrait, DatabaseConnection};

async fn publishes_on_any_connection<C: ConnectionTrait>(bus: &Bus, db: &C, event: &impl IntegrationEvent) {
    let _ = bus.publish(db, event).await;
}

fn save(_: &impl InTransaction) {}

fn saves_outside_a_transaction(db: &DatabaseConnection) {
    save(db);
}

fn main() {}
