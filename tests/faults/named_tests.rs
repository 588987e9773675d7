//! Each promise of the manual has tests, and these tests exist.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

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

const MARKER: &str = "<!--tests:";

#[test]
fn every_test_of_the_guarantees_exists() {
    let guarantees = include_str!("../../docs/reference/guarantees.md");
    let pages = [
        guarantees,
        include_str!("../../docs/production/dashboard.md"),
    ];
    let markers = pages.iter().flat_map(|page| page.split(MARKER).skip(1));
    let labels = BTreeSet::from_iter(markers.map(|rest| rest.split_once("-->").unwrap().0));
    let lines = include_str!("../guarantees.txt")
        .lines()
        .filter(|line| !line.starts_with('#'));
    let tests = BTreeMap::from_iter(lines.filter_map(|line| line.split_once(": ")));
    assert_eq!(labels, tests.keys().copied().collect());

    let tables = guarantees
        .split("\n\n")
        .filter(|block| block.starts_with("| promise"));
    let promises = Vec::from_iter(tables.flat_map(|table| table.lines().skip(2)));
    assert!(!promises.is_empty());
    for promise in promises {
        assert!(promise.contains(MARKER), "no test: {promise}");
    }

    let mut code = String::new();
    for folder in [".", "../outbox-core/src"] {
        sources(
            &Path::new(env!("CARGO_MANIFEST_DIR")).join(folder),
            &mut code,
        );
    }
    let names = Vec::from_iter(tests.values().flat_map(|names| names.split_whitespace()));
    assert!(names.len() > 60, "{names:?}");
    let exists = |name: &&str| {
        code.contains(&format!("fn {name}")) || code.contains(&format!("mod {name} "))
    };
    let missing: Vec<&str> = names.into_iter().filter(|name| !exists(name)).collect();
    assert!(missing.is_empty(), "no such test: {missing:?}");
}
