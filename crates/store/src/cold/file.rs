//! Reads a data file that was offloaded to the object store, through the `File` trait.

use super::{ColdError, ColdTier};
use highwater_disk::File;
use std::io;
use std::sync::Arc;

/// A read-only data file in an object store.
pub(crate) struct ColdFile {
    pub tier: Arc<dyn ColdTier>,
    pub name: String,
    pub bytes: u64,
}

/// The object store error inside `error`, if any.
pub(crate) fn cause(error: &io::Error) -> Option<&ColdError> {
    error.get_ref()?.downcast_ref()
}

impl File for ColdFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let read = self.tier.read(&self.name, offset, buffer.len() as u64);
        let bytes = read.map_err(io::Error::other)?;
        // A response longer than the requested range cannot be that range.
        let fits = buffer.get_mut(..bytes.len());
        fits.ok_or_else(|| {
            io::Error::other(ColdError::Unreachable("the object store returned more bytes than requested".to_owned()))
        })?
        .copy_from_slice(&bytes);
        Ok(bytes.len())
    }

    fn write_at(&self, _bytes: &[u8], _offset: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn sync_data(&self) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn sync_all(&self) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn set_length(&self, _length: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn length(&self) -> io::Result<u64> {
        Ok(self.bytes)
    }

    fn reserve(&self, _offset: u64, _length: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn try_lock(&self) -> io::Result<bool> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
