//! Checks the sources for forbidden content, such as I/O in pure crates and markers of unfinished work.

use crate::process::root;
use crate::sizes::source_files;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

/// APIs for time, entropy, threads, I/O and unordered maps, which pure crates must not use.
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

/// Markers of unfinished work.
const UNFINISHED: [&str; 6] = ["TODO", "FIXME", "XXX", "todo!(", "unimplemented!(", "#[ignore"];

/// Every source file but this one, with its text.
fn sources() -> &'static [(PathBuf, String)] {
    static SOURCES: LazyLock<Vec<(PathBuf, String)>> = LazyLock::new(|| {
        let own = Path::new(file!()).file_name();
        let files = source_files().expect("the work tree can be read").into_iter();
        let read = |path: PathBuf| {
            let text = std::fs::read_to_string(&path).expect("readable");
            (path, text)
        };
        files.filter(|path| path.file_name() != own).map(read).collect()
    });
    &SOURCES
}

/// The functions without parameters, and the table rows from which macros generate tests.
static TEST_NAMES: LazyLock<BTreeSet<&str>> = LazyLock::new(|| {
    let mut names = BTreeSet::new();
    for line in sources().iter().flat_map(|(_, text)| text.lines()) {
        let function = line.split_once("fn ").and_then(|(_, rest)| rest.split_once("()"));
        let row = line.strip_prefix("    ").and_then(|rest| rest.split_once(": "));
        names.extend(function.into_iter().chain(row).map(|(name, _)| name));
    }
    names
});

#[test]
fn pure_crates_use_no_clock_entropy_thread_or_file() {
    for (path, text) in sources() {
        let pure = [
            "api",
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
fn sources_have_no_todo_markers() {
    for (path, text) in sources() {
        for word in UNFINISHED {
            assert!(!text.contains(word), "{} contains {word}", path.display());
        }
    }
}

#[test]
fn every_crate_has_the_standard_module_docs() {
    for (path, text) in sources() {
        if !path.ends_with("src/lib.rs") {
            continue;
        }
        for heading in ["# Purpose", "# Modules", "# Invariants", "# Must not depend on"] {
            // Crates for applications keep these notes out of their documentation.
            let has_heading = ["//!", "//"].iter().any(|comment| text.contains(&format!("{comment} {heading}")));
            assert!(has_heading, "{} lacks {heading}", path.display());
        }
    }
}

/// Asserts that every test named in the last column of a page's tables exists, and returns their number.
fn named_tests(page: &str) -> usize {
    let page = std::fs::read_to_string(root().join(page)).expect("the page is there");
    let mut named = 0;
    for row in page.lines().filter(|line| line.starts_with("| ")) {
        let proof = row.trim_end_matches(['|', ' ']).rsplit('|').next().unwrap_or_default();
        let tests = proof.split('`').skip(1).step_by(2).filter(|name| name.len() > 20 && !name.contains([' ', '(']));
        for test in tests {
            assert!(TEST_NAMES.contains(test), "no test is named {test}");
            named += 1;
        }
    }
    named
}

#[test]
fn documented_guarantees_name_existing_tests() {
    let named = named_tests("docs/internals/durability-tests.md");
    assert!(named > 30, "only {named} promises name a test");
}

#[test]
fn documented_regressions_name_existing_tests() {
    let named = named_tests("docs/internals/regressions.md");
    assert!(named > 12, "only {named} reports name a test");
}

/// The cells of the table under a heading, without its header row.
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

/// Every access rule on the security page needs a test.
#[test]
fn security_rules_name_existing_tests() {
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

/// A feature that opened connections of its own would reach production's services from a rehearsal.
#[test]
fn the_server_checks_for_a_rehearsal_wherever_it_connects() {
    let connects = [
        "TcpStream::connect",
        "UdpSocket::bind",
        "SmtpClientBuilder::",
        " Client::new(",
        "Client::builder(",
        "process::Command",
    ];
    // The first has its guard in a neighboring file. A rehearsal is never a member, and so has no peers.
    let exempt = ["http/src/core/outbound.rs", "node/src/handle/cluster"];
    for (path, text) in sources() {
        let is_in = |folder: &&str| path.starts_with(root().join("crates").join(folder));
        let is_server =
            ["server/src", "http/src", "node/src", "atproto/xrpc/src", "atproto/host/src"].iter().any(is_in);
        let production = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        if is_server && !exempt.iter().any(is_in) && connects.iter().any(|call| production.contains(call)) {
            assert!(
                production.contains("rehearsal::check()"),
                "{} connects without rehearsal::check()",
                path.display()
            );
        }
    }
}
