//! Prepared statements and typed values.

use super::{Api, OwnConnection, clean, index};
use crate::sys::ffi::{Connection, Context, Destructor, Value, code};
use std::ffi::{CStr, c_char, c_int, c_void};
use std::mem::ManuallyDrop;
use thiserror::Error;

/// A value that SQLite owns.
#[derive(Debug, Clone, Copy, PartialEq)]
#[non_exhaustive]
pub enum SqlValue<'a> {
    /// `NULL`.
    Null,
    /// `INTEGER`.
    Integer(i64),
    /// `REAL`.
    Real(f64),
    /// `TEXT`, which SQLite does not check for valid UTF-8.
    Text(&'a [u8]),
    /// `BLOB`.
    Blob(&'a [u8]),
}

impl<'a> SqlValue<'a> {
    pub(crate) fn text(self) -> Option<&'a str> {
        match self {
            Self::Text(bytes) => str::from_utf8(bytes).ok(),
            _ => None,
        }
    }

    pub(crate) fn integer(self) -> Option<i64> {
        match self {
            Self::Integer(number) => Some(number),
            _ => None,
        }
    }
}

/// SQLite's result code and message.
#[derive(Debug, Error)]
#[error("{text}")]
pub(crate) struct SqlError {
    pub code: c_int,
    pub text: String,
}

/// # Safety
/// `start` is null, or points to `length` bytes that stay unchanged during `'a`.
unsafe fn bytes<'a>(start: *const u8, length: c_int) -> &'a [u8] {
    if start.is_null() {
        return &[];
    }
    // SAFETY: the caller's promise.
    unsafe { std::slice::from_raw_parts(start, usize::try_from(length).unwrap_or(0)) }
}

impl Api {
    /// An argument of a function.
    ///
    /// # Safety
    /// `value` is an argument of a running function, and is not converted during `'a`.
    pub(crate) unsafe fn value<'a>(self, value: *mut Value) -> SqlValue<'a> {
        // SAFETY: the caller's promise. The length is read after the bytes, as SQLite requires.
        unsafe {
            let length = || routine!(self, index::VALUE_BYTES, fn(*mut Value) -> c_int)(value);
            let start = |at: usize| routine!(self, at, fn(*mut Value) -> *const u8)(value);
            match routine!(self, index::VALUE_TYPE, fn(*mut Value) -> c_int)(value) {
                code::TYPE_INTEGER => {
                    SqlValue::Integer(routine!(self, index::VALUE_INT64, fn(*mut Value) -> i64)(value))
                }
                code::TYPE_REAL => SqlValue::Real(routine!(self, index::VALUE_DOUBLE, fn(*mut Value) -> f64)(value)),
                code::TYPE_TEXT => SqlValue::Text(bytes(start(index::VALUE_TEXT), length())),
                code::TYPE_BLOB => SqlValue::Blob(bytes(start(index::VALUE_BLOB), length())),
                _ => SqlValue::Null,
            }
        }
    }

    /// Sets a function's result to a 64-bit integer.
    ///
    /// # Safety
    /// `context` is that of a running function.
    pub(crate) unsafe fn result_integer64(self, context: *mut Context, number: i64) {
        // SAFETY: the caller's promise.
        unsafe { routine!(self, index::RESULT_INT64, fn(*mut Context, i64))(context, number) }
    }

    /// The connection on which a function runs.
    ///
    /// # Safety
    /// `context` is that of a running function, and the result is used only until that returns.
    pub(crate) unsafe fn caller(self, context: *mut Context) -> ManuallyDrop<OwnConnection> {
        // SAFETY: the caller's promise.
        let connection =
            unsafe { routine!(self, index::CONTEXT_DB_HANDLE, fn(*mut Context) -> *mut Connection)(context) };
        ManuallyDrop::new(OwnConnection { api: self, connection })
    }
}

impl OwnConnection {
    pub(crate) fn as_ptr(&self) -> *mut Connection {
        self.connection
    }

    /// Runs statements and discards their rows.
    pub(crate) fn execute(&self, sql: &str) -> Result<(), SqlError> {
        self.check(self.run(&clean(sql)))
    }

    pub(crate) fn prepare(&self, sql: &CStr) -> Result<Statement<'_>, SqlError> {
        let mut statement = std::ptr::null_mut();
        // SAFETY: the connection is open, the text ends in NUL, and the optional tail pointer is null.
        let result = unsafe {
            routine!(
                self.api,
                index::PREPARE_V2,
                fn(*mut Connection, *const c_char, c_int, *mut *mut c_void, *const c_void) -> c_int
            )(self.connection, sql.as_ptr(), -1, &raw mut statement, std::ptr::null())
        };
        self.check(result)?;
        Ok(Statement { connection: self, statement })
    }

    /// The file object of the main database; null if it has none.
    pub(crate) fn main_file(&self) -> *mut crate::sys::ffi::FileBase {
        // SAFETY: the connection is open.
        unsafe { self.api.main_file(self.connection) }
    }

    /// Whether the current transaction writes an attached database that has this table.
    pub(crate) fn writes_attached_table(&self, table: &CStr) -> bool {
        const FIRST_ATTACHED: c_int = 2;
        type OutPointer = *const c_void;
        let null: OutPointer = std::ptr::null();
        // SAFETY: the connection is open, SQLite's names end in NUL, and the optional output pointers are null.
        unsafe {
            let name = routine!(self.api, index::DB_NAME, fn(*mut Connection, c_int) -> *const c_char);
            let state = routine!(self.api, index::TXN_STATE, fn(*mut Connection, *const c_char) -> c_int);
            let metadata = routine!(
                self.api,
                index::TABLE_COLUMN_METADATA,
                fn(
                    *mut Connection,
                    *const c_char,
                    *const c_char,
                    OutPointer,
                    OutPointer,
                    OutPointer,
                    OutPointer,
                    OutPointer,
                    OutPointer,
                ) -> c_int
            );
            let schemas = (FIRST_ATTACHED..).map(|at| name(self.connection, at)).take_while(|name| !name.is_null());
            let mut written = schemas.filter(|schema| state(self.connection, *schema) == code::TXN_WRITE);
            written.any(|schema| {
                metadata(self.connection, schema, table.as_ptr(), null, null, null, null, null, null) == code::OK
            })
        }
    }

    fn check(&self, result: c_int) -> Result<(), SqlError> {
        if result == code::OK { Ok(()) } else { Err(SqlError { code: result, text: self.error() }) }
    }
}

/// A prepared statement; finalized when dropped.
pub(crate) struct Statement<'a> {
    connection: &'a OwnConnection,
    statement: *mut c_void,
}

impl Statement<'_> {
    /// Resets the statement, and binds its parameters: first the numbers, then the text if there is one.
    pub fn start(&mut self, numbers: &[i64], text: Option<&str>) -> Result<(), SqlError> {
        let api = self.connection.api;
        // SAFETY: the statement is prepared, and SQLite copies the text.
        unsafe {
            routine!(api, index::RESET, fn(*mut c_void) -> c_int)(self.statement);
            let bind_number = routine!(api, index::BIND_INT64, fn(*mut c_void, c_int, i64) -> c_int);
            for (at, number) in (1..).zip(numbers) {
                self.connection.check(bind_number(self.statement, at, *number))?;
            }
            let Some(text) = text else { return Ok(()) };
            let bind_text =
                routine!(api, index::BIND_TEXT, fn(*mut c_void, c_int, *const u8, c_int, Destructor) -> c_int);
            let at = numbers.len() as c_int + 1;
            let length = c_int::try_from(text.len()).unwrap_or(c_int::MAX);
            self.connection.check(bind_text(self.statement, at, text.as_ptr(), length, crate::sys::ffi::transient()))
        }
    }

    /// Moves to the next row. Returns `false` after the last.
    pub fn step(&mut self) -> Result<bool, SqlError> {
        // SAFETY: the statement is prepared.
        match unsafe { routine!(self.connection.api, index::STEP, fn(*mut c_void) -> c_int)(self.statement) } {
            code::ROW => Ok(true),
            code::DONE => Ok(false),
            failed => self.connection.check(failed).map(|()| false),
        }
    }

    /// A column of the current row.
    pub fn column(&self, at: c_int) -> SqlValue<'_> {
        let api = self.connection.api;
        let statement = self.statement;
        // SAFETY: a value is read only as its own type, so its bytes stay until the statement moves, which takes `&mut`.
        unsafe {
            let length = || routine!(api, index::COLUMN_BYTES, fn(*mut c_void, c_int) -> c_int)(statement, at);
            let start = |routine: usize| routine!(api, routine, fn(*mut c_void, c_int) -> *const u8)(statement, at);
            let integer = routine!(api, index::COLUMN_INT64, fn(*mut c_void, c_int) -> i64);
            let real = routine!(api, index::COLUMN_DOUBLE, fn(*mut c_void, c_int) -> f64);
            match routine!(api, index::COLUMN_TYPE, fn(*mut c_void, c_int) -> c_int)(statement, at) {
                code::TYPE_INTEGER => SqlValue::Integer(integer(statement, at)),
                code::TYPE_REAL => SqlValue::Real(real(statement, at)),
                code::TYPE_TEXT => SqlValue::Text(bytes(start(index::COLUMN_TEXT), length())),
                code::TYPE_BLOB => SqlValue::Blob(bytes(start(index::COLUMN_BLOB), length())),
                _ => SqlValue::Null,
            }
        }
    }
}

impl Drop for Statement<'_> {
    fn drop(&mut self) {
        // SAFETY: the statement came from `prepare_v2` and is not used afterwards.
        unsafe { routine!(self.connection.api, index::FINALIZE, fn(*mut c_void) -> c_int)(self.statement) };
    }
}
