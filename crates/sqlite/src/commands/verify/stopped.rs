//! Verifies a *stopped* database, one that an error has halted, against the current contents of its stream.
//!
//! The stream may have been rolled back or replaced, so it is unknown which commits it has. All of it is replayed and
//! compared with the file, which contains every local commit.

use super::{Stopped, Verified, VerifyError, clear, differences, fill};
use crate::formats::batch::Until;
use crate::local::engine::file_locks::lock_process;
use crate::local::engine::{Layout, StopReason};
use crate::remote::replicator::StreamError;
use crate::remote::replicator::connect::RemoteStream;
use crate::remote::replicator::nodes::ConnectOptions;
use crate::remote::restore::RestoreProgress;
use crate::remote::restore::source::{Rebuilt, Source};
use highwater_disk::{Disk, OpenMode};
use std::io;
use std::path::Path;
use std::sync::Arc;

/// Position of the page size in a database's header.
const PAGE_SIZE_AT: usize = 16;

/// Compares the file of a database that stopped for `reason` with its stream, to the stream's end.
pub(super) fn verify(
    disk: &Arc<dyn Disk>,
    path: &Path,
    reason: StopReason,
    url: &str,
    client: ConnectOptions,
    progress: &mut dyn FnMut(RestoreProgress),
) -> Result<Verified, VerifyError> {
    let layout = Layout::of(path);
    let _owned = lock_process(&**disk, &layout)?;
    let scratch_path = layout.folder.join("verify.db");
    let result = compare(disk, &layout, &scratch_path, url, client, progress);
    clear(disk.as_ref(), &scratch_path)?;
    let (lsn, (pages, different, different_pages)) = result?;
    let stopped = Some(Stopped { reason });
    Ok(Verified { acknowledged_lsn: lsn, lsn, pages, different, different_pages, stopped })
}

type Comparison = (u64, (u64, u64, Vec<u32>));

fn compare(
    disk: &Arc<dyn Disk>,
    layout: &Layout,
    scratch_path: &Path,
    url: &str,
    client: ConnectOptions,
    progress: &mut dyn FnMut(RestoreProgress),
) -> Result<Comparison, VerifyError> {
    clear(disk.as_ref(), scratch_path)?;
    let remote = RemoteStream::new(url, client)?;
    let Rebuilt { restoring, reader } = Source::open(&remote)?.rebuild(disk, scratch_path, Until::END, progress)?;
    if reader.lsn() == 0 {
        return Err(StreamError::Empty { url: url.to_owned() }.into());
    }
    restoring.finish_detached()?;
    let local_file = disk.open(&layout.database, OpenMode::Read)?;
    let restored_file = disk.open(scratch_path, OpenMode::Read)?;
    let mut header = [0; 100];
    fill(&*restored_file, &mut header, 0)?;
    Ok((reader.lsn(), differences(&*local_file, &*restored_file, page_bytes(&header)?)?))
}

/// The header stores a page size of 65,536 as 1.
fn page_bytes(header: &[u8; 100]) -> io::Result<u64> {
    match u16::from_be_bytes([header[PAGE_SIZE_AT], header[PAGE_SIZE_AT + 1]]) {
        1 => Ok(65_536),
        size if size >= 512 => Ok(u64::from(size)),
        _ => Err(io::Error::new(io::ErrorKind::InvalidData, "cannot determine the page size from the stream")),
    }
}
