//! Checks that a page of the documentation shows code that a test runs.

/// The blocks of Rust in a page that a file of tests does not contain. Indentation and visibility can differ.
pub(crate) fn not_quoted<'a>(page: &'a str, tests: &str) -> Vec<&'a str> {
    let words = |code: &str| {
        let words = code.split_whitespace().filter(|word| *word != "pub(super)");
        words.collect::<Vec<_>>().join(" ")
    };
    let tests = words(tests);
    let blocks = page.split("```rust\n").skip(1);
    let blocks = blocks.map(|rest| rest.split_once("```").unwrap().0);
    blocks
        .filter(|code| !tests.contains(&words(code)))
        .collect()
}
