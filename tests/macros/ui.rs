//! The compiler's errors: one for each mistake, at its location, that says what to write.
//!
//! The files in `ui` do not compile. Beside each stands what the compiler prints. `OUTBOX_WRITE_ERRORS=1` writes it anew.

use std::{
    env, fs,
    path::{Path, PathBuf},
};

use outbox_tests::Rustc;

/// The compiler's wording changes between releases. The files were written by this one. With another release, each
/// mistake must still fail in its line, and with our message.
const PINNED: &str = "rustc 1.100.";

#[test]
fn the_compiler_explains_each_mistake() {
    let rustc = Rustc::of_this_build();
    let version = rustc.command(&[]).arg("--version").output().unwrap();
    let pinned = version.stdout.starts_with(PINNED.as_bytes());
    let scratch = tempfile::tempdir().unwrap();
    let mut different = Vec::new();
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("macros/ui");
    let files: Vec<PathBuf> = fs::read_dir(&folder)
        .unwrap()
        .flat_map(|group| fs::read_dir(group.unwrap().path()).unwrap())
        .map(|file| file.unwrap().path())
        .filter(|file| file.extension().is_some_and(|extension| extension == "rs"))
        .collect();
    assert!(files.len() > 5, "{files:?}");
    for file in files {
        let mut command = rustc.command(&[
            "anyhow", "axum", "outbox", "sea_orm", "serde", "tokio", "tower",
        ]);
        command
            .args(["--crate-type=bin", "--emit=metadata"])
            .args(["--diagnostic-width=140", "--color=never"])
            .arg("--out-dir")
            .arg(scratch.path())
            .arg(file.strip_prefix(&folder).unwrap())
            .current_dir(&folder);
        let output = command.output().unwrap();
        assert!(!output.status.success(), "{} compiles", file.display());
        let printed = without_details(&String::from_utf8(output.stderr).unwrap());
        let expected = file.with_extension("stderr");
        if env::var_os("OUTBOX_WRITE_ERRORS").is_some() {
            fs::write(&expected, &printed).unwrap();
        }
        let expected = fs::read_to_string(&expected).unwrap();
        let found = errors(&printed);
        for (line, message) in errors(&expected) {
            let own = own_words(message);
            let matches = |text: &str| own.iter().all(|words| text.contains(words));
            if !found.iter().any(|(at, text)| *at == line && matches(text)) {
                different.push(format!("{line} does not fail with: {message}"));
            }
        }
        if pinned && expected != printed {
            different.push(format!("{}:\n{printed}", file.display()));
        }
    }
    assert!(
        different.is_empty(),
        "the compiler prints something else:\n{}",
        different.join("\n")
    );
}

/// The errors in what the compiler prints: each with its file and line, and its message.
fn errors(printed: &str) -> Vec<(&str, &str)> {
    let mut lines = printed.lines();
    let mut errors = Vec::new();
    while let Some(message) = lines.find(|line| line.starts_with("error")) {
        let mut rest = lines.by_ref().take_while(|line| !line.is_empty());
        if let Some(location) = rest.find_map(|line| line.trim_start().strip_prefix("--> ")) {
            errors.push((
                location
                    .rsplit_once(':')
                    .map_or(location, |(line, _column)| line),
                message,
            ));
        }
    }
    assert!(!errors.is_empty(), "{printed}");
    errors
}

/// The parts of an error that this project writes. The compiler chooses the rest, including the names of types.
fn own_words(error: &str) -> Vec<&str> {
    let (kind, message) = error.split_once(": ").unwrap();
    match kind {
        // From a macro.
        "error" if !message.starts_with("future cannot be sent") => vec![message],
        // From an assertion in a constant.
        "error[E0080]" => vec![message.trim_start_matches("evaluation panicked: ")],
        // From `#[diagnostic::on_unimplemented]`.
        "error[E0277]" if !message.starts_with("the trait bound") => {
            message.split('`').step_by(2).collect()
        }
        _ => Vec::new(),
    }
}

/// Leaves out what changes with the libraries: their lines, and how many types implement a trait.
fn without_details(printed: &str) -> String {
    let root = concat!(env!("CARGO_MANIFEST_DIR"), "/").replace("/tests/", "/");
    let mut in_library = false;
    let mut kept = String::new();
    for line in printed.replace(&root, "").lines() {
        let text = line.trim_start();
        let is_location = text.starts_with("--> ") || text.starts_with("::: ");
        if is_location {
            in_library = text.contains("src/");
        }
        let is_code = text.starts_with(|first: char| first.is_ascii_digit() || first == '|');
        if (in_library && is_code)
            || text.contains("the full name for the type")
            || text.contains("`--verbose`")
        {
            continue;
        }
        let line = match line.split_once(".rs:") {
            Some((file, _)) if in_library && is_location => format!("{file}.rs"),
            _ if text.starts_with("and ") => line.replace(|digit: char| digit.is_ascii_digit(), ""),
            _ => line.to_owned(),
        };
        kept.push_str(&line);
        kept.push('\n');
    }
    kept
}
