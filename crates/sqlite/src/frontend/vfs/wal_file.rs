//! Implements SQLite's file methods for one connection's `-wal` of a replicated database.
//!
//! The file is scratch space in the database's folder and is never synced. The commit log provides durability.

use crate::frontend::vfs::database::Database;
use crate::frontend::vfs::failure::Failure;
use crate::frontend::vfs::file::VfsFile;
use crate::frontend::vfs::locks::ConnectionId;
use crate::frontend::vfs::main_file::read_zero_filled;
use crate::sys::ffi::{Api, code};
use highwater_disk::File;
use std::ffi::{c_int, c_void};
use std::sync::Arc;

/// The `-wal` in one connection.
pub struct WalFile {
    api: Api,
    database: Arc<Database>,
    /// The connection whose database file it belongs to.
    connection: ConnectionId,
    file: Arc<dyn File>,
}

impl WalFile {
    /// Opens the `-wal` for a connection.
    /// # Errors
    /// Any I/O error.
    pub fn open(api: Api, database: Arc<Database>, connection: ConnectionId) -> Result<Self, Failure> {
        let file = database.open_wal()?;
        Ok(Self { api, database, connection, file })
    }
}

impl VfsFile for WalFile {
    fn read(&self, buffer: &mut [u8], offset: u64) -> Result<(), Failure> {
        self.database.usable()?;
        self.database.flush_wal(&*self.file, self.connection)?;
        read_zero_filled(&*self.file, buffer, offset)
    }

    fn write(&self, bytes: &[u8], offset: u64) -> Result<(), Failure> {
        self.database.set_sqlite_version(self.api.version());
        self.database.write_wal(&self.file, self.connection, bytes, offset)
    }

    fn truncate(&self, length: u64) -> Result<(), Failure> {
        self.database.usable()?;
        self.database.flush_wal(&*self.file, self.connection)?;
        self.database.truncate_wal(&self.file, length)
    }

    fn sync(&self) -> Result<(), Failure> {
        self.database.sync_wal(self.connection)
    }

    fn size(&self) -> Result<u64, Failure> {
        self.database.usable()?;
        self.database.flush_wal(&*self.file, self.connection)?;
        self.file
            .length()
            .map_err(|error| Failure::io(code::IOERR_FSTAT, "cannot get the size of the -wal file", &error))
    }

    unsafe fn control(&self, operation: c_int, _argument: *mut c_void) -> Result<(), Failure> {
        match operation {
            code::FCNTL_SIZE_HINT => Ok(()),
            _ => Err(Failure::code(code::NOTFOUND)),
        }
    }

    fn report(&self, failure: &Failure) {
        self.database.failed(failure);
        self.api.log(failure.code, &format!("highwater: {}: {}", self.database.path().display(), failure.text));
    }

    fn panicked(&self) {
        self.database.stop("the extension panicked; see the process's standard error");
    }
}
