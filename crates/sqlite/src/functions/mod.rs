//! The SQL functions.
//!
//! All are `SQLITE_DIRECTONLY`: a schema that came from elsewhere cannot bind or wait by being read.

mod bind;
mod synced;

use crate::engine::{Engine, Layout, inspect};
use crate::ffi::{Api, Connection, Context, ScalarFunction, Value, code};
use crate::host::{self, Host};
use crate::vfs::failure::Failure;

use std::ffi::{CStr, c_int};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use std::time::Duration;

/// A function's result.
enum Answer {
    Text(String),
    Integer(c_int),
}

/// The arguments of a running function.
struct Arguments<'a> {
    api: Api,
    values: &'a [*mut Value],
}

impl Arguments<'_> {
    fn text(&self, at: usize) -> Option<String> {
        // SAFETY: the values are those of the running function.
        self.values.get(at).and_then(|value| unsafe { self.api.value_text(*value) })
    }

    fn integer(&self, at: usize) -> Option<i64> {
        // SAFETY: as above.
        self.values.get(at).and_then(|value| unsafe { self.api.value_integer(*value) })
    }

    fn timeout(&self, at: usize) -> Result<Duration, Failure> {
        let negative = |_| Failure::new(code::ERROR, "usage: the timeout must not be negative");
        self.integer(at).map_or(Ok(Duration::MAX), |ms| u64::try_from(ms).map(Duration::from_millis).map_err(negative))
    }

    fn required(&self, at: usize, what: &str) -> Result<String, Failure> {
        let missing = || Failure::new(code::ERROR, format!("usage: {what} must not be NULL"));
        self.text(at).filter(|text| !text.is_empty()).ok_or_else(missing)
    }
}

/// SQL functions: name, number of arguments, implementation.
type Functions = [(&'static CStr, c_int, ScalarFunction); 10];

/// The functions of the host with the number `HOST`.
///
/// A function learns its host from its own address: `sqlite3_user_data` would have to be called through that very
/// host's routines.
fn functions_of<const HOST: usize>() -> Functions {
    [
        (c"highwater_bind", 2, x_bind::<HOST>),
        (c"highwater_bind", 3, x_bind::<HOST>),
        (c"highwater_status", 1, x_status::<HOST>),
        (c"highwater_synced", 1, x_synced::<HOST>),
        (c"highwater_synced", 2, x_synced::<HOST>),
        (c"highwater_sync_point", 1, x_sync_point::<HOST>),
        (c"highwater_sync_wait", 3, x_sync_wait::<HOST>),
        (c"highwater_detach", 1, x_detach::<HOST>),
        (c"highwater_notices", 1, x_notices::<HOST>),
        (c"highwater_default_vfs", 1, x_default_vfs::<HOST>),
    ]
}

/// The functions of each host.
const FUNCTIONS: [fn() -> Functions; host::HOSTS_MAX] = [
    functions_of::<0>,
    functions_of::<1>,
    functions_of::<2>,
    functions_of::<3>,
    functions_of::<4>,
    functions_of::<5>,
    functions_of::<6>,
    functions_of::<7>,
];

/// Defines the functions on a new connection.
///
/// # Errors
/// SQLite's result code.
///
/// # Safety
/// `connection` is open.
pub unsafe fn define(host: &'static Host, connection: *mut Connection) -> Result<(), Failure> {
    let functions = FUNCTIONS.get(host.number).map(|functions| functions()).into_iter().flatten();
    for (name, arguments, function) in functions {
        // SAFETY: the caller's promise.
        let defined = unsafe { host.api.create_function(connection, name, arguments, function) };
        if defined != code::OK {
            return Err(Failure::new(defined, format!("internal: {} could not be defined", name.to_string_lossy())));
        }
    }
    Ok(())
}

/// Runs a function's body and passes its result, error or panic to SQLite.
///
/// # Safety
/// As SQLite calls a function: `context` is its context, and `values` points to `count` arguments.
unsafe fn answer<const HOST: usize>(
    context: *mut Context,
    count: c_int,
    values: *mut *mut Value,
    body: impl FnOnce(&'static Host, &Arguments<'_>) -> Result<Answer, Failure>,
) {
    let Some(host) = Host::numbered(HOST) else { return };
    let api = host.api;
    // SAFETY: the caller's promise.
    let values = unsafe { std::slice::from_raw_parts(values, usize::try_from(count).unwrap_or(0)) };
    let result = catch_unwind(AssertUnwindSafe(|| body(host, &Arguments { api, values })));
    // SAFETY: the caller's promise.
    unsafe {
        match result {
            Ok(Ok(Answer::Text(text))) => api.result_text(context, &text),
            Ok(Ok(Answer::Integer(number))) => api.result_integer(context, number),
            Ok(Err(failure)) => api.result_error(context, failure.code, &failure.text),
            Err(_) => api.result_error(context, code::ERROR, "internal: the extension panicked"),
        }
    }
}

// SAFETY of all below: SQLite calls them as it calls functions.

unsafe extern "C" fn x_bind<const HOST: usize>(context: *mut Context, count: c_int, values: *mut *mut Value) {
    unsafe {
        answer::<HOST>(context, count, values, |_, arguments| {
            let path = arguments.required(0, "the path")?;
            let url = arguments.required(1, "the URL")?;
            let options = bind::Options::parse(&arguments.text(2).unwrap_or_default())?;
            bind::bind(Path::new(&path), &url, options).map(Answer::Text)
        });
    }
}

unsafe extern "C" fn x_synced<const HOST: usize>(context: *mut Context, count: c_int, values: *mut *mut Value) {
    unsafe {
        answer::<HOST>(context, count, values, |_, arguments| {
            let path = arguments.required(0, "the path")?;
            synced::synced(Path::new(&path), arguments.timeout(1)?, &|| arguments.api.is_interrupted(context))?;
            Ok(Answer::Integer(1))
        });
    }
}

unsafe extern "C" fn x_sync_point<const HOST: usize>(context: *mut Context, count: c_int, values: *mut *mut Value) {
    unsafe {
        answer::<HOST>(context, count, values, |_, arguments| {
            let path = arguments.required(0, "the path")?;
            synced::point(Path::new(&path)).map(Answer::Text)
        });
    }
}

unsafe extern "C" fn x_sync_wait<const HOST: usize>(context: *mut Context, count: c_int, values: *mut *mut Value) {
    unsafe {
        answer::<HOST>(context, count, values, |_, arguments| {
            let path = arguments.required(0, "the path")?;
            let point = arguments.required(1, "the sync point")?;
            let timeout = arguments.timeout(2)?;
            let reached = synced::wait(Path::new(&path), &point, timeout, &|| arguments.api.is_interrupted(context))?;
            Ok(Answer::Integer(reached.into()))
        });
    }
}

unsafe extern "C" fn x_detach<const HOST: usize>(context: *mut Context, count: c_int, values: *mut *mut Value) {
    unsafe {
        answer::<HOST>(context, count, values, |_, arguments| {
            let path = arguments.required(0, "the path")?;
            Ok(Answer::Integer(host::registry().detach(Path::new(&path), true).into()))
        });
    }
}

unsafe extern "C" fn x_notices<const HOST: usize>(context: *mut Context, count: c_int, values: *mut *mut Value) {
    unsafe {
        answer::<HOST>(context, count, values, |_, arguments| {
            let exiting = arguments.integer(0).unwrap_or(0) != 0;
            Ok(Answer::Text(serde_json::json!(host::registry().notices(exiting)).to_string()))
        });
    }
}

unsafe extern "C" fn x_status<const HOST: usize>(context: *mut Context, count: c_int, values: *mut *mut Value) {
    unsafe {
        answer::<HOST>(context, count, values, |host, arguments| {
            status(host, Path::new(&arguments.required(0, "the path")?)).map(Answer::Text)
        });
    }
}

unsafe extern "C" fn x_default_vfs<const HOST: usize>(context: *mut Context, count: c_int, values: *mut *mut Value) {
    unsafe {
        answer::<HOST>(context, count, values, |host, arguments| {
            let default = arguments.integer(0).unwrap_or(0) != 0;
            let failed = |code| Failure::new(code, "internal: the default VFS could not be changed");
            host.set_default(default).map_err(failed)?;
            Ok(Answer::Integer(c_int::from(default)))
        });
    }
}

/// A database's status: live if it is open in this process, otherwise as its owner last published it.
fn status(host: &Host, path: &Path) -> Result<String, Failure> {
    let layout = Layout::of(path);
    if let Some(database) =
        host::registry().find(&layout.database).filter(|database| database.engine.is_at_original_path())
    {
        return Ok(host::status(host.api, &database.engine));
    }
    let disk = &**host::registry().disk();
    let failed = |error: io::Error| Failure::io(code::ERROR, "the status cannot be read", &error);
    if !Engine::is_bound(disk, path).map_err(failed)? {
        let text = format!("not_bound: {} is not bound to a stream", layout.database.display());
        return Err(Failure::new(code::ERROR, text));
    }
    Ok(inspect(disk, path, false).map_err(failed)?.status.to_string())
}
