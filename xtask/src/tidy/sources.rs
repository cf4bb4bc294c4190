//! What the sources must not contain.

use crate::process::root;
use crate::sizes::source_files;
use std::path::PathBuf;

/// Ways to time, entropy, threads, I/O and unordered maps, none of which a crate that decides may take.
const IMPURE: [&str; 12] = [
    "std::fs",
    "std::net",
    "std::time",
    "std::thread",
    "std::env",
    "tokio",
    "SystemTime",
    "Instant::now",
    "thread_rng",
    "HashMap",
    "HashSet",
    "println!",
];

/// Marks of work that is not done.
const UNFINISHED: [&str; 6] = ["TODO", "FIXME", "XXX", "todo!(", "unimplemented!(", "#[ignore"];

fn sources() -> Vec<(PathBuf, String)> {
    let own = PathBuf::from(file!()).file_name().map(ToOwned::to_owned);
    let files = source_files().expect("the work tree can be read");
    let others = files.into_iter().filter(|(path, _)| path.file_name() != own.as_deref());
    others
        .map(|(path, _)| {
            let text = std::fs::read_to_string(&path).expect("readable");
            (path, text)
        })
        .collect()
}

#[test]
fn crates_that_decide_touch_no_clock_entropy_thread_or_file() {
    for (path, text) in sources() {
        let pure = [
            "base",
            "stream",
            "control",
            "atproto/repo",
            "atproto/consumer",
            "atproto/pds",
            "consensus",
            "cluster",
            "replica",
            "queue",
        ]
        .iter()
        .any(|name| path.starts_with(root().join("crates").join(name).join("src")));
        let test = path.components().any(|part| part.as_os_str() == "tests") || path.ends_with("tests.rs");
        if !pure || test {
            continue;
        }
        let production = text.split("#[cfg(test)]\nmod tests").next().unwrap_or_default();
        for line in production.lines().filter(|line| !line.trim_start().starts_with("//")) {
            for word in IMPURE {
                assert!(!line.contains(word), "{}: {word} in: {line}", path.display());
            }
        }
    }
}

#[test]
fn nothing_is_left_unfinished() {
    for (path, text) in sources() {
        for word in UNFINISHED {
            assert!(!text.contains(word), "{} contains {word}", path.display());
        }
    }
}

#[test]
fn every_crate_opens_with_its_front_page() {
    for (path, text) in sources() {
        if !path.ends_with("src/lib.rs") {
            continue;
        }
        for heading in ["# Purpose", "# Modules", "# Invariants", "# Must not depend on"] {
            assert!(text.contains(&format!("//! {heading}")), "{} lacks {heading}", path.display());
        }
    }
}

/// The tests that a page of tables names in its last columns, each looked up in the sources.
fn named_tests(page: &str) -> usize {
    let all: String = sources().into_iter().map(|(_, text)| text).collect();
    let page = std::fs::read_to_string(root().join(page)).expect("the page is there");
    let mut named = 0;
    for row in page.lines().filter(|line| line.starts_with("| ")) {
        let proof = row.trim_end_matches(['|', ' ']).rsplit('|').next().unwrap_or_default();
        let tests = proof.split('`').skip(1).step_by(2).filter(|name| name.len() > 20 && !name.contains([' ', '(']));
        for test in tests {
            // Some are made from the lines of a table.
            let made = all.contains(&format!("fn {test}()")) || all.contains(&format!("\n    {test}: "));
            assert!(made, "no test is named {test}");
            named += 1;
        }
    }
    named
}

#[test]
fn every_promise_in_the_docs_names_a_test_that_is_there() {
    let named = named_tests("docs/durability.md");
    assert!(named > 30, "only {named} promises name a test");
}

#[test]
fn every_report_in_the_docs_names_a_test_that_is_there() {
    let named = named_tests("docs/internals/regressions.md");
    assert!(named > 12, "only {named} reports name a test");
}

/// The rows of a table below a heading, without its own head, as cells.
fn rows(page: &str, heading: &str) -> Vec<Vec<String>> {
    let page = std::fs::read_to_string(root().join(page)).expect("the page is there");
    let (_, section) = page.split_once(&format!("\n## {heading}\n")).unwrap_or_else(|| panic!("there is no {heading}"));
    let section = section.split("\n## ").next().unwrap_or_default();
    let lines = section.lines().filter(|line| line.starts_with("| ")).skip(2);
    let cells = |line: &str| line.trim_matches('|').split('|').map(|cell| cell.trim().to_owned()).collect();
    let rows: Vec<_> = lines.map(cells).collect();
    assert!(!rows.is_empty(), "{heading} has no table");
    rows
}

#[test]
fn pds_regressions_name_their_tests() {
    for row in rows("docs/internals/regressions.md", "PDS") {
        assert!(row[2].starts_with('`'), "no test is named in {row:?}");
    }
}

#[test]
fn relay_rules_name_their_tests_and_limits_give_reasons() {
    const PAGE: &str = "docs/internals/relay-sync.md";
    for row in rows(PAGE, "Rules").iter().chain(&rows(PAGE, "Scenarios")) {
        assert!(row.last().is_some_and(|proof| proof.starts_with('`')), "no test is named in {row:?}");
    }
    for heading in ["Departures", "Limits"] {
        for row in rows("docs/reference/pds-conformance.md", heading) {
            let empty = row.iter().skip(2).any(String::is_empty);
            assert!(!empty, "a reason is missing: {row:?}");
        }
    }
    assert!(named_tests(PAGE) > 60, "tests are named");
}

/// A line on who can reach what that nothing proves is a hope.
#[test]
fn every_line_of_the_security_page_names_a_test_that_is_there() {
    const PAGE: &str = "docs/internals/security-tests.md";
    let named = named_tests(PAGE);
    assert!(named > 40, "only {named} lines name a test");
    let page = std::fs::read_to_string(root().join(PAGE)).expect("the page is there");
    let rows = page.lines().filter(|line| line.starts_with("| ") && !line.starts_with("| ---"));
    for row in rows.filter(|row| !row.contains("| Test |")) {
        let proof = row.trim_end_matches(['|', ' ']).rsplit('|').next().unwrap_or_default();
        assert!(proof.trim().starts_with('`'), "nothing proves: {row}");
    }
}
