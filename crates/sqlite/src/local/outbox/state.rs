//! The file in which a database's processes share the outbox relay's state, and the status that is derived from it.
//!
//! It is a cache, overwritten in place and never synced. Without it, the rows still in the table are sent again.

use super::machine::{Backlog, Machine};
use highwater_disk::{Disk, OpenMode};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::io;
use std::path::Path;

const VERSION: u32 = 1;

/// Enough for tens of thousands of queues.
const FILE_BYTES_MAX: u64 = 32 << 20;

/// Reads of a file that a writer may be overwriting.
const READ_ATTEMPTS: usize = 3;

#[derive(Serialize, Deserialize)]
struct Saved<'a> {
    version: u32,
    /// The database's lineage. Another database at the same path may use another server.
    source: Cow<'a, str>,
    machine: Cow<'a, Machine>,
}

/// One line: a CRC-32 in hexadecimal, a space, and JSON.
#[must_use]
pub fn encode(source: &str, machine: &Machine) -> Vec<u8> {
    let saved = Saved { version: VERSION, source: Cow::Borrowed(source), machine: Cow::Borrowed(machine) };
    let text = serde_json::to_string(&saved).expect("its maps have string keys");
    format!("{:08x} {text}\n", crc32fast::hash(text.as_bytes())).into_bytes()
}

/// Reads the first line, since the end of a longer state may follow it. `None` if it is torn or another database's.
#[must_use]
pub fn decode(source: &str, bytes: &[u8]) -> Option<Machine> {
    let line = bytes.split(|byte| *byte == b'\n').next()?;
    let (checksum, text) = str::from_utf8(line).ok()?.split_once(' ')?;
    if u32::from_str_radix(checksum, 16).ok()? != crc32fast::hash(text.as_bytes()) {
        return None;
    }
    let saved: Saved<'_> = serde_json::from_str(text).ok()?;
    (saved.version == VERSION && saved.source == source).then(|| saved.machine.into_owned())
}

pub(crate) fn write(disk: &dyn Disk, path: &Path, source: &str, machine: &Machine) -> io::Result<()> {
    disk.open(path, OpenMode::Create)?.write_at(&encode(source, machine), 0)
}

pub(crate) fn read(disk: &dyn Disk, path: &Path, source: &str) -> Option<Machine> {
    let file = disk.open(path, OpenMode::Read).ok()?;
    (0..READ_ATTEMPTS).find_map(|_| {
        let mut bytes = vec![0; file.length().ok()?.min(FILE_BYTES_MAX) as usize];
        file.read_exact_at(&mut bytes, 0).ok()?;
        decode(source, &bytes)
    })
}

/// The `outbox` field of the status.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct OutboxStatus {
    /// Whether rows are sent. A branch begins with its outbox off.
    pub enabled: bool,
    /// The unsent rows of all queues.
    pub pending: u64,
    /// The age of the oldest unsent row.
    pub oldest_age_ms: Option<u64>,
    /// Why the table cannot be used.
    pub last_error: Option<String>,
    /// The queues that have unsent rows.
    pub queues: Vec<QueueStatus>,
}

/// The unsent rows of one queue.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct QueueStatus {
    /// The queue's name.
    pub queue: String,
    /// The number of rows.
    pub pending: u64,
    /// The ID of the oldest row.
    pub oldest_id: i64,
    /// The age of the oldest row.
    pub oldest_age_ms: u64,
    /// The code of the last failure, which may be any code of the queue API.
    pub condition: Option<String>,
    /// The message of the last failure.
    pub last_error: Option<String>,
}

pub(crate) fn status(machine: &Machine, now_ms: u64) -> OutboxStatus {
    let queue = |(name, backlog): (&String, &Backlog)| {
        let cause = backlog.failure.as_ref().map(|failure| &failure.cause);
        QueueStatus {
            queue: name.clone(),
            pending: backlog.rows,
            oldest_id: backlog.first.id,
            oldest_age_ms: now_ms.saturating_sub(backlog.first.created_at.saturating_mul(1_000)),
            condition: cause.map(|cause| cause.code.clone()),
            last_error: cause.map(|cause| cause.text.clone()),
        }
    };
    let queues = Vec::from_iter(machine.backlogs().iter().map(queue));
    OutboxStatus {
        enabled: machine.is_enabled(),
        pending: queues.iter().map(|queue| queue.pending).sum(),
        oldest_age_ms: queues.iter().map(|queue| queue.oldest_age_ms).max(),
        last_error: machine.failure().map(|failure| failure.cause.text.clone()),
        queues,
    }
}
