//! Compiles a file with the libraries of the tests' build. A separate build would take minutes.

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    path::{Path, PathBuf},
    process::Command,
};

use serde_json::Value;

/// The compiler, and the libraries that `tests/run all` has built.
#[derive(Debug, Default)]
pub struct Rustc {
    libraries: BTreeMap<String, PathBuf>,
    /// Cargo builds each crate in its own folder.
    folders: BTreeSet<PathBuf>,
}

impl Rustc {
    /// Asks Cargo for the libraries, and builds them if they are missing.
    #[must_use]
    pub fn of_this_build() -> Self {
        let mut rustc = Self::default();
        for line in build().lines() {
            let message: Value = serde_json::from_str(line).unwrap();
            let Some(name) = message["target"]["name"].as_str() else {
                continue;
            };
            for file in message["filenames"].as_array().into_iter().flatten() {
                let file = Path::new(file.as_str().unwrap());
                rustc.folders.insert(file.with_file_name(""));
                if file.extension().is_some_and(|it| it == "rlib") {
                    rustc.libraries.insert(name.replace('-', "_"), file.into());
                }
            }
        }
        rustc
    }

    /// A call of the compiler that can use these crates, such as `sea_orm`.
    #[must_use]
    pub fn command(&self, crates: &[&str]) -> Command {
        let mut command = Command::new(env::var_os("RUSTC").unwrap_or_else(|| "rustc".into()));
        command.arg("--edition=2024");
        for &name in crates {
            command.arg(format!(
                "--extern={name}={}",
                self.libraries[name].display()
            ));
        }
        for folder in &self.folders {
            command.arg(format!("-Ldependency={}", folder.display()));
        }
        command
    }
}

/// Returns Cargo's messages, with one line of JSON for each.
fn build() -> String {
    let mut cargo = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.args([
        "test",
        "--workspace",
        "--all-features",
        "--test=macros",
        "--no-run",
        "--message-format=json",
    ]);
    // Some libraries are built again when what Cargo tells this test is in their environment.
    for (name, _) in env::vars_os().filter(|(name, _)| {
        let name = name.to_string_lossy();
        name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_")
    }) {
        cargo.env_remove(name);
    }
    let output = cargo.output().unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).unwrap()
}
