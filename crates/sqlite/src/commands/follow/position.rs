//! Which commit a replica holds (`replica.json`), so that a restart need not download the database again.

use crate::formats::batch::Boundary;
use crate::formats::record::encode_image;
use crate::local::bind::{BindError, Restoring};
use crate::local::engine::Layout;
use crate::local::settings::replace;
use crate::sys::json_file::read_json;
use highwater_client::Head;
use highwater_disk::{Disk, File};
use serde::{Deserialize, Serialize};
use std::io;
use std::sync::Arc;

/// Bytes of SQLite's database header.
pub(super) const HEADER_BYTES: usize = 100;

/// A commit of the stream, with what is needed to recognize it in the replica's file.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Position {
    pub incarnation: u64,
    pub boundary: Boundary,
    pub page_size: u32,
    pub pages: u32,
    pub checksum: u64,
    /// The database header as the stream has it. The replica's own differs.
    pub header: Vec<u8>,
}

impl Position {
    /// Whether the stream has this commit. After a server restore it has only those that the backup held.
    pub fn is_in(&self, head: &Head) -> bool {
        // A stream ends between batches, so one byte of the batch is enough.
        let needed = self.boundary.offset.0 + u64::from(self.boundary.skip > 0);
        self.incarnation == head.incarnation.get()
            || head.previous.is_some_and(|(previous, end)| previous.get() == self.incarnation && needed <= end.0)
    }

    /// Builds the working copy from the replica's file. `None` if that file is not at this position.
    pub fn load(&self, disk: &Arc<dyn Disk>, layout: &Layout, file: &dyn File) -> Result<Option<Restoring>, BindError> {
        let page_bytes = u64::from(self.page_size);
        let plausible = crate::formats::record::is_page_size(self.page_size) && self.header.len() == HEADER_BYTES;
        if !plausible || self.pages == 0 || file.length()? != u64::from(self.pages) * page_bytes {
            return Ok(None);
        }
        let mut copy = Restoring::begin(disk, &layout.snapshot_copy())?;
        copy.start_at(self.boundary.lsn);
        let mut read = |number: u32, page: &mut [u8]| {
            file.read_exact_at(page, u64::from(number - 1) * page_bytes)?;
            if number == 1 {
                page[..HEADER_BYTES].copy_from_slice(&self.header);
            }
            Ok(())
        };
        let shape = (self.page_size, self.pages);
        let checksum = encode_image(self.boundary.lsn, None, shape, &mut read, &mut |bytes| copy.push(bytes))?;
        // The replica already has these pages.
        copy.take_changed();
        Ok((checksum == self.checksum).then_some(copy))
    }
}

/// Saved before each update, so it names the position after that update and then the one before it.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Saved {
    pub url: String,
    pub positions: Vec<Position>,
}

impl Saved {
    /// Empty if the file is missing or unreadable, which only costs a download.
    pub fn read(disk: &dyn Disk, layout: &Layout) -> Self {
        let json = read_json(disk, &layout.folder.join("replica.json")).unwrap_or_default();
        serde_json::from_value(json).unwrap_or_default()
    }

    pub fn write(&self, disk: &dyn Disk, layout: &Layout) -> io::Result<()> {
        replace(disk, &layout.folder.join("replica.json"), &serde_json::json!(self).to_string())
    }
}
