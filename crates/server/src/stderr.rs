//! Writes log lines and progress to standard error. A line that cannot be written is dropped and counted, because a
//! full or hung log disk must not stop the work that the line describes.

use highwater_http::count_dropped_log_line;
use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Sender, SyncSender};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Lines that the server keeps while its log is stalled.
const QUEUED_LINES_MAX: usize = 4_096;

/// How long the server waits for a line to be written. It normally does, so that a crash loses no line.
const WRITE_TIMEOUT: Duration = Duration::from_millis(100);

static BACKGROUND: OnceLock<BackgroundWriter> = OnceLock::new();

/// Writes a line, with its line feed.
pub fn write_line(line: &[u8]) {
    match BACKGROUND.get() {
        Some(writer) => writer.write(line),
        None => write_or_count(&mut io::stderr(), line),
    }
}

/// From now on, a standard error that blocks delays this process only briefly.
pub fn stop_blocking() -> io::Result<()> {
    let writer = BackgroundWriter::start(io::stderr())?;
    BACKGROUND.get_or_init(|| writer);
    Ok(())
}

/// The destination of the server's log, which passes one line to each call.
pub struct Log;

impl Write for Log {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        write_line(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn write_or_count(out: &mut impl Write, line: &[u8]) {
    if out.write_all(line).is_err() {
        count_dropped_log_line();
    }
}

struct Line {
    bytes: Vec<u8>,
    /// Dropped once the line is written.
    _written: Sender<()>,
}

struct BackgroundWriter {
    lines: SyncSender<Line>,
    /// A line has timed out, and the writer has not caught up since. Callers do not wait meanwhile.
    is_stalled: Arc<AtomicBool>,
}

impl BackgroundWriter {
    fn start(mut out: impl Write + Send + 'static) -> io::Result<Self> {
        let (lines, queued) = mpsc::sync_channel::<Line>(QUEUED_LINES_MAX);
        let writer = Self { lines, is_stalled: Arc::default() };
        let is_stalled = Arc::clone(&writer.is_stalled);
        std::thread::Builder::new().name("highwater-log".to_owned()).spawn(move || {
            while let Ok(first) = queued.recv() {
                for line in std::iter::once(first).chain(queued.try_iter()) {
                    write_or_count(&mut out, &line.bytes);
                }
                is_stalled.store(false, Ordering::Relaxed);
            }
        })?;
        Ok(writer)
    }

    fn write(&self, bytes: &[u8]) {
        let (written, wait) = mpsc::channel();
        if self.lines.try_send(Line { bytes: bytes.to_vec(), _written: written }).is_err() {
            return count_dropped_log_line();
        }
        if !self.is_stalled.load(Ordering::Relaxed)
            && wait.recv_timeout(WRITE_TIMEOUT) == Err(mpsc::RecvTimeoutError::Timeout)
        {
            self.is_stalled.store(true, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{BufRead as _, BufReader};

    #[test]
    fn blocked_output_drops_the_newest_lines_and_blocks_no_caller() {
        let (reader, pipe) = io::pipe().unwrap();
        let writer = BackgroundWriter::start(pipe).unwrap();
        let count = 2 * QUEUED_LINES_MAX;
        for number in 0..count {
            writer.write(format!("{number:1000}\n").as_bytes());
        }
        drop(writer);
        let lines = BufReader::new(reader).lines();
        let numbers = Vec::from_iter(lines.map(|line| line.unwrap().trim().parse::<usize>().unwrap()));
        assert!((QUEUED_LINES_MAX..count).contains(&numbers.len()) && numbers.is_sorted() && numbers[0] == 0);
    }
}
