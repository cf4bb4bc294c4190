//! Per-process state for each SQLite library that loaded the extension.
//!
//! Every library in a process has its own list of VFSs: Python's, Node's and a bundled one each load the extension for
//! themselves. They share the open databases.

pub(crate) mod bypass;
pub mod entry;
pub mod fork;

pub use crate::frontend::vfs::status::status;
#[doc(hidden)]
#[deprecated = "moved to `spawn` and `vfs::upkeep`"]
pub use crate::{frontend::vfs::upkeep, sys::spawn as threads};
pub use bypass::ADOPTING_VARIABLE;

use crate::frontend::vfs::registry::{Registry, Sending};
use crate::frontend::vfs::{Registered, Unbound};
use crate::local::engine::OpenOptions;
use crate::sys::ffi::{Api, Vfs, code};
use crate::sys::permissions::DatabaseDisk;
use crate::sys::stdio;
use highwater_base::Lock as _;
use std::ffi::{CStr, c_int};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

/// The name of the VFS.
pub const VFS_NAME: &CStr = c"highwater";
/// The VFS's name when it is the default. That variant passes unbound databases through.
pub const VFS_DEFAULT_NAME: &CStr = c"highwater-default";
/// Set to `1` when the extension is loaded, makes the VFS the default.
pub const DEFAULT_VFS_VARIABLE: &str = "HIGHWATER_DEFAULT_VFS";

/// One SQLite library in this process.
pub struct Host {
    /// Its index among the libraries of this process.
    pub number: usize,
    /// Its routines.
    pub api: Api,
    /// Its default VFS before the extension was loaded.
    below: *mut Vfs,
    registry: Arc<Registry>,
    passing: OnceLock<Result<Registered, c_int>>,
}

// SAFETY: the VFS below is never written, and SQLite calls it from any thread.
unsafe impl Send for Host {}
// SAFETY: as above.
unsafe impl Sync for Host {}

/// The open databases of this process.
#[must_use]
pub fn registry() -> &'static Arc<Registry> {
    static REGISTRY: OnceLock<Arc<Registry>> = OnceLock::new();
    REGISTRY.get_or_init(|| {
        Arc::new(Registry::new(Arc::new(DatabaseDisk::default()), OpenOptions::default(), Sending::ToStream))
    })
}

/// The limit on SQLite libraries in one process. Each language runtime, and each module that bundles SQLite, has one.
pub const HOSTS_MAX: usize = 8;

static HOSTS: Mutex<Vec<&'static Host>> = Mutex::new(Vec::new());

fn hosts() -> MutexGuard<'static, Vec<&'static Host>> {
    HOSTS.locked()
}

impl Host {
    /// The library that owns these routines. The first call registers the VFS `highwater` with it.
    /// # Errors
    /// SQLite's result code.
    pub fn of(api: Api) -> Result<&'static Self, c_int> {
        let mut hosts = hosts();
        if let Some(host) = hosts.iter().find(|host| host.api == api) {
            return Ok(host);
        }
        let number = hosts.len();
        let below = api.vfs_find(None);
        if below.is_null() || number >= HOSTS_MAX {
            return Err(code::ERROR);
        }
        stdio::reserve();
        fork::install();
        api.pin();
        // SAFETY: the default VFS of a library stays registered.
        unsafe { Registered::new(api, below, VFS_NAME, Unbound::Refused, registry().clone())? };
        let host = Host { number, api, below, registry: registry().clone(), passing: OnceLock::new() };
        let host: &'static Self = Box::leak(Box::new(host));
        hosts.push(host);
        Ok(host)
    }

    /// The library with this number.
    #[must_use]
    pub fn numbered(number: usize) -> Option<&'static Self> {
        hosts().get(number).copied()
    }

    /// Makes the VFS the library's default, or restores the previous default.
    /// # Errors
    /// SQLite's result code.
    pub fn set_default(&self, default: bool) -> Result<(), c_int> {
        if default {
            // SAFETY: as in `of`.
            let passing = self.passing.get_or_init(|| unsafe {
                Registered::new(self.api, self.below, VFS_DEFAULT_NAME, Unbound::PassedThrough, self.registry.clone())
            });
            return (*passing)?.make_default();
        }
        match self.passing.get() {
            Some(Ok(passing)) if passing.is_default() => {
                // SAFETY: it is registered and stays so.
                match unsafe { self.api.vfs_register(self.below, true) } {
                    code::OK => Ok(()),
                    result => Err(result),
                }
            }
            _ => Ok(()),
        }
    }

    /// Registers one more VFS over databases of another disk, for tests that simulate it.
    /// # Errors
    /// SQLite's result code.
    pub fn register(&self, name: &CStr, unbound: Unbound, registry: Arc<Registry>) -> Result<Registered, c_int> {
        // SAFETY: the VFS below stays registered.
        unsafe { Registered::new(self.api, self.below, name, unbound, registry) }
    }
}
