//! The fuzzing entry point for request parsers.

use crate::firehose::Incoming;
use crate::query::Query;
use crate::repo;
use crate::scope::Permission;

/// Feeds `data` to the request parser selected by its first byte.
///
/// # Panics
/// If a parser is inconsistent: an accepted input does not round-trip, or the result depends on how the input is split.
pub fn fuzz_request(data: &[u8]) -> bool {
    let Some((kind, data)) = data.split_first() else { return false };
    match kind % 3 {
        0 => std::str::from_utf8(data).is_ok_and(|text| {
            let is_literal = !text.contains(['$', '\\']);
            assert!(crate::takeover::parse_env(text).values().all(|value| !is_literal || text.contains(value)));
            Permission::parse(text).is_some() | Query::parse(Some(text)).is_ok()
        }),
        1 => {
            let repaired = crate::request::surrogates::repair(data);
            assert!(
                repaired.is_none() || serde_json::from_slice::<serde_json::Value>(data).is_err(),
                "valid JSON needs no repair"
            );
            repo::fuzz_write(repaired.as_deref().unwrap_or(data))
        }
        _ => {
            let read = |chunk: usize| {
                let (mut incoming, mut controls) = (Incoming::default(), Vec::new());
                let is_valid = data.chunks(chunk).try_for_each(|chunk| incoming.take(chunk, &mut controls)).is_ok();
                (is_valid, controls)
            };
            let unsplit = read(data.len().max(1));
            assert_eq!(unsplit, read(1), "the result must not depend on chunking");
            unsplit.0
        }
    }
}

// Hidden aliases keep released names working.
#[doc(hidden)]
pub use self::fuzz_request as request_anything;
