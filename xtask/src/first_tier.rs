//! Chooses the tests that `cargo xtask test` runs without `--all`. The second tier runs whatever is not chosen here.

use anyhow::{Result, ensure};

/// The unit tests: those in the source of each library and executable.
pub const UNIT_TESTS: [&str; 3] = ["--lib", "--bin=highwater", "--bin=xtask"];

/// The process tests, and the programs that hold the tests of the state machines and of the WAL.
pub const TEST_PROGRAMS: [&str; 7] =
    ["--test=e2e", "--test=consensus", "--test=control", "--test=log", "--test=pds", "--test=repo", "--test=stream"];

/// The full names of the chosen process tests.
pub fn process_tests() -> Vec<&'static str> {
    let lines = include_str!("../first-tier.txt").lines().map(str::trim);
    lines.filter(|line| !line.is_empty() && !line.starts_with('#')).collect()
}

/// The arguments with which a harness runs exactly these tests.
pub fn only<'a>(tests: &[&'a str]) -> Vec<&'a str> {
    [&["--exact"], tests].concat()
}

/// The arguments with which a harness runs all other tests.
pub fn except<'a>(tests: &[&'a str]) -> Vec<&'a str> {
    let skipped = tests.iter().flat_map(|test| ["--skip", test]);
    std::iter::once("--exact").chain(skipped).collect()
}

/// Compares names with the output of a harness's `--list`, because the harness ignores a name that matches nothing.
pub fn ensure_listed(tests: &[&str], listing: &str) -> Result<()> {
    let listed = Vec::from_iter(listing.lines().filter_map(|line| line.strip_suffix(": test")));
    let unknown = Vec::from_iter(tests.iter().filter(|test| !listed.contains(test)));
    ensure!(unknown.is_empty(), "xtask/first-tier.txt names tests that do not exist: {unknown:?}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::checked;
    use std::process::Command;

    const TEST: &str = "first_tier::tests::name_must_match_a_whole_test";

    fn listing(filters: &[&str]) -> String {
        let harness = std::env::current_exe().expect("this harness");
        checked(Command::new(harness).args(["--list", "--format=terse"]).args(filters)).expect("a list")
    }

    #[test]
    fn name_must_match_a_whole_test() {
        assert!(ensure_listed(&[TEST], &listing(&[])).is_ok());
        assert!(ensure_listed(&[TEST, "first_tier::tests"], &listing(&[])).is_err());
    }

    #[test]
    fn each_test_is_in_exactly_one_tier() {
        let chosen = [TEST, "first_tier::tests"];
        assert_eq!(listing(&only(&chosen)).trim(), format!("{TEST}: test"));
        let second = listing(&except(&chosen));
        assert!(!second.contains(TEST));
        assert_eq!(second.lines().count() + 1, listing(&[]).lines().count());
    }
}
