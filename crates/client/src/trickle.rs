//! Ends a response that never falls silent and never finishes. A proxy can keep one open with a space now and then.

use std::io::{self, ErrorKind, Read};
use std::time::{Duration, Instant};

/// Fewer bytes are no progress.
const PROGRESS_BYTES: usize = 256;

/// Reads a whole body, unless it makes no progress for `timeout`.
pub(crate) fn read_body(body: impl Read, timeout: Duration) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    Watched { body, timeout, progressed_at: Instant::now(), bytes: 0 }.read_to_end(&mut bytes)?;
    Ok(bytes)
}

struct Watched<R> {
    body: R,
    timeout: Duration,
    progressed_at: Instant,
    /// Received since then.
    bytes: usize,
}

impl<R: Read> Read for Watched<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let was_overdue = self.progressed_at.elapsed() >= self.timeout;
        let count = self.body.read(buffer)?;
        self.bytes += count;
        // A full buffer says that the reader is the slower side.
        if self.bytes >= PROGRESS_BYTES || count == buffer.len() {
            (self.bytes, self.progressed_at) = (0, Instant::now());
        } else if was_overdue && count > 0 {
            let text = format!("the response brought only {} bytes in {} s", self.bytes, self.timeout.as_secs());
            return Err(io::Error::new(ErrorKind::TimedOut, text));
        }
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_pieces_fail_only_after_the_timeout() {
        let read = |timeout| read_body(b"a".chain(&b"b"[..]), timeout).map_err(|error| error.kind());
        assert_eq!(read(Duration::MAX), Ok(b"ab".to_vec()));
        assert_eq!(read(Duration::ZERO), Err(ErrorKind::TimedOut));
    }
}
