//! Finds the programs that `tests/install` provides.

use std::env;
use std::path::{Path, PathBuf};

/// Whether this run may use a tool. `tests/run` lists its tools in `OUTBOX_TEST_TOOLS`. Without the variable, all
/// tools may be used.
#[must_use]
pub fn is_enabled(tool: &str) -> bool {
    env::var("OUTBOX_TEST_TOOLS").map_or(true, |tools| tools.split(' ').any(|name| name == tool))
}

/// The path of a file of a tool, such as `initdb` of `postgres`.
///
/// If `OUTBOX_TEST_NEWEST` is set, PostgreSQL and NATS have their newest versions.
///
/// # Panics
///
/// When the tool is not installed or not enabled.
#[must_use]
pub fn program(tool: &str, name: &str) -> PathBuf {
    assert!(
        is_enabled(tool),
        "this test needs {tool}: add the test to those that `tests/run` leaves to `tests/run all`"
    );
    if matches!(tool, "postgres" | "nats") && env::var_os("OUTBOX_TEST_NEWEST").is_some() {
        return installed(&format!("{tool}-newest"), name);
    }
    installed(tool, name)
}

/// The same for exactly the tool that `tests/install` knows by this name.
pub(crate) fn installed(tool: &str, name: &str) -> PathBuf {
    let links = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../.tools/programs"));
    // A server's account may not be allowed to follow the link through the workspace.
    let folder = links.join(tool).canonicalize().into_iter();
    folder
        .flat_map(|folder| [folder.join(name), folder.with_file_name("bin").join(name)])
        .find(|program| program.exists())
        .unwrap_or_else(|| panic!("no {name}: run `tests/install {tool}`"))
}
