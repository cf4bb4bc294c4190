//! A private temporary directory for copies of users' data.

use anyhow::{Context as _, Result};
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use tempfile::TempDir;
use tokio::signal::unix::{SignalKind, signal};

/// For a process that handles its own signals.
pub(crate) fn private_directory(prefix: &str) -> Result<TempDir> {
    tempfile::Builder::new()
        .prefix(prefix)
        .permissions(Permissions::from_mode(0o700))
        .tempdir_in(std::env::temp_dir().canonicalize().context("cannot use the temporary directory; set TMPDIR")?)
        .context("cannot create a temporary directory; set TMPDIR")
}

/// It is also removed when a signal ends the command, which then prints `advice`.
pub(crate) fn directory(prefix: &str, advice: &'static str) -> Result<TempDir> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let _entered = runtime.enter();
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let directory = private_directory(prefix)?;
    let path = directory.path().to_owned();
    std::thread::Builder::new().name("signals".into()).spawn(move || {
        let number = runtime.block_on(async {
            tokio::select! {
                _ = interrupt.recv() => libc::SIGINT,
                _ = terminate.recv() => libc::SIGTERM,
            }
        });
        eprintln!("highwater: interrupted; {advice}");
        // The command may create another file meanwhile.
        if std::fs::remove_dir_all(&path).is_err() {
            drop(std::fs::remove_dir_all(&path));
        }
        std::process::exit(128 + number);
    })?;
    Ok(directory)
}
