//! The released commits, whose programs and data must keep working.

/// Oldest first.
const COMMITS: &[&str] = &["dafe6c1", "fb1ec17", "a137dc4", "4284357", "052121f", "39007af", "36f2354"];

/// The baseline of `cargo xtask semver` and `cargo xtask upgrade`.
pub const LATEST: &str = COMMITS[COMMITS.len() - 1];

#[cfg(test)]
mod tests {
    #[test]
    fn every_release_has_an_upgrade_fixture() {
        for commit in super::COMMITS {
            let fixture = crate::process::root().join(format!("crates/cli/tests/fixtures/{commit}.tar.gz"));
            assert!(fixture.is_file(), "create {} with write.sh", fixture.display());
        }
    }
}
