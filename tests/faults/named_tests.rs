//! The tests that the documentation of the guarantees names exist.

use std::{collections::BTreeMap, fs, path::Path};

fn sources(directory: &Path, text: &mut String) {
    let entries = fs::read_dir(directory).expect("read the tests' directory");
    for path in entries.map(|entry| entry.expect("an entry").path()) {
        if path.is_dir() {
            sources(&path, text);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            text.push_str(&fs::read_to_string(&path).expect("read a test"));
        }
    }
}

/// The names between backticks in each footnote, by the footnote's label.
fn footnotes(page: &str) -> BTreeMap<&str, Vec<&str>> {
    let lines = page.lines().filter_map(|line| line.strip_prefix("[^"));
    let notes = lines.filter_map(|line| line.split_once("]: "));
    notes
        .map(|(label, text)| (label, text.split('`').skip(1).step_by(2).collect()))
        .collect()
}

#[test]
fn every_test_of_the_guarantees_exists() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let page = [
        "reference/guarantees",
        "reference/failures",
        "production/dashboard",
    ]
    .map(|name| fs::read_to_string(root.join(format!("../docs/{name}.md"))).expect("read the page"))
    .concat();
    let mut code = String::new();
    for folder in [".", "../outbox-core/src"] {
        sources(&root.join(folder), &mut code);
    }
    let notes = footnotes(&page);
    for row in page.lines().filter(|line| line.starts_with("| ")) {
        for reference in row.split("[^").skip(1) {
            let label = reference.split(']').next().unwrap_or_default();
            let names = notes.get(label);
            assert!(
                names.is_some_and(|names| !names.is_empty()),
                "{label}: no test"
            );
        }
    }
    let names: Vec<&str> = notes.into_values().flatten().collect();
    assert!(names.len() > 60, "{names:?}");
    let exists = |name: &&str| {
        code.contains(&format!("fn {name}")) || code.contains(&format!("mod {name} "))
    };
    let missing: Vec<&str> = names.into_iter().filter(|name| !exists(name)).collect();
    assert!(missing.is_empty(), "no such test: {missing:?}");
}
