//! Reads SQLite files without changing them or their directory.
//!
//! The system's library is loaded on demand, because the program must start where there is none.

use anyhow::{Context as _, Result, bail, ensure};
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::ptr::{null, null_mut};
use std::sync::LazyLock;
use tempfile::TempDir;

const LIBRARY: &CStr = if cfg!(target_os = "macos") { c"libsqlite3.dylib" } else { c"libsqlite3.so.0" };
const OPEN_READ_WRITE_URI: c_int = 0x42;
const ROW: c_int = 100;
const DONE: c_int = 101;
const NULL: c_int = 5;

type Pointer = *mut c_void;

struct Api {
    open: unsafe extern "C" fn(*const c_char, *mut Pointer, c_int, *const c_char) -> c_int,
    close: unsafe extern "C" fn(Pointer) -> c_int,
    message: unsafe extern "C" fn(Pointer) -> *const c_char,
    prepare: unsafe extern "C" fn(Pointer, *const c_char, c_int, *mut Pointer, *mut *const c_char) -> c_int,
    step: unsafe extern "C" fn(Pointer) -> c_int,
    finalize: unsafe extern "C" fn(Pointer) -> c_int,
    column_type: unsafe extern "C" fn(Pointer, c_int) -> c_int,
    column_blob: unsafe extern "C" fn(Pointer, c_int) -> *const u8,
    column_bytes: unsafe extern "C" fn(Pointer, c_int) -> c_int,
}

/// # Safety
/// `F` must be the type of a pointer to the named function.
unsafe fn symbol<F>(library: Pointer, name: &CStr) -> Option<F> {
    // SAFETY: the library stays loaded, and the caller vouches for the type.
    unsafe {
        let address = libc::dlsym(library, name.as_ptr());
        (!address.is_null()).then(|| std::mem::transmute_copy(&address))
    }
}

static API: LazyLock<Option<Api>> = LazyLock::new(|| {
    // SAFETY: the fields have the signatures of `sqlite3.h`.
    unsafe {
        let library = libc::dlopen(LIBRARY.as_ptr(), libc::RTLD_NOW);
        if library.is_null() {
            return None;
        }
        Some(Api {
            open: symbol(library, c"sqlite3_open_v2")?,
            close: symbol(library, c"sqlite3_close")?,
            message: symbol(library, c"sqlite3_errmsg")?,
            prepare: symbol(library, c"sqlite3_prepare_v2")?,
            step: symbol(library, c"sqlite3_step")?,
            finalize: symbol(library, c"sqlite3_finalize")?,
            column_type: symbol(library, c"sqlite3_column_type")?,
            column_blob: symbol(library, c"sqlite3_column_blob")?,
            column_bytes: symbol(library, c"sqlite3_column_bytes")?,
        })
    }
});

pub(super) fn wal_path(database: &Path) -> PathBuf {
    let mut path = database.as_os_str().to_owned();
    path.push("-wal");
    path.into()
}

/// Whether another process has the database open. In WAL mode, each connection holds a lock on the file.
pub(super) fn is_in_use(database: &Path) -> Result<bool> {
    let file = std::fs::File::open(database).with_context(|| format!("cannot open {}", database.display()))?;
    // SAFETY: all zeros is a valid `flock`, which covers the whole file.
    let mut lock: libc::flock = unsafe { std::mem::zeroed() };
    lock.l_type = libc::F_WRLCK as _;
    // SAFETY: the descriptor is open, and `F_GETLK` only fills in `lock`.
    let result = unsafe { libc::fcntl(file.as_raw_fd(), libc::F_GETLK, &raw mut lock) };
    Ok(result == 0 && i64::from(lock.l_type) != i64::from(libc::F_UNLCK))
}

pub(super) struct Database {
    api: &'static Api,
    connection: Pointer,
    path: PathBuf,
    _copy: Option<TempDir>,
}

impl Database {
    /// Opens the file as immutable. That would ignore its WAL, so a database that has one is copied into `scratch`.
    pub fn open(path: &Path, scratch: &Path) -> Result<Self> {
        let api = API.as_ref().context("a takeover needs the SQLite library; install it (Debian: libsqlite3-0)")?;
        let has_wal = wal_path(path).try_exists()? && wal_path(path).metadata()?.len() > 0;
        let copy = has_wal.then(|| TempDir::new_in(scratch)).transpose()?;
        let mut opened = path.to_owned();
        if let Some(copy) = &copy {
            opened = copy.path().join("copy");
            let copied = std::fs::copy(path, &opened).and_then(|_| std::fs::copy(wal_path(path), wal_path(&opened)));
            copied.with_context(|| format!("cannot copy {} to {}", path.display(), scratch.display()))?;
        }
        let name = percent_encode(opened.as_os_str().as_bytes(), NON_ALPHANUMERIC);
        let uri = CString::new(format!("file:{name}?mode=ro&immutable={}", !has_wal))?;
        let mut database = Self { api, connection: null_mut(), path: path.to_owned(), _copy: copy };
        // SAFETY: the name is terminated. `drop` closes the connection, which exists even after a failure.
        let code = unsafe { (api.open)(uri.as_ptr(), &raw mut database.connection, OPEN_READ_WRITE_URI, null()) };
        ensure!(code == 0, database.error());
        Ok(database)
    }

    fn error(&self) -> String {
        // SAFETY: SQLite always returns terminated text, which is copied before the next call.
        let message = unsafe { CStr::from_ptr((self.api.message)(self.connection)) };
        format!("cannot read {}: {}", self.path.display(), message.to_string_lossy())
    }

    /// Runs a query, and collects what `read` returns for each row.
    pub fn rows<T>(&self, sql: &str, mut read: impl FnMut(&Row) -> Result<T>) -> Result<Vec<T>> {
        let sql = CString::new(sql)?;
        let mut row = Row { api: self.api, statement: null_mut() };
        // SAFETY: the connection is open, and `row` finalizes the statement.
        let code = unsafe { (self.api.prepare)(self.connection, sql.as_ptr(), -1, &raw mut row.statement, null_mut()) };
        ensure!(code == 0, self.error());
        let mut results = Vec::new();
        loop {
            // SAFETY: the statement is prepared, and nothing borrows the previous row.
            match unsafe { (self.api.step)(row.statement) } {
                ROW => results.push(read(&row)?),
                DONE => return Ok(results),
                _ => bail!(self.error()),
            }
        }
    }

    pub fn has_column(&self, table: &str, column: &str) -> Result<bool> {
        Ok(self.number(&format!("SELECT count(*) FROM pragma_table_info('{table}') WHERE name = '{column}'"))? > 0)
    }

    /// The result of a query for one number. No row, or null, is 0.
    pub fn number(&self, sql: &str) -> Result<u64> {
        Ok(self.rows(sql, |row| row.number(0))?.pop().unwrap_or(0))
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        // SAFETY: every statement is finalized.
        unsafe { (self.api.close)(self.connection) };
    }
}

pub(super) struct Row {
    api: &'static Api,
    statement: Pointer,
}

impl Row {
    pub fn bytes(&self, column: c_int) -> &[u8] {
        // SAFETY: a value that is only ever read as a blob stays in place until the next step.
        unsafe {
            let start = (self.api.column_blob)(self.statement, column);
            let length = (self.api.column_bytes)(self.statement, column);
            if start.is_null() { &[] } else { std::slice::from_raw_parts(start, length as usize) }
        }
    }

    pub fn text(&self, column: c_int) -> String {
        String::from_utf8_lossy(self.bytes(column)).into_owned()
    }

    pub fn optional(&self, column: c_int) -> Option<String> {
        // SAFETY: the statement is at a row.
        let kind = unsafe { (self.api.column_type)(self.statement, column) };
        (kind != NULL).then(|| self.text(column))
    }

    pub fn number(&self, column: c_int) -> Result<u64> {
        self.optional(column).map_or(Ok(0), |text| text.parse().with_context(|| format!("{text:?} is not a number")))
    }

    pub fn time(&self, column: c_int) -> Result<highwater_pds::Micros> {
        let text = self.text(column);
        let micros = highwater_base::rfc3339::parse_micros(&text).with_context(|| format!("{text:?} is not a time"))?;
        Ok(highwater_pds::Micros(micros.max(0) as u64))
    }
}

impl Drop for Row {
    fn drop(&mut self) {
        // SAFETY: the statement is null or prepared, and is not used again.
        unsafe { (self.api.finalize)(self.statement) };
    }
}
