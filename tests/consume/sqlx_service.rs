//! The [service](super::service) of these tests, with sqlx's transaction.

outbox_tests::per_database! {
    use std::sync::Arc;

    use outbox::{Consumer, Context, HandlerError, PublishTx, SeaOrm, State, handler, handlers};
    use sqlx::{Acquire, AssertSqlSafe, Executor, Transaction};

    use crate::consume::{
        cell::Mode,
        job_service::{Job, JobTransaction, Probe, redo, redo_in_batches, run_job},
    };

    impl JobTransaction for &mut Transaction<'_, Db> {
        async fn run(&mut self, sql: &str) -> Result<(), HandlerError> {
            self.execute(AssertSqlSafe(sql.to_owned())).await?;
            Ok(())
        }

        async fn run_optional(&mut self, sql: &str) -> Result<(), HandlerError> {
            let mut savepoint = self.begin().await?;
            match savepoint.execute(AssertSqlSafe(sql.to_owned())).await {
                Ok(_) => Ok(savepoint.commit().await?),
                Err(_) => Ok(savepoint.rollback().await?),
            }
        }

        fn borrow(&mut self) -> impl PublishTx<'_, SeaOrm> {
            &mut **self
        }
    }

    #[handler(consumer = "worker")]
    async fn work(job: Job, tx: &mut Transaction<'_, Db>, probe: State<Arc<Probe>>, cx: Context) -> Result<(), HandlerError> {
        run_job(job, tx, &probe, &cx).await
    }

    #[handler(consumer = "worker")]
    async fn work_in_batches(
        jobs: Vec<outbox::Envelope<Job>>,
        tx: &mut Transaction<'_, Db>,
        probe: State<Arc<Probe>>,
        cx: outbox::BatchContext,
    ) -> Result<(), HandlerError> {
        for job in jobs {
            let cx = cx.for_message(&job);
            run_job(job.payload, &mut *tx, &probe, &cx).await?;
        }
        Ok(())
    }

    #[handler(consumer = "worker")]
    async fn work_without_transaction(job: Job, probe: State<Arc<Probe>>, cx: Context) -> Result<(), HandlerError> {
        let mut tx = cx.begin_sqlx::<Db>().await?;
        run_job(job, &mut *tx, &probe, &cx).await
    }

    pub(in crate::consume) fn consumer(mode: Mode) -> Consumer {
        match mode {
            Mode::Plain => handlers![work],
            Mode::Ordered => handlers![work].ordered(),
            Mode::Shared => handlers![work].messages_per_transaction(8),
            Mode::Batch => handlers![work_in_batches],
            Mode::WithoutTransaction => handlers![work_without_transaction],
        }
    }

    pub(in crate::consume) fn larger_consumer(mode: Mode) -> Consumer {
        match mode {
            Mode::Plain => handlers![work, redo],
            Mode::Ordered => handlers![work, redo].ordered(),
            Mode::Shared => handlers![work, redo].messages_per_transaction(8),
            Mode::Batch => handlers![work_in_batches, redo_in_batches],
            Mode::WithoutTransaction => handlers![work_without_transaction, redo],
        }
    }
}
