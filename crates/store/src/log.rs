//! The store's interface to the WAL: reading a frame's payload.

use bytes::Bytes;
use highwater_wal::{Location, LogReader, ReadError};
use std::ops::Range;
use std::sync::Arc;
use thiserror::Error;

/// Why a frame could not be read.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum LogError {
    /// The segment was reclaimed, so its data is now in data files.
    #[error("the WAL segment was already reclaimed")]
    Reclaimed,
    /// The WAL's error.
    #[error("cannot read the WAL: {0}")]
    Failed(String),
}

/// A log whose frames can be read by location. Reads verify the frame's checksums.
pub trait LogSource: Send + Sync {
    /// Reads a frame's whole payload.
    /// # Errors
    /// [`LogError`].
    fn read(&self, location: Location) -> Result<Bytes, LogError>;

    /// Appends a frame's whole payload to `out`. `scratch` is a reusable buffer.
    /// # Errors
    /// [`LogError`]; `out` is then unchanged.
    fn read_into(&self, location: Location, out: &mut Vec<u8>, _scratch: &mut Vec<u8>) -> Result<(), LogError> {
        out.extend_from_slice(&self.read(location)?);
        Ok(())
    }

    /// Reads a part of a frame's payload without verifying it, if this log can.
    fn read_unverified(&self, _location: Location, _within: Range<u32>) -> Option<Vec<u8>> {
        None
    }
}

impl<T: LogSource + ?Sized> LogSource for Arc<T> {
    fn read(&self, location: Location) -> Result<Bytes, LogError> {
        (**self).read(location)
    }

    fn read_into(&self, location: Location, out: &mut Vec<u8>, scratch: &mut Vec<u8>) -> Result<(), LogError> {
        (**self).read_into(location, out, scratch)
    }

    fn read_unverified(&self, location: Location, within: Range<u32>) -> Option<Vec<u8>> {
        (**self).read_unverified(location, within)
    }
}

impl LogSource for LogReader {
    fn read(&self, location: Location) -> Result<Bytes, LogError> {
        LogReader::read(self, location).map_err(LogError::from)
    }

    fn read_into(&self, location: Location, out: &mut Vec<u8>, scratch: &mut Vec<u8>) -> Result<(), LogError> {
        LogReader::read_into(self, location, out, scratch).map_err(LogError::from)
    }

    fn read_unverified(&self, location: Location, within: Range<u32>) -> Option<Vec<u8>> {
        LogReader::read_unverified(self, location, within)
    }
}

impl From<ReadError> for LogError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Reclaimed(_) => Self::Reclaimed,
            other => Self::Failed(other.to_string()),
        }
    }
}
