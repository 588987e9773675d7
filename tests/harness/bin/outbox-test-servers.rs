//! Runs a command with servers that all its tests share: `outbox-test-servers COMMAND [ARGS..]`.

use std::process::{Command, ExitCode};

use outbox_tests::{
    Database, MARIADB_URL, MYSQL_URL, NATS_URL, POSTGRES_URL, RABBITMQ_URL, TEMPLATES, is_enabled,
    shared_mysql, shared_nats, shared_postgres, shared_rabbitmq, templates,
};

#[tokio::main]
async fn main() -> ExitCode {
    let mut args = std::env::args_os().skip(1);
    let Some(program) = args.next() else {
        eprintln!("usage: outbox-test-servers COMMAND [ARGS..]");
        return ExitCode::from(2);
    };
    let mut command = Command::new(&program);
    command
        .args(args)
        .env(TEMPLATES, templates())
        .env(POSTGRES_URL, shared_postgres().await.url())
        .env(NATS_URL, shared_nats().await.url());
    for (tool, variable, kind) in [
        ("mariadb", MARIADB_URL, Database::MariaDb),
        ("mysql", MYSQL_URL, Database::MySql),
    ] {
        if is_enabled(tool) {
            command.env(variable, shared_mysql(kind).await.url());
        }
    }
    if is_enabled("rabbitmq") {
        command.env(RABBITMQ_URL, shared_rabbitmq().await.url());
    }
    let status = tokio::task::spawn_blocking(move || command.status()).await;
    match status.expect("the command is waited for") {
        Ok(status) if status.success() => ExitCode::SUCCESS,
        Ok(status) => {
            // A signal has no code: 128 and more is what a shell says then.
            let code = status.code().and_then(|code| u8::try_from(code).ok());
            ExitCode::from(code.unwrap_or(128))
        }
        Err(error) => {
            eprintln!("start {}: {error}", program.display());
            ExitCode::from(127)
        }
    }
}
