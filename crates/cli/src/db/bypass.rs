//! Warns while the command of `db exec` writes its database without the extension.

use super::local::disk;
use highwater_sqlite::engine::{Layout, has_foreign_write};
use std::path::Path;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant, SystemTime};

const POLL: Duration = Duration::from_secs(1);
/// The warning repeats while the writes go on, because a log's first lines are easily missed.
const REPEAT: Duration = Duration::from_secs(60);

/// Watches `file` while `run` runs.
pub(super) fn watch<T>(file: &Path, run: impl FnOnce() -> T) -> T {
    let layout = Layout::of(file);
    let (running, ended) = channel::<()>();
    let mut checked = stamps(&layout);
    let watch = move || {
        let mut next_check = Instant::now();
        while ended.recv_timeout(POLL) == Err(RecvTimeoutError::Timeout) {
            // The check can read the whole database, so it runs only after a change.
            let current = stamps(&layout);
            if current == checked || Instant::now() < next_check {
                continue;
            }
            let Ok(is_foreign) = has_foreign_write(&*disk(), file) else { continue };
            checked = current;
            if is_foreign {
                warn(file);
                next_check = Instant::now() + REPEAT;
            }
        }
    };
    std::thread::scope(|scope| {
        if let Err(error) = std::thread::Builder::new().spawn_scoped(scope, watch) {
            eprintln!("highwater: warning: writes without the extension are reported only at the end: {error}");
        }
        let result = run();
        drop(running);
        result
    })
}

/// The size and modification time of each file that stock SQLite commits to.
fn stamps(layout: &Layout) -> [Option<(u64, SystemTime)>; 2] {
    [&layout.database, &layout.sidecar("-wal")].map(|path| {
        let metadata = path.metadata().ok()?;
        Some((metadata.len(), metadata.modified().ok()?))
    })
}

fn warn(file: &Path) {
    let name = file.display();
    eprintln!(
        "highwater: foreign_write: {name} is being written without the extension, and these commits are not replicated. \
         Stop the command, run `highwater db adopt {name}` to keep them, and add --capture to `db exec`"
    );
}
