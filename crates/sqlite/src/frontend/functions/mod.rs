//! Defines the extension's SQL functions on a connection. A host is one SQLite library that loaded the extension.
//!
//! All but those in the outbox's schema are `SQLITE_DIRECTONLY`: a view or trigger in an untrusted schema cannot call
//! them to bind a file or to wait.

pub(crate) mod bind;
mod branch;
mod outbox;
pub(crate) mod synced;
mod wait;

use crate::frontend::host::{self, Host};
use crate::frontend::vfs::failure::{Failure, Origin, take_cause};
use crate::local::engine::{Engine, Layout, inspect};
use crate::sys::ffi::api::OwnConnection;
use crate::sys::ffi::{Api, Connection, Context, ScalarFunction, SqlValue, Value, code};

use std::ffi::{CStr, c_int};
use std::io;
use std::mem::ManuallyDrop;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use std::time::Duration;

/// A function's result.
enum FunctionResult {
    Text(String),
    Integer(i64),
}

/// The arguments of a running function.
struct Arguments<'a> {
    api: Api,
    context: *mut Context,
    values: &'a [*mut Value],
}

impl Arguments<'_> {
    fn connection(&self) -> ManuallyDrop<OwnConnection> {
        // SAFETY: the context is that of the running function, which outlives its arguments.
        unsafe { self.api.caller(self.context) }
    }

    fn value(&self, at: usize) -> SqlValue<'_> {
        // SAFETY: the values are those of the running function, which reads each in one way only.
        self.values.get(at).map_or(SqlValue::Null, |value| unsafe { self.api.value(*value) })
    }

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

/// An SQL function: name, number of arguments, flags, implementation.
type Function = (&'static CStr, c_int, c_int, ScalarFunction);

/// The functions of the host with the number `HOST`.
///
/// A function learns its host from its own address: `sqlite3_user_data` would have to be called through that very
/// host's routines.
fn functions_of<const HOST: usize>() -> Vec<Function> {
    vec![
        (c"highwater_bind", 2, code::UTF8_DIRECTONLY, x_bind::<HOST>),
        (c"highwater_bind", 3, code::UTF8_DIRECTONLY, x_bind::<HOST>),
        (c"highwater_branch", 2, code::UTF8_DIRECTONLY, x_branch::<HOST>),
        (c"highwater_branch", 3, code::UTF8_DIRECTONLY, x_branch::<HOST>),
        (c"highwater_status", 1, code::UTF8_DIRECTONLY, x_status::<HOST>),
        (c"highwater_synced", 1, code::UTF8_DIRECTONLY, x_synced::<HOST>),
        (c"highwater_synced", 2, code::UTF8_DIRECTONLY, x_synced::<HOST>),
        (c"highwater_sync_point", 1, code::UTF8_DIRECTONLY, x_sync_point::<HOST>),
        (c"highwater_sync_point", 2, code::UTF8_DIRECTONLY, x_sync_point::<HOST>),
        (c"highwater_sync_wait", 3, code::UTF8_DIRECTONLY, x_sync_wait::<HOST>),
        (c"highwater_position", 1, code::UTF8_DIRECTONLY, x_position::<HOST>),
        (c"highwater_wait", 1, code::UTF8_DIRECTONLY, x_wait::<HOST>),
        (c"highwater_wait", 2, code::UTF8_DIRECTONLY, x_wait::<HOST>),
        (c"highwater_wait", 3, code::UTF8_DIRECTONLY, x_wait::<HOST>),
        (c"highwater_wait_point", 2, code::UTF8_DIRECTONLY, x_wait_point::<HOST>),
        (c"highwater_detach", 1, code::UTF8_DIRECTONLY, x_detach::<HOST>),
        (c"highwater_notices", 1, code::UTF8_DIRECTONLY, x_notices::<HOST>),
        (c"highwater_cause", 2, code::UTF8_DIRECTONLY, x_cause::<HOST>),
        (c"highwater_default_vfs", 1, code::UTF8_DIRECTONLY, x_default_vfs::<HOST>),
        outbox_function::<HOST, 0>(),
        outbox_function::<HOST, 1>(),
        outbox_function::<HOST, 2>(),
        outbox_function::<HOST, 3>(),
        outbox_function::<HOST, 4>(),
        outbox_function::<HOST, 5>(),
        outbox_function::<HOST, 6>(),
        outbox_function::<HOST, 7>(),
        outbox_function::<HOST, 8>(),
    ]
}

type Body = fn(&Arguments<'_>) -> Result<FunctionResult, Failure>;

/// The outbox's functions: name, number of arguments, flags, implementation.
const OUTBOX: [(&CStr, c_int, c_int, Body); 9] = [
    (c"highwater_create_outbox", 0, code::UTF8_DIRECTONLY, outbox::create),
    (c"highwater_enable_outbox", 0, code::UTF8_DIRECTONLY, outbox::enable),
    (c"highwater_outbox_is_enabled", 0, code::UTF8_DIRECTONLY, outbox::is_enabled),
    (c"highwater_stamp", 0, code::UTF8_INNOCUOUS, outbox::stamp),
    (c"highwater_check_message", 12, code::UTF8_INNOCUOUS, outbox::check_message),
    (c"highwater_sent", 3, code::UTF8_INNOCUOUS, outbox::sent),
    (c"highwater_prune_due", 1, code::UTF8_INNOCUOUS, outbox::prune_due),
    (c"highwater_prune_from", 0, code::UTF8_INNOCUOUS, outbox::prune_from),
    (c"highwater_prune_to", 0, code::UTF8_INNOCUOUS, outbox::prune_to),
];

fn outbox_function<const HOST: usize, const AT: usize>() -> Function {
    let (name, arguments, flags, _) = OUTBOX[AT];
    (name, arguments, flags, x_outbox::<HOST, AT>)
}

/// The functions of each host.
const FUNCTIONS: [fn() -> Vec<Function>; host::HOSTS_MAX] = [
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
    for (name, arguments, flags, function) in functions {
        // SAFETY: the caller's promise.
        let defined = unsafe { host.api.create_function_with(connection, name, arguments, flags, function) };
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
unsafe fn run_function<const HOST: usize>(
    context: *mut Context,
    count: c_int,
    values: *mut *mut Value,
    body: impl FnOnce(&'static Host, &Arguments<'_>) -> Result<FunctionResult, Failure>,
) {
    let Some(host) = Host::numbered(HOST) else { return };
    let api = host.api;
    // SAFETY: the caller's promise.
    let values = unsafe { std::slice::from_raw_parts(values, usize::try_from(count).unwrap_or(0)) };
    let result = catch_unwind(AssertUnwindSafe(|| body(host, &Arguments { api, context, values })));
    // SAFETY: the caller's promise.
    unsafe {
        match result {
            Ok(Ok(FunctionResult::Text(text))) => api.result_text(context, &text),
            Ok(Ok(FunctionResult::Integer(number))) => api.result_integer64(context, number),
            Ok(Err(failure)) => {
                failure.remember(Origin::Function);
                api.result_error(context, failure.code, &failure.text);
            }
            Err(_) => api.result_error(context, code::ERROR, "internal: the extension panicked"),
        }
    }
}

// SAFETY of all below: SQLite calls them as it calls functions.

unsafe extern "C" fn x_outbox<const HOST: usize, const AT: usize>(
    context: *mut Context,
    count: c_int,
    values: *mut *mut Value,
) {
    let (.., body) = OUTBOX[AT];
    unsafe { run_function::<HOST>(context, count, values, |_, arguments| body(arguments)) }
}

unsafe extern "C" fn x_bind<const HOST: usize>(context: *mut Context, count: c_int, values: *mut *mut Value) {
    unsafe {
        run_function::<HOST>(context, count, values, |host, arguments| {
            let path = arguments.required(0, "the path")?;
            let url = arguments.required(1, "the URL")?;
            let options = bind::Options::parse(&arguments.text(2).unwrap_or_default())?;
            let outcome = bind::bind(Path::new(&path), &url, options)?;
            // An idle connection holds no lock, so it can bind its own file.
            crate::frontend::host::bypass::warn(host.api, host.api.caller(context).as_ptr());
            Ok(FunctionResult::Text(outcome))
        });
    }
}

unsafe extern "C" fn x_branch<const HOST: usize>(context: *mut Context, count: c_int, values: *mut *mut Value) {
    unsafe {
        run_function::<HOST>(context, count, values, |_, arguments| {
            let source = arguments.required(0, "the source URL")?;
            let new = arguments.required(1, "the new URL")?;
            branch::branch(&source, &new, &arguments.text(2).unwrap_or_default()).map(FunctionResult::Text)
        });
    }
}

unsafe extern "C" fn x_synced<const HOST: usize>(context: *mut Context, count: c_int, values: *mut *mut Value) {
    unsafe {
        run_function::<HOST>(context, count, values, |_, arguments| {
            let path = arguments.required(0, "the path")?;
            synced::synced(Path::new(&path), arguments.timeout(1)?, &|| arguments.api.is_interrupted(context))?;
            Ok(FunctionResult::Integer(1))
        });
    }
}

unsafe extern "C" fn x_sync_point<const HOST: usize>(context: *mut Context, count: c_int, values: *mut *mut Value) {
    unsafe {
        run_function::<HOST>(context, count, values, |_, arguments| {
            let path = arguments.required(0, "the path")?;
            synced::point(Path::new(&path), arguments.integer(1).unwrap_or(0) != 0).map(FunctionResult::Text)
        });
    }
}

unsafe extern "C" fn x_sync_wait<const HOST: usize>(context: *mut Context, count: c_int, values: *mut *mut Value) {
    unsafe {
        run_function::<HOST>(context, count, values, |_, arguments| {
            let path = arguments.required(0, "the path")?;
            let point = arguments.required(1, "the sync point")?;
            let timeout = arguments.timeout(2)?;
            let interrupted = || arguments.api.is_interrupted(context);
            let reached = match serde_json::from_str(&point) {
                Ok(point) => wait::reach(arguments.api, Path::new(&path), &point, timeout, &interrupted)?,
                Err(_) => synced::wait(Path::new(&path), &point, timeout, &interrupted)?,
            };
            Ok(FunctionResult::Integer(reached.into()))
        });
    }
}

unsafe extern "C" fn x_position<const HOST: usize>(context: *mut Context, count: c_int, values: *mut *mut Value) {
    unsafe {
        run_function::<HOST>(context, count, values, |_, arguments| {
            let path = arguments.required(0, "the path")?;
            wait::position(Path::new(&path)).map(FunctionResult::Text)
        });
    }
}

unsafe extern "C" fn x_wait<const HOST: usize>(context: *mut Context, count: c_int, values: *mut *mut Value) {
    unsafe {
        run_function::<HOST>(context, count, values, |_, arguments| {
            let path = arguments.required(0, "the path")?;
            let token = arguments.text(1);
            let interrupted = || arguments.api.is_interrupted(context);
            wait::wait(arguments.api, Path::new(&path), token.as_deref(), arguments.timeout(2)?, &interrupted)?;
            Ok(FunctionResult::Integer(1))
        });
    }
}

unsafe extern "C" fn x_wait_point<const HOST: usize>(context: *mut Context, count: c_int, values: *mut *mut Value) {
    unsafe {
        run_function::<HOST>(context, count, values, |_, arguments| {
            let path = arguments.required(0, "the path")?;
            let point = wait::point(Path::new(&path), arguments.text(1).as_deref())?;
            Ok(FunctionResult::Text(serde_json::json!(point).to_string()))
        });
    }
}

unsafe extern "C" fn x_detach<const HOST: usize>(context: *mut Context, count: c_int, values: *mut *mut Value) {
    unsafe {
        run_function::<HOST>(context, count, values, |_, arguments| {
            let path = arguments.required(0, "the path")?;
            Ok(FunctionResult::Integer(host::registry().detach(Path::new(&path), true).into()))
        });
    }
}

unsafe extern "C" fn x_notices<const HOST: usize>(context: *mut Context, count: c_int, values: *mut *mut Value) {
    unsafe {
        run_function::<HOST>(context, count, values, |_, arguments| {
            let exiting = arguments.integer(0).unwrap_or(0) != 0;
            Ok(FunctionResult::Text(serde_json::json!(host::registry().notices(exiting)).to_string()))
        });
    }
}

unsafe extern "C" fn x_cause<const HOST: usize>(context: *mut Context, count: c_int, values: *mut *mut Value) {
    unsafe {
        run_function::<HOST>(context, count, values, |_, arguments| {
            let result = arguments.integer(0).and_then(|result| c_int::try_from(result).ok()).unwrap_or(code::OK);
            let message = arguments.text(1).unwrap_or_default();
            // One of the outbox's triggers raises this code without calling the extension.
            let is_coded = message.starts_with("invalid_message: ");
            let cause = take_cause(result, &message).or(is_coded.then_some(message));
            Ok(FunctionResult::Text(cause.unwrap_or_default()))
        });
    }
}

unsafe extern "C" fn x_status<const HOST: usize>(context: *mut Context, count: c_int, values: *mut *mut Value) {
    unsafe {
        run_function::<HOST>(context, count, values, |host, arguments| {
            status(host, Path::new(&arguments.required(0, "the path")?)).map(FunctionResult::Text)
        });
    }
}

unsafe extern "C" fn x_default_vfs<const HOST: usize>(context: *mut Context, count: c_int, values: *mut *mut Value) {
    unsafe {
        run_function::<HOST>(context, count, values, |host, arguments| {
            let default = arguments.integer(0).unwrap_or(0) != 0;
            let failed = |code| Failure::new(code, "internal: the default VFS could not be changed");
            host.set_default(default).map_err(failed)?;
            Ok(FunctionResult::Integer(default.into()))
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
