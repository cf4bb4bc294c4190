//! Test hooks that run on disk calls.

use highwater_base::Lock as _;
use highwater_disk::watched::{Call, Watcher};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

type Hook = Box<dyn FnOnce() + Send>;

/// Callbacks that run after a disk call completes and before it returns to its caller.
#[derive(Default)]
pub struct Hooks(Mutex<Vec<(Call, PathBuf, Hook)>>);

impl Hooks {
    /// Calls `hook` at the next such call on this file or directory, once.
    pub fn at(&self, call: Call, path: &Path, hook: impl FnOnce() + Send + 'static) {
        self.0.locked().push((call, path.to_path_buf(), Box::new(hook)));
    }
}

impl Watcher for Hooks {
    fn after(&self, call: Call, path: &Path, _bytes: u64) {
        // The sync of a directory is hooked like that of a file.
        let call = if call == Call::SyncDirectory { Call::Sync } else { call };
        let hook = {
            let mut hooks = self.0.locked();
            let Some(index) = hooks.iter().position(|(on, at, _)| *on == call && at == path) else { return };
            hooks.remove(index).2
        };
        hook();
    }
}
