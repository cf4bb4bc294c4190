//! Makes a start's first reads of a bucket beside its probe. None of them depends on another.

use crate::config::{Catalog, Config};
use crate::error::Result;
use crate::member::Named;
use crate::ownership::Ownership;
use highwater_base::Lock as _;
use highwater_sqlite::capture::{DirectoryStream, Options, holds_database};
use std::thread::Builder;
use std::time::Duration;

/// Returns the probe's result. `name` is `None` for a directory.
pub(super) fn probe_and_read(
    config: &Config,
    catalog: &(dyn Catalog + Sync),
    ownership: &Ownership,
    name: Option<&Named>,
    may_start_empty: bool,
) -> Result<()> {
    let once = &Options { timeout: Duration::ZERO, ..config.options.clone() };
    let mut reads: Vec<Box<dyn FnOnce() + Send + '_>> = vec![Box::new(|| ownership.read_record_ahead())];
    // The process remembers the ends of the streams that it is going to claim.
    match name {
        Some(name) => reads.push(Box::new(|| drop(holds_database(&name.url, once)))),
        None => reads.push(Box::new(|| drop(DirectoryStream::new(&ownership.url, once).map(|it| it.read_ahead())))),
    }
    // An adoption may first rebuild a lost root, which changes the listing.
    if name.is_none() && !config.options.adopt {
        reads.push(Box::new(|| *ownership.ahead.listing.locked() = catalog.list(&ownership.url).ok()));
    }
    // A URL with a deployment's name needs nothing from above.
    if name.is_some() && config.deployment.is_none() {
        reads.push(Box::new(|| ownership.read_above_ahead(once)));
    }
    if may_start_empty {
        reads.push(Box::new(|| {
            if let Ok(has_replica) = catalog.has_litestream_replica(&ownership.url) {
                ownership.ahead.has_litestream_replica.get_or_init(|| has_replica);
            }
        }));
    }
    std::thread::scope(|scope| {
        for read in reads {
            // The step that needs a read repeats it if it has failed or got no thread, and reports the error.
            drop(Builder::new().spawn_scoped(scope, read));
        }
        catalog.probe(&ownership.url)
    })
}
