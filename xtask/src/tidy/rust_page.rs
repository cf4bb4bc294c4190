//! The examples on the manual's Rust page are those that run as doctests.

use crate::process::root;

#[test]
fn each_example_is_a_doctest() {
    let read = |path| std::fs::read_to_string(root().join(path)).expect("a readable file");
    let sources = read("crates/client/src/lib.rs") + &read("crates/sqlite/src/db.rs");
    let lines = sources.lines().filter_map(|line| line.strip_prefix("//!")).filter(|line| !line.starts_with(" # "));
    let shown = Vec::from_iter(lines.map(|line| line.strip_prefix(' ').unwrap_or(line))).join("\n");
    let page = read("docs/databases/quickstart.md");
    let examples = Vec::from_iter(page.split("```rust\n").skip(1).filter_map(|rest| rest.split("```").next()));
    assert!(!examples.is_empty());
    for example in examples {
        assert!(shown.contains(&format!("```\n{example}```")), "this is no doctest:\n{example}");
    }
}
