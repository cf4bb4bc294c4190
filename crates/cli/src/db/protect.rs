//! `highwater protect`: captures a database, or all the databases in a directory.

use super::capture;
use crate::addresses::{Operand, has_database_extension};
use crate::exit::{self, Status};
use anyhow::Result;
use highwater_client::Nodes;
use highwater_client::backend::Remote;
use highwater_protect::supervisor::Supervisor;
use highwater_protect::{FilesConfig, Target};
use highwater_sqlite::capture::{DirectoryStream, Options, key_flag, quoted};
use highwater_sqlite::engine::Layout;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Where the data is stored: s3://BUCKET/PATH, gs://, az://, file:///PATH, or a stream URL or path on a server
    url: Operand,
    /// Database file, or a directory if it is one or ends with /; restored as needed
    #[arg(value_name = "PATH")]
    file: PathBuf,
    #[command(flatten)]
    flags: capture::Arguments,
    /// Leave out what matches in the directory: a name at any depth, or a path such as /cache, data/.env or **/tmp/*; can be repeated
    #[arg(long, value_name = "GLOB")]
    exclude: Vec<String>,
    /// Protect the directory's other files too, and record deletions. Later starts at this URL keep doing so
    #[arg(long)]
    files: bool,
    /// A larger file uploads in the background, and no response waits for it; `all` waits for every file [default: 32MiB]
    #[arg(long, requires = "files", value_name = "SIZE", value_parser = wait_limit)]
    files_wait: Option<WaitLimit>,
    /// Files whose changes no response waits for; can be repeated, and '' matches none [default: text appended to *.log]
    #[arg(long, requires = "files", value_name = "GLOB")]
    files_log: Vec<String>,
    /// Stop the command's processes, for up to 10 s, to read a file that otherwise changes during every read
    #[arg(long, requires = "files", requires = "command")]
    files_pause: bool,
    /// Replicate each file even if it does not continue its stream, as after you restored a backup
    #[arg(long)]
    adopt: bool,
    /// Timeout in seconds for reaching the server or bucket before the command, and for sending pending commits after it
    #[arg(long, default_value_t = 60)]
    timeout_s: u64,
    /// Other nodes of the same cluster, for failover [env: HIGHWATER_NODES]
    #[arg(long, value_name = "URL,URL")]
    nodes: Option<Nodes>,
    /// The program and its arguments, after --; without one, run until stopped
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

/// `None` for `all`.
#[derive(Debug, Clone, Copy)]
struct WaitLimit(Option<u64>);

fn wait_limit(text: &str) -> Result<WaitLimit, String> {
    if text == "all" {
        return Ok(WaitLimit(None));
    }
    crate::values::size(text).map(|bytes| WaitLimit(Some(bytes))).map_err(|error| format!("{error}; or give `all`"))
}

impl Arguments {
    fn files_config(&self) -> FilesConfig {
        let mut config = FilesConfig::default();
        config.is_wanted = self.files;
        config.may_pause = self.files_pause;
        if let Some(WaitLimit(bytes)) = self.files_wait {
            config.wait_bytes = bytes;
        }
        if !self.files_log.is_empty() {
            config.logs.clone_from(&self.files_log);
            config.are_logs_explicit = true;
        }
        config
    }
}

pub(super) fn is_directory(path: &Path) -> bool {
    path.is_dir() || path.as_os_str().as_encoded_bytes().ends_with(b"/")
}

/// Whether a missing path is a directory that was lost. As a file it would restore nothing, and the program would
/// start without its data.
fn was_directory(url: &str, path: &Path, options: &Options) -> Result<bool> {
    if Layout::of(&super::captured::bound(path)).meta.exists() {
        return Ok(false);
    }
    let exists = |timeout| DirectoryStream::exists(url, &Options { timeout, ..options.clone() }).map_err(exit::of);
    let _waiting = highwater_protect::explain_slow_start(url, path);
    let mut found = exists(Duration::ZERO);
    if let Err(error) = &found {
        if exit::is(error, Status::Later) {
            eprintln!("highwater: the start is waiting: {error}");
        }
        found = exists(options.timeout);
    }
    match found {
        Err(error) if exit::is(&error, Status::Later) => Err(error),
        // The key may be limited to one stream. The start reports any other mistake.
        Ok(false) | Err(_) => Ok(false),
        // A database at that URL would keep the directory from starting again.
        Ok(true) if path.exists() || has_database_extension(&path.to_string_lossy()) => {
            let group = if super::holder::of(url, None).has_server() { "stream" } else { "db" };
            let text = format!(
                "{url} belongs to a directory, so PATH must be that directory. One database needs another URL. If the \
                 directory is no longer used, run `highwater {group} delete {}{}`",
                quoted(format!("{}{}", url.trim_end_matches('/'), DirectoryStream::SUFFIX)),
                key_flag(url)
            );
            Err(exit::with(Status::Wrong, text))
        }
        Ok(true) => Ok(true),
    }
}

/// Both are valid, but rarely meant.
fn warn_of_place(Operand { path: given, url }: &Operand, path: &Path) {
    if given.is_absolute() && given.ancestors().any(|folder| folder.parent().is_some() && folder.is_dir()) {
        eprintln!("highwater: warning: {0} names the stream {url}. For a directory, use file://{0}", given.display());
    }
    let Some(replica) = url.strip_prefix("file://") else { return };
    let replica = percent_encoding::percent_decode_str(replica).decode_utf8_lossy();
    let mut roots = [path.canonicalize(), std::path::absolute(path)].into_iter().flatten();
    if roots.any(|root| Path::new(&*replica).starts_with(root)) {
        eprintln!(
            "highwater: warning: {url} is inside {}, and would be lost with it; use another disk",
            path.display()
        );
    }
}

fn warn_of_key(url: &str, path: &Path) {
    let Some(key) = Remote::of(url).key_file() else { return };
    if path.canonicalize().is_ok_and(|root| key.canonicalize().is_ok_and(|key| key.starts_with(root))) {
        eprintln!(
            "highwater: warning: the key file {} is inside {}, and is lost with this machine. Nothing can be restored \
             without it, so keep a copy elsewhere",
            key.display(),
            path.display()
        );
    }
}

pub fn run(arguments: &Arguments) -> Result<()> {
    // First, because a request to a bucket starts threads, which must inherit the blocked signals.
    let supervisor = Supervisor::start()?;
    let Arguments { url, file, flags, exclude, command, .. } = arguments;
    flags.apply_quiet();
    warn_of_place(url, file);
    warn_of_key(&url.url, file);
    let url = &url.url;
    let timeout = Duration::from_secs(arguments.timeout_s);
    let options = Options { nodes: arguments.nodes.clone(), adopt: arguments.adopt, timeout, ..Options::default() };
    let is_directory = is_directory(file) || was_directory(url, file, &options)?;
    let target = if is_directory { Target::Directory { excluded: exclude.clone() } } else { Target::File };
    if matches!(target, Target::File) && (arguments.files || !exclude.is_empty()) {
        let flag = if arguments.files { "--files" } else { "--exclude" };
        let text = format!("{flag} needs a directory; end {} with a slash if it is one", file.display());
        return Err(exit::with(Status::Wrong, text));
    }
    capture::run(&supervisor, flags, (target, arguments.files_config()), (url, file), command, options)
}
