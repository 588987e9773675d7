//! Compiles a file with the libraries of the tests' build. A separate build would take minutes.

use std::{collections::BTreeMap, env, path::PathBuf, process::Command};

use serde_json::Value;

/// The compiler, and the libraries that `tests/run all` has built.
#[derive(Debug)]
pub struct Rustc {
    libraries: BTreeMap<String, PathBuf>,
}

impl Rustc {
    /// Asks Cargo for the libraries, and builds them if they are missing.
    #[must_use]
    pub fn of_this_build() -> Self {
        Self {
            libraries: libraries(),
        }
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
        let dependencies = self.libraries["tokio"].with_file_name("");
        command.arg(format!("-Ldependency={}", dependencies.display()));
        command
    }
}

fn libraries() -> BTreeMap<String, PathBuf> {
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
    let lines = String::from_utf8(output.stdout).unwrap();
    let mut libraries = BTreeMap::new();
    for line in lines.lines() {
        let message: Value = serde_json::from_str(line).unwrap();
        let Some(files) = message["filenames"].as_array() else {
            continue;
        };
        let library = files
            .iter()
            .filter_map(Value::as_str)
            .find(|file| file.ends_with(".rlib"));
        if let (Some(library), Some(name)) = (library, message["target"]["name"].as_str()) {
            libraries.insert(name.replace('-', "_"), library.into());
        }
    }
    libraries
}
