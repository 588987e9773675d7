//! Incidents of production systems: `outbox check` must show each symptom, and each cause that a server or a handler states.
//!
//! The service has the default settings. `--show-output` shows what the operator saw.

mod administration;
mod application;
mod database;
mod deploys;
mod fixture;
mod handlers;
mod healthy;
mod jobs;
mod operations;
mod transactions;

macro_rules! on_both_brokers {
    ($($topic:ident::$name:ident),+ $(,)?) => {$(
        mod $name {
            #[tokio::test(flavor = "multi_thread")]
            async fn nats() {
                Box::pin(super::$topic::$name(super::fixture::Broker::Nats)).await;
            }

            #[tokio::test(flavor = "multi_thread")]
            async fn database() {
                Box::pin(super::$topic::$name(super::fixture::Broker::Database)).await;
            }
        }
    )+};
}

on_both_brokers!(
    administration::a_statement_timeout_cancels_the_query_of_the_handler,
    administration::an_idle_timeout_ends_the_session_of_the_handler,
    administration::row_level_security_hides_the_outbox,
    administration::an_audit_trigger_loses_its_table,
    administration::all_tables_are_published_for_replication,
    administration::updates_of_all_tables_are_revoked,
    administration::row_level_security_hides_all_tables,
    application::the_application_leaks_its_pool,
    application::a_third_party_never_answers,
    application::the_application_cannot_begin,
    application::a_blocking_call_freezes_the_worker,
    database::the_synchronous_standby_is_gone,
    healthy::long_jobs_and_waits_need_nobody,
    application::the_handler_panics_without_its_setting,
    application::the_handler_becomes_too_slow,
    application::a_message_crashes_the_service_again_and_again,
    application::the_certificate_of_a_third_party_expires,
    application::a_backfill_floods_the_consumer,
    database::a_forgotten_session_locks_a_row,
    database::maintenance_locks_the_outbox,
    database::the_database_turns_read_only,
    database::another_application_takes_all_connections,
    database::a_sequence_runs_out,
    database::the_disk_is_full,
    database::the_partition_of_the_new_month_is_missing,
    database::a_batch_job_deadlocks_with_the_handler,
    database::a_migration_waits_for_a_report,
    deploys::a_bad_merge_drops_one_handler,
    deploys::a_deploy_renames_a_field,
    deploys::a_deploy_renames_a_subject,
    deploys::a_script_misspells_the_subject,
    deploys::a_deploy_turns_the_relay_off,
    deploys::a_migration_renames_a_column,
    deploys::the_consumer_is_scaled_to_zero,
    deploys::one_replica_has_a_stale_secret,
    deploys::a_rollback_meets_newer_events,
    deploys::all_workers_are_scaled_to_zero,
    handlers::a_delay_starts_the_count_of_hops_again,
    handlers::a_publisher_sends_each_event_twice,
    handlers::all_handlers_wait_for_one_row,
    handlers::two_handlers_echo_each_other,
    jobs::a_job_outgrows_its_timeout,
    jobs::a_saga_compensates_each_rejected_step,
    jobs::a_saga_repeats_its_step_without_end,
    jobs::a_deploy_cannot_read_a_checkpoint,
    jobs::a_publisher_renames_the_header_of_the_tenant,
    jobs::the_bank_answers_after_the_deadline_of_a_saga,
    operations::the_permissions_on_the_inbox_are_revoked,
    operations::the_password_is_rotated,
    operations::a_firewall_drops_the_packets_to_the_broker,
    operations::a_clean_up_deletes_the_subscription,
    transactions::an_ignored_error_aborts_the_transaction,
    transactions::a_handler_leaves_no_search_path_on_the_connection,
    transactions::the_handler_waits_for_its_own_lock,
    transactions::the_handler_takes_a_second_connection,
);
