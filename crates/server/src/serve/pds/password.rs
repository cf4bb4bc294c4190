//! Reads the PDS's admin password file, and follows its changes.

use anyhow::{Context as _, Result};
use highwater_client::settings_file;
use highwater_xrpc::Auth;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const READ_INTERVAL: Duration = Duration::from_secs(1);

/// Reads the file's first line. An empty one is no password.
pub(super) fn read(path: &Path) -> Result<Option<String>> {
    let setting = || format!("pds.admin_password_file = {}", path.display());
    let text = settings_file::read(path).and_then(highwater_base::text::decode).with_context(setting)?;
    Ok(text.lines().next().filter(|line| !line.is_empty()).map(str::to_owned))
}

/// Applies each new password. A file that is being rewritten can be missing or empty, so the old password then stays.
pub(super) async fn follow(path: PathBuf, auth: Arc<Auth>) {
    let mut has_failed = false;
    loop {
        tokio::time::sleep(READ_INTERVAL).await;
        let path = path.clone();
        let Ok(result) = tokio::task::spawn_blocking(move || read(&path)).await else { return };
        let result = result.and_then(|password| password.context("the first line of pds.admin_password_file is empty"));
        match &result {
            Ok(password) => auth.set_admin_password(password),
            Err(_) if has_failed => {}
            Err(error) => tracing::warn!(event = "pds_settings", "the admin password stays unchanged: {error:#}"),
        }
        has_failed = result.is_err();
    }
}
