//! The settings of the off-site backup.

use super::{Key, Settings};
use crate::units;
use anyhow::{Context as _, Result, bail};
use highwater_node::offsite::{Bucket, Options, Sizes};
use std::path::Path;

pub const KEYS: [Key; 5] = [
    Key {
        name: "offsite",
        default: "",
        help: "Where to back up continuously: s3://bucket/prefix (or gs:// or az://) in a build with S3 support, or an existing directory",
    },
    Key {
        name: "offsite_key_file",
        default: "",
        help: "File of at least 32 random bytes that encrypts the off-site backup; keep a copy elsewhere",
    },
    Key {
        name: "offsite_unencrypted",
        default: "false",
        help: "Allow an off-site backup without a key: true or false",
    },
    Key {
        name: "offsite_interval",
        default: "10s",
        help: "Time between uploads to the off-site backup, from 100ms to 1d",
    },
    Key {
        name: "offsite_keep",
        default: "7d",
        help: "How long off-site restore points stay, at least 1s; the newest always stays",
    },
];

impl Settings {
    /// The off-site backup, if one is set.
    ///
    /// # Errors
    /// If its location, key or times are invalid.
    pub fn offsite(&self) -> Result<Option<(Bucket, Options)>> {
        let interval_ms = self.milliseconds("offsite_interval")?;
        if !(100..=86_400_000).contains(&interval_ms) {
            bail!("offsite_interval = {:?} is not between 100ms and 1d", self.text("offsite_interval"));
        }
        let keep_ms = self.milliseconds("offsite_keep")?;
        if keep_ms < 1_000 {
            bail!("offsite_keep = {:?} is below 1s", self.text("offsite_keep"));
        }
        let is_unencrypted = self.text("offsite_unencrypted").parse().context("offsite_unencrypted")?;
        let location = self.text("offsite").trim();
        if location.is_empty() {
            return Ok(None);
        }
        let key_file = Some(self.text("offsite_key_file")).filter(|path| !path.is_empty()).map(Path::new);
        crate::bucket::check_encryption(key_file, is_unencrypted)?;
        let bucket = crate::bucket::open_for(location, key_file, false)?;
        let data = std::path::absolute(self.data())?;
        if bucket.url().strip_prefix("file://").is_some_and(|folder| Path::new(folder).starts_with(data)) {
            bail!("offsite = {location:?} is inside the data directory, and would be lost with it");
        }
        Ok(Some((bucket, Options { interval_ms, keep_ms, sizes: Sizes::default() })))
    }

    fn milliseconds(&self, name: &str) -> Result<u64> {
        let text = self.text(name);
        units::duration(text, ("milliseconds", 1)).map_err(|why| anyhow::anyhow!("{name} = {text:?}: {why}"))
    }
}
