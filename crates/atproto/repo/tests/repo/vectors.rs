//! Loads the AT Protocol's published test vectors from `tests/data/atproto-interop`.

use serde_json::Value;
use std::path::PathBuf;

fn path(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/data/atproto-interop").join(name)
}

/// A file's text.
pub fn text(name: &str) -> String {
    std::fs::read_to_string(path(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
}

/// Reads a file's cases and asserts their count.
pub fn cases(name: &str, count: usize) -> Vec<Value> {
    let cases: Vec<Value> = serde_json::from_str(&text(name)).expect("a list of cases");
    assert_eq!(cases.len(), count, "{name}");
    cases
}

/// Reads a file's untrimmed lines, except blanks and comments, and asserts their count.
pub fn lines(name: &str, count: usize) -> Vec<String> {
    let all = text(name);
    let lines: Vec<_> =
        all.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).map(str::to_owned).collect();
    assert_eq!(lines.len(), count, "{name}");
    lines
}
