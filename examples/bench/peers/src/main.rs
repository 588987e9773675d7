//! The benchmark's service, built with other libraries that have queues in PostgreSQL. `outbox-bench --peers` starts this program.

#[path = "../../src/traffic/driver.rs"]
mod driver;
mod pools;
mod with_apalis;
mod with_awa;
mod with_river;
mod with_ruststream;

use self::driver::{Outcome, Run, drive};

#[tokio::main]
async fn main() -> Outcome {
    let [_, library, run] = &Vec::from_iter(std::env::args())[..] else {
        return Err("pass this program to `outbox-bench --peers`".into());
    };
    let run: &Run = &serde_json::from_str(run)?;
    match library.as_str() {
        "apalis" => drive(with_apalis::open(run).await?, run).await,
        "awa" => drive(with_awa::open(run).await?, run).await,
        "riverqueue-tx" => drive(with_river::open(run).await?, run).await,
        "ruststream-sqlx" => drive(with_ruststream::open(run).await?, run).await,
        other => Err(format!("`{other}` is not known").into()),
    }
}
