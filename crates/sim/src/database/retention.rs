//! A simulator check that an application with a wrong clock never expires a SQLite database's history while it is still
//! inside the point-in-time restore window.

use crate::invariants::{Checked, Invariant, hold};
use highwater_base::Millis;
use highwater_sqlite::batch::{Sink, StreamReader};
use highwater_sqlite::snapshot::PolicyInput;
use std::io;

/// The point-in-time window. It is longer than any run.
pub const WINDOW_MS: u64 = 86_400_000;
/// By how much an application's clock can be wrong.
pub const CLOCK_ERRORS_MS: [i64; 3] = [0, 5 * WINDOW_MS as i64, -5 * WINDOW_MS as i64];

struct Discard;

impl Sink for Discard {
    fn record_bytes(&mut self, _bytes: &[u8]) -> io::Result<()> {
        Ok(())
    }

    fn void(&mut self) {}

    fn committed(&mut self, _lsn: u64) -> io::Result<()> {
        Ok(())
    }
}

/// Checks that no application would delete any of the stream while the server's clock is right.
/// # Errors
/// `NoEarlyHistoryExpiry`.
pub fn check_nothing_expires(stream: &[u8], server_time: Millis) -> Checked {
    let mut reader = StreamReader::new();
    for chunk in stream.chunks(5_000) {
        // A restore of the same bytes reports a malformed stream.
        if reader.push(chunk, &mut Discard).is_err() {
            break;
        }
        for error_ms in CLOCK_ERRORS_MS {
            let now_ms = server_time.0.saturating_add_signed(error_ms);
            let input = PolicyInput {
                now_ms,
                retention_ms: Some(WINDOW_MS),
                stream_end: u64::MAX,
                commit: 0,
                database_bytes: 0,
            };
            let expired = input.agreed_with(Some(server_time)).has_expired(reader.boundary());
            hold(Invariant::NoEarlyHistoryExpiry, !expired, || {
                format!("{:?} expires at {server_time:?} for a clock that is off by {error_ms} ms", reader.boundary())
            })?;
        }
    }
    Ok(())
}
