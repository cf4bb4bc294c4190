//! The SQL function `highwater_bind(path, url[, options])`, which sets a database file up to replicate to a stream.

use crate::frontend::capture;
use crate::frontend::host;
use crate::frontend::vfs::failure::Failure;
use crate::frontend::vfs::registry::Settings;
use crate::local::bind::{BindOptions, Bound};
use crate::local::engine::Role;
use crate::remote::handover::roles::has_role;
use crate::remote::handover::{self, PrepareOptions, Prepared};
use crate::remote::replicator::{self, ConnectOptions, StreamError};
use crate::remote::restore::RestoreProgress;
use crate::sys::ffi::code;
use crate::sys::stdio;
use highwater_client::{Nodes, Options as ClientOptions, TokenSource};
use serde::{Deserialize, Deserializer};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// The options, as a JSON object. Missing ones have defaults; tokens and certificates default to the environment.
#[derive(Debug, Clone, Default, Deserialize, PartialEq, Eq)]
#[serde(deny_unknown_fields, default)]
pub struct Options {
    /// Bytes of a page of a new database.
    page_size: Option<u32>,
    /// 0 none, 1 full, 2 incremental; for a new database.
    auto_vacuum: Option<u8>,
    /// The token of this call. Without `open`, connections opened later take theirs from the environment or their URI.
    token: Option<String>,
    /// A file with the token.
    token_file: Option<PathBuf>,
    /// A file of certificates that are trusted besides the system's.
    ca_file: Option<PathBuf>,
    /// Further nodes of the cluster, remembered with the binding.
    #[serde(deserialize_with = "nodes")]
    nodes: Option<Nodes>,
    /// Prepare an open: restore a missing file or catch up an old one, and keep these options for the process's later connections.
    open: bool,
    /// With `open`, the backlog limit of those connections.
    max_pending_bytes: Option<u64>,
    /// The role to store for the file. It implies `open`.
    role: Option<Role>,
}

fn nodes<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Nodes>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "nodes must be an array of URLs, or one string with commas between them")]
    enum NodeList {
        Text(String),
        List(Vec<String>),
    }
    let text = match Option::deserialize(deserializer)? {
        None => return Ok(None),
        Some(NodeList::Text(text)) => text,
        Some(NodeList::List(list)) => list.join(","),
    };
    text.parse().map(Some).map_err(serde::de::Error::custom)
}

impl Options {
    /// Reads the options; an empty text has none.
    /// # Errors
    /// `SQLITE_ERROR` naming what is wrong.
    pub fn parse(text: &str) -> Result<Self, Failure> {
        if text.trim().is_empty() {
            return Ok(Self::default());
        }
        serde_json::from_str(text)
            .map_err(|error| Failure::new(code::ERROR, format!("usage: invalid options: {error}")))
    }

    fn bind(&self) -> BindOptions {
        let default = BindOptions::default();
        BindOptions {
            page_size: self.page_size.unwrap_or(default.page_size),
            auto_vacuum: self.auto_vacuum.unwrap_or(default.auto_vacuum),
        }
    }

    pub(crate) fn client(self) -> ConnectOptions {
        let mut options = ClientOptions::from_environment();
        if let Some(token) = self.token {
            options.token = TokenSource::fixed(token);
        }
        if let Some(file) = self.token_file {
            options.token = TokenSource::file(file);
        }
        options.ca_file = self.ca_file.or(options.ca_file);
        ConnectOptions { client: options, nodes: self.nodes }
    }
}

/// Binds a file, and returns one word for the outcome.
/// # Errors
/// `SQLITE_ERROR` with the reason. The file is unchanged.
pub fn bind(path: &Path, url: &str, options: Options) -> Result<String, Failure> {
    leave_capture(path, url).map_err(|error| Failure::new(code::ERROR, error.to_string()))?;
    let result = if options.open || options.role.is_some() {
        prepare(path, url, options)
    } else {
        bind_file(path, url, options)
    };
    result.map(str::to_owned).map_err(|error| Failure::new(code::ERROR, error.to_string()))
}

pub(crate) fn leave_capture(path: &Path, url: &str) -> Result<(), capture::CaptureError> {
    let report = |event| {
        if let capture::Event::Notice(path, text) = event {
            host::registry().add_notice(&path, &text);
        }
    };
    let options = capture::Options { report: std::sync::Arc::new(report), ..capture::Options::default() };
    capture::move_to_extension(path, url, options)
}

fn bind_file(path: &Path, url: &str, options: Options) -> Result<&'static str, StreamError> {
    let disk = host::registry().disk();
    replicator::bind_with(disk, path, url, options.bind(), options.client(), &mut |_, _| {}).map(describe)
}

fn describe(bound: Bound) -> &'static str {
    match bound {
        Bound::Already => "already",
        Bound::Created => "created",
        Bound::Existing { .. } => "existing",
    }
}

/// Prints to standard error instead of adding notices, because the thread that logs those may be the one that waits.
fn progress_printer(path: &Path) -> impl FnMut(RestoreProgress) {
    stdio::reserve();
    let mut printed_at = Instant::now();
    move |at| {
        if printed_at.elapsed() >= PROGRESS_INTERVAL {
            printed_at = Instant::now();
            let [done, total] = [at.bytes, at.bytes_total].map(|bytes| bytes.div_ceil(1 << 20));
            let line = format!("highwater: {}: downloaded {done} of {total} MiB\n", path.display());
            drop(std::io::stderr().write_all(line.as_bytes()));
        }
    }
}

/// Binds, restores or catches up, and keeps the options for the process's later connections.
pub(crate) fn prepare(path: &Path, url: &str, options: Options) -> Result<&'static str, StreamError> {
    let registry = host::registry();
    registry.detach_if_stopped(path);
    if options.role.is_some_and(|role| !has_role(&**registry.disk(), path, role)) {
        registry.detach(path, true);
    }
    let wanted = PrepareOptions { bind: options.bind(), timeout: Duration::ZERO, role: options.role };
    let client = || options.clone().client();
    let (prepared, check_error) =
        handover::prepare_with_cause(registry.disk(), path, url, wanted, &client, &mut progress_printer(path))?;
    let done = match prepared {
        Prepared::Bound(bound) => describe(bound),
        Prepared::Unchecked(why) => {
            // An outage is reported only if it lasts.
            if matches!(
                check_error.as_ref().map(StreamError::code),
                Some("unauthorized" | "forbidden" | "ca_file" | "url")
            ) {
                registry.add_notice(path, &format!("opening without the server: {why}"));
            }
            "already"
        }
        Prepared::Replaced => {
            registry.add_notice(path, &handover::REPLACED);
            "already"
        }
        Prepared::Restored(_) => "restored",
        Prepared::CaughtUp(caught_up) => {
            if let Some(set_aside) = caught_up.set_aside {
                registry.add_notice(path, &set_aside);
            }
            "already"
        }
    };
    let Options { token, token_file, ca_file, max_pending_bytes, .. } = options;
    registry.preset(path, Settings { max_pending_bytes, token_file, ca_file, ..Settings::default() }, token);
    Ok(done)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_options_are_rejected() {
        assert_eq!(Options::parse(""), Ok(Options::default()));
        let options = Options::parse(r#"{"page_size": 8192, "token": "hw_1_x"}"#).expect("options");
        assert_eq!(options.bind(), BindOptions { page_size: 8192, auto_vacuum: 0 });
        let refused = Options::parse(r#"{"pagesize": 8192}"#).expect_err("refused");
        assert!(refused.text.contains("unknown field `pagesize`"), "{}", refused.text);
    }
}
