//! Lets `protect` and the `db` commands take `s3://` and `file://` URLs.

use crate::exit::{self, Status};
use anyhow::{Context as _, Result};
use highwater_bucket::{Buckets, Error, Fault, Settings};
use highwater_client::backend::is_bucket;
use highwater_protect::Contact;
use highwater_server::bucket::read_key;
use highwater_server::object_store;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;

/// A longer interval would outlast the gate's default timeout.
const INTERVAL_MAX: Duration = Duration::from_secs(10);
/// Without `--bucket-interval`.
const AVERAGE_INTERVAL: Duration = Duration::from_millis(100);

static BUCKETS: OnceLock<&'static Buckets> = OnceLock::new();

/// A command that can use a bucket.
#[derive(Debug, clap::Args)]
pub struct WithBucket<A: clap::Args> {
    #[command(flatten)]
    arguments: A,
    /// Encrypt a database in a bucket with this file of 32 or more random bytes
    #[arg(long, global = true, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Least time between two uploads to a bucket while a response waits; a longer one costs less [default: 600 uploads a minute, with bursts]
    #[arg(long, global = true, value_name = "DURATION", value_parser = interval)]
    bucket_interval: Option<Duration>,
}

fn interval(text: &str) -> Result<Duration> {
    let interval = humantime::parse_duration(text.trim()).context("expected a duration such as 100ms or 1s")?;
    anyhow::ensure!(interval <= INTERVAL_MAX, "it must be at most {} s", INTERVAL_MAX.as_secs());
    Ok(interval)
}

impl<A: clap::Args> WithBucket<A> {
    pub fn run(self, run: impl FnOnce(A) -> Result<()>) -> Result<()> {
        // These commands print the names of files, which a program's users may choose.
        crate::output::keep_messages_on_one_line();
        highwater_protect::log_to(|line| eprintln!("highwater: {line}"));
        let read = |file: PathBuf| match read_key(&file) {
            Ok(key) => Ok((key, std::path::absolute(&file).unwrap_or(file))),
            Err(error) => {
                Err(exit::with(Status::Wrong, format!("cannot use --key-file {}: {error:#}", file.display())))
            }
        };
        if self.key_file.is_none() && std::env::var_os("HIGHWATER_KEY_FILE").is_some_and(|file| !file.is_empty()) {
            eprintln!("highwater: warning: HIGHWATER_KEY_FILE is ignored, and encrypts nothing; use --key-file");
        }
        let settings = Settings {
            key: self.key_file.map(read).transpose()?,
            interval: self.bucket_interval.unwrap_or(AVERAGE_INTERVAL),
            open_s3: |bucket| object_store::open_for_databases(bucket).map_err(|error| format!("{error:#}")),
            warn: |text| eprintln!("highwater: {text}"),
        };
        let buckets = BUCKETS.get_or_init(|| Buckets::install(settings));
        if self.bucket_interval.is_none() {
            buckets.allow_bursts();
        }
        let result = run(self.arguments);
        finish();
        result
    }
}

pub(super) fn buckets() -> &'static Buckets {
    BUCKETS.get().expect("every command that takes a database's URL is a `WithBucket`")
}

/// Must precede the exit of a process that has written to a bucket.
pub(super) fn finish() {
    buckets().finish();
}

/// Gives an error its URL and exit status.
pub(super) fn failure(url: &str, error: &Error) -> anyhow::Error {
    match error {
        // It names the URL itself, unless that holds a secret.
        Error::Setup(text) => exit::with(Status::Wrong, text.clone()),
        _ if error.is_mistake() => exit::with(Status::Wrong, format!("{url}: {error}")),
        _ if error.is_temporary() => exit::with(Status::Later, format!("{url}: {error}")),
        Error::NotFound => exit::with(Status::NotFound, format!("{url}: {error}")),
        _ => exit::with(Status::Failed, format!("{url}: {error}")),
    }
}

/// Fails for a mistake. An outage or damage is left to the command, which may be able to go on.
fn unless_mistaken(url: &str, result: Result<(), Error>) -> Result<bool> {
    match result {
        Err(error) if error.is_mistake() || matches!(error, Error::Request(Fault::Denied(_))) => {
            Err(failure(url, &error))
        }
        result => Ok(result.is_ok()),
    }
}

/// `None` for a server's URL.
pub(super) fn holding(url: &str) -> Option<&'static Buckets> {
    is_bucket(url).then(buckets)
}

/// Checks the settings and the key, if the URL is a bucket's.
pub(super) fn contact(url: &str) -> Result<Contact> {
    let Some(buckets) = holding(url) else { return Ok(Contact::Untried) };
    let responds = unless_mistaken(url, buckets.check_key(url))?;
    Ok(if responds { Contact::Responded } else { Contact::Failed })
}

/// Like [`contact`]. The inner error says why the credentials may not read, or may not write.
pub(super) fn contact_unless_denied(url: &str) -> Result<Result<Contact, String>> {
    let read = buckets().check_key(url);
    // A directory's probe would write into a bare mount point.
    let written = if read.is_ok() && !url.starts_with("file://") { buckets().probe(url) } else { read.clone() };
    if let Err(Error::Request(Fault::Denied(why))) = written {
        return Ok(Err(why));
    }
    Ok(Ok(if unless_mistaken(url, read)? { Contact::Responded } else { Contact::Failed }))
}

pub(super) fn check(url: &str) -> Result<()> {
    contact(url).map(drop)
}

/// Checks that the provider of a bucket that has responded enforces conditions.
pub(super) fn probe(url: &str) -> Result<()> {
    unless_mistaken(url, buckets().probe(url)).map(drop)
}

/// Like [`check`], for the URL that a database is about to be replicated to.
pub(super) fn check_target(url: &str) -> Result<()> {
    if contact(url)? == Contact::Responded { probe(url) } else { Ok(()) }
}

/// Encrypts the streams at and below `url` with another key than `--key-file`.
pub(super) fn use_new_key(url: &str, file: &std::path::Path) -> Result<()> {
    let wrong = |why: String| exit::with(Status::Wrong, format!("cannot use --new-key-file {}: {why}", file.display()));
    let buckets = holding(url).ok_or_else(|| wrong(format!("it encrypts a bucket, but {url} is on a server")))?;
    let key = read_key(file).map_err(|error| wrong(format!("{error:#}")))?;
    buckets.use_key_below(url, key).map_err(|error| failure(url, &error))
}

/// A user who gives a key expects encryption, which a server's stream does not have.
pub(super) fn refuse_unused_key(url: &str) -> Result<()> {
    use highwater_client::backend::Buckets as _;
    if holding(url).is_some() || buckets().key_file().is_none() {
        return Ok(());
    }
    Err(exit::with(Status::Wrong, format!("--key-file encrypts a database in a bucket, but {url} is on a server")))
}

/// `what` names a feature that a bucket lacks, and `instead` is a sentence about the alternative.
pub(super) fn require_server(url: &str, what: &str, instead: &str) -> Result<()> {
    if holding(url).is_some() {
        Err(exit::with(Status::Wrong, format!("{what} needs a server, not a bucket. {instead}")))
    } else {
        Ok(())
    }
}

pub(super) fn refuse_extension(url: &str) -> Result<()> {
    require_server(url, "the extension", "Run the program unchanged under `highwater protect` instead")
}
