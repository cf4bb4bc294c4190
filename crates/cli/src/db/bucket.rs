//! Lets `protect` and the `db` commands take `s3://` and `file://` URLs.

use crate::exit::{self, Status};
use anyhow::{Context as _, Result};
use highwater_bucket::{Buckets, Settings};
use highwater_server::bucket::read_key;
use highwater_server::object_store;
use std::path::PathBuf;
use std::time::Duration;

/// A longer interval would outlast the gate's default timeout.
const INTERVAL_MAX: Duration = Duration::from_secs(10);
/// Without `--bucket-interval`.
const AVERAGE_INTERVAL: Duration = Duration::from_millis(100);

/// A command that can use a bucket.
#[derive(Debug, clap::Args)]
pub struct WithBucket<A: clap::Args> {
    #[command(flatten)]
    arguments: A,
    /// File of 32 or more random bytes, with which the data in a bucket is encrypted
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
        let buckets = Buckets::install(settings);
        if self.bucket_interval.is_none() {
            buckets.allow_bursts();
        }
        let result = run(self.arguments);
        finish();
        result
    }
}

/// Must precede the exit of a process that has written to a bucket.
pub(super) fn finish() {
    if let Some(buckets) = Buckets::installed() {
        buckets.finish();
    }
}
