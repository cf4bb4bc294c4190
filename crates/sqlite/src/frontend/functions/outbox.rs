//! The outbox's SQL functions: those that the application calls, and those that the table's triggers call.
//!
//! The outbox is a table whose rows the relay thread sends to queues. A row's stamp identifies the commit log and the
//! commit that inserted it. Pruning deletes rows that were sent.

use super::{Arguments, FunctionResult};
use crate::frontend::host;
use crate::frontend::vfs::failure::{Failure, take_cause};
use crate::frontend::vfs::file;
use crate::frontend::vfs::main_file::{FCNTL_SELF, MainFile};
use crate::local::engine::wall;
use crate::local::outbox::message::{Invalid, Message};
use crate::local::outbox::schema::{self, ID_MAX, Stamp};
use crate::remote::branch::LINEAGE_PREFIX_BYTES;
use crate::remote::relay::{Outbox, table};
use crate::sys::ffi::api::{OwnConnection, SqlError};
use crate::sys::ffi::{SqlValue, code};

/// `highwater_create_outbox()`.
pub(super) fn create(arguments: &Arguments<'_>) -> Result<FunctionResult, Failure> {
    let connection = arguments.connection();
    main_file(&connection)?.outbox().note_created();
    atomically(&connection, schema::CREATE)
}

/// `highwater_enable_outbox()`. The choice is stored in the database, so that it holds on every machine.
pub(super) fn enable(arguments: &Arguments<'_>) -> Result<FunctionResult, Failure> {
    let connection = arguments.connection();
    let outbox = main_file(&connection)?.outbox();
    let stream = outbox.stream_path().replace('\'', "''");
    // The stamp makes the relay look at this commit.
    let mut sql = format!(
        "CREATE TABLE IF NOT EXISTS main.highwater_outbox_enabled (stream TEXT PRIMARY KEY, stamp TEXT);
         INSERT OR REPLACE INTO main.highwater_outbox_enabled VALUES ('{stream}', highwater_stamp());"
    );
    if table::is_enabled(&connection, outbox.branch_path().as_deref()).map_err(failed)? {
        return atomically(&connection, &sql);
    }
    // Inherited rows carry the source's identity. Sending some would make its queues drop earlier ones as duplicates.
    let digits = 2 * LINEAGE_PREFIX_BYTES;
    sql += schema::CREATE;
    sql += &format!(
        "DELETE FROM main.highwater_outbox WHERE substr(stamp, 1, {digits}) != substr(highwater_stamp(), 1, {digits});"
    );
    let result = atomically(&connection, &sql)?;
    let deleted = changed_rows(&connection).map_err(failed)?;
    if deleted > 0 {
        let text = format!("enabling the outbox deleted {deleted} inherited row(s), which only the source sends");
        host::registry().add_notice(outbox.database_path(), &text);
    }
    Ok(result)
}

fn changed_rows(connection: &OwnConnection) -> Result<i64, SqlError> {
    let mut query = connection.prepare(c"SELECT changes()")?;
    query.step()?;
    Ok(query.column(0).integer().unwrap_or(0))
}

/// `highwater_outbox_is_enabled()`.
pub(super) fn is_enabled(arguments: &Arguments<'_>) -> Result<FunctionResult, Failure> {
    let connection = arguments.connection();
    let branch = main_file(&connection)?.outbox().branch_path();
    let enabled = table::is_enabled(&connection, branch.as_deref()).map_err(failed)?;
    Ok(FunctionResult::Integer(enabled.into()))
}

fn failed(error: SqlError) -> Failure {
    // Applications recognize a lock conflict by SQLite's own words.
    let text = match take_cause(error.code, &error.text) {
        Some(cause) if cause != error.text => format!("{cause} ({})", error.text),
        _ => error.text,
    };
    Failure::new(error.code, text)
}

fn atomically(connection: &OwnConnection, sql: &str) -> Result<FunctionResult, Failure> {
    match connection.execute("SAVEPOINT highwater_outbox") {
        // A statement that writes is still running, such as an `UPDATE ... RETURNING` whose rows are being read.
        Err(error) if error.code == code::BUSY => return without_savepoint(connection, sql),
        opened => opened.map_err(failed)?,
    }
    if let Err(error) = connection.execute(sql).and_then(|()| connection.execute("RELEASE highwater_outbox")) {
        let failure = failed(error);
        // It fails only if the error has already rolled back the transaction.
        drop(connection.execute("ROLLBACK TO highwater_outbox; RELEASE highwater_outbox"));
        return Err(failure);
    }
    Ok(FunctionResult::Integer(1))
}

/// Runs `sql` in the transaction of the running statement. If it fails, that transaction is rolled back, because
/// a table without its triggers would take rows that can never be sent.
fn without_savepoint(connection: &OwnConnection, sql: &str) -> Result<FunctionResult, Failure> {
    let Err(error) = connection.execute(sql) else { return Ok(FunctionResult::Integer(1)) };
    let mut failure = failed(error);
    if main_file(connection)?.is_writing() {
        // The transaction of a lone statement must be made explicit first. Otherwise this fails, and changes nothing.
        drop(connection.execute("BEGIN"));
        drop(connection.execute("ROLLBACK"));
        failure.text += "; the transaction was rolled back";
    }
    Err(failure)
}

/// `highwater_stamp()`.
pub(super) fn stamp(arguments: &Arguments<'_>) -> Result<FunctionResult, Failure> {
    Ok(FunctionResult::Text(current_stamp(arguments)?))
}

fn current_stamp(arguments: &Arguments<'_>) -> Result<String, Failure> {
    let connection = arguments.connection();
    let file = main_file(&connection)?;
    // A function cannot find out which database's trigger calls it, and another database's stamp would lose messages.
    if !file.is_writing() || connection.writes_attached_table(c"highwater_outbox") {
        let text = "usage: only the main database's outbox takes rows, and not while an attached one is being written";
        return Err(Failure::new(code::ERROR, text));
    }
    if !arguments.api.is_threadsafe() {
        return Err(Failure::new(code::ERROR, "unsupported: the outbox needs a thread-safe build of SQLite"));
    }
    Ok(file.outbox().stamp())
}

/// `highwater_check_message(id, highest ID, stamp, the message's columns...)`.
pub(super) fn check_message(arguments: &Arguments<'_>) -> Result<FunctionResult, Failure> {
    let rejected = |invalid: Invalid| Failure::new(code::CONSTRAINT, invalid.to_string());
    let id = arguments.value(0).integer().filter(|id| (1..=ID_MAX).contains(id));
    if id.is_none() || id != arguments.value(1).integer() {
        return Err(rejected(Invalid("id must be left out".to_owned())));
    }
    if arguments.value(2).text() != Some(&current_stamp(arguments)?) {
        return Err(rejected(Invalid("stamp must be left out".to_owned())));
    }
    let message = Message::parse(std::array::from_fn(|at| arguments.value(3 + at))).map_err(rejected)?;
    message.check_due((wall().0 / 1_000) as i64).map_err(rejected)?;
    Ok(FunctionResult::Integer(1))
}

/// `highwater_sent(id, queue, stamp)`.
pub(super) fn sent(arguments: &Arguments<'_>) -> Result<FunctionResult, Failure> {
    let stamp = arguments.value(2).text().and_then(Stamp::parse);
    let (SqlValue::Integer(id), Some(queue), Some(stamp)) = (arguments.value(0), arguments.value(1).text(), stamp)
    else {
        return Ok(FunctionResult::Integer(0));
    };
    with_outbox(arguments, |outbox| outbox.machine().is_sent(id, queue, &stamp).into())
}

/// `highwater_prune_due(id)`.
pub(super) fn prune_due(arguments: &Arguments<'_>) -> Result<FunctionResult, Failure> {
    with_outbox(arguments, |outbox| outbox.is_prune_due(arguments.integer(0).unwrap_or(0)).into())
}

/// `highwater_prune_from()`.
pub(super) fn prune_from(arguments: &Arguments<'_>) -> Result<FunctionResult, Failure> {
    with_outbox(arguments, |outbox| outbox.machine().prunable_ids().map_or(i64::MAX, |ids| *ids.start()))
}

/// `highwater_prune_to()`.
pub(super) fn prune_to(arguments: &Arguments<'_>) -> Result<FunctionResult, Failure> {
    with_outbox(arguments, |outbox| outbox.machine().prunable_ids().map_or(0, |ids| *ids.end()))
}

fn with_outbox(arguments: &Arguments<'_>, query: impl FnOnce(&Outbox) -> i64) -> Result<FunctionResult, Failure> {
    let connection = arguments.connection();
    Ok(FunctionResult::Integer(query(main_file(&connection)?.outbox())))
}

fn main_file(connection: &OwnConnection) -> Result<&MainFile, Failure> {
    let file = connection.main_file();
    let mut found: *const MainFile = std::ptr::null();
    // SAFETY: the file is open as long as its connection, and the operation stores a pointer to it.
    unsafe {
        if file::is_ours(file) {
            file::file_of(file).control(FCNTL_SELF, (&raw mut found).cast())?;
        }
        let text = "not_bound: the outbox needs a main database that is bound to a stream and opened through Highwater";
        found.as_ref().ok_or_else(|| Failure::new(code::ERROR, text))
    }
}
