//! The status page of a database, with the version of the SQLite library that requested it.

use crate::local::engine::Engine;
use crate::sys::ffi::Api;
use std::ffi::c_int;

/// The status page, as JSON text.
#[must_use]
pub fn status(api: Api, engine: &Engine) -> String {
    let mut status = engine.status();
    if let Some(status) = status.as_object_mut() {
        let version = api.version();
        let sqlite = serde_json::json!({
            "version": crate::sys::ffi::api::version_text(version),
            "wal_reset_bug": has_wal_reset_bug(version),
        });
        status.insert("sqlite".to_owned(), sqlite);
    }
    status.to_string()
}

/// Whether this SQLite version can lose pages when a checkpoint races with a restart of the `-wal`: 3.7.0 to 3.51.2,
/// except for the fixes in 3.50.7 and 3.44.6. Our lock table serializes the two, so bound databases are not affected.
fn has_wal_reset_bug(version: c_int) -> bool {
    let fixed = [3_044_006..3_045_000, 3_050_007..3_051_000, 3_051_003..c_int::MAX];
    !fixed.iter().any(|versions| versions.contains(&version))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_versions_with_the_wal_reset_bug_are_known() {
        for affected in [3_040_001, 3_044_005, 3_045_003, 3_050_006, 3_051_002] {
            assert!(has_wal_reset_bug(affected), "{affected}");
        }
        for fixed in [3_044_006, 3_050_007, 3_051_003, 3_054_001] {
            assert!(!has_wal_reset_bug(fixed), "{fixed}");
        }
    }
}
