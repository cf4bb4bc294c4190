//! The flags of the commands that read or write a bucket.

use clap::Args;
use highwater_base::Millis;
use std::path::PathBuf;

#[derive(Debug, Args)]
pub struct KeyArguments {
    /// File with the key of an off-site backup
    #[arg(long, value_name = "FILE", env = "HIGHWATER_OFFSITE_KEY_FILE")]
    pub offsite_key_file: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub struct PointArguments {
    /// Use the last state up to this time, such as "2026-03-01 14:30" (UTC) or "10m ago". Of an off-site backup that
    /// is a restore point, or with --database a commit
    #[arg(long, value_name = "TIME", value_parser = crate::db::times::restore_time)]
    pub at: Option<Millis>,
    /// Use this restore point of `highwater backup list`
    #[arg(long, value_name = "ID", conflicts_with = "at")]
    pub point: Option<String>,
    #[command(flatten)]
    pub key: KeyArguments,
}
