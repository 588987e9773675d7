//! Incidents of production systems: `outbox check` must name each cause.
//!
//! The service has the default settings. `--show-output` shows what the operator saw.

mod application;
mod database;
mod deploys;
mod operations;
mod scene;

macro_rules! on_both_brokers {
    ($($topic:ident::$name:ident),+ $(,)?) => {$(
        mod $name {
            #[tokio::test(flavor = "multi_thread")]
            async fn nats() {
                Box::pin(super::$topic::$name(super::scene::Broker::Nats)).await;
            }

            #[tokio::test(flavor = "multi_thread")]
            async fn database() {
                Box::pin(super::$topic::$name(super::scene::Broker::Database)).await;
            }
        }
    )+};
}

on_both_brokers!(
    database::a_forgotten_session_locks_a_row,
    database::maintenance_locks_the_outbox,
    database::the_database_turns_read_only,
    database::another_application_takes_all_connections,
    database::a_sequence_runs_out,
    database::the_disk_is_full,
    application::the_application_leaks_its_pool,
    application::a_third_party_never_answers,
    application::the_handler_panics_without_its_setting,
    application::the_handler_becomes_too_slow,
    application::a_message_crashes_the_service_again_and_again,
    deploys::a_deploy_renames_a_field,
    deploys::a_deploy_renames_a_subject,
    deploys::a_deploy_turns_the_relay_off,
    deploys::a_migration_renames_a_column,
    deploys::the_consumer_is_scaled_to_zero,
    operations::the_rights_on_the_inbox_are_revoked,
    operations::the_password_is_rotated,
    operations::a_firewall_drops_the_packets_to_the_broker,
    operations::a_clean_up_deletes_the_subscription,
);
