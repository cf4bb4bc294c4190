//! `highwater db bind`: sets up a SQLite file to replicate its commits to a stream. Such a file is called bound.

use super::local::disk;
use crate::exit;
use crate::output::{self, Progress};
use anyhow::Result;
use highwater_sqlite::bind::{BindOptions, Bound};
use highwater_sqlite::outbox::detect::file_may_have_outbox;
use highwater_sqlite::replicator::ConnectOptions;
use highwater_sqlite::replicator::{self};
use serde_json::json;
use std::path::Path;

/// Binds `file` to the stream at `url`.
pub fn run(
    file: &Path,
    url: &str,
    page_size: Option<u32>,
    auto_vacuum: Option<&str>,
    client: ConnectOptions,
    json: bool,
) -> Result<()> {
    super::captured::move_to_extension(file, url)?;
    let default = BindOptions::default();
    let options = BindOptions {
        page_size: page_size.unwrap_or(default.page_size),
        auto_vacuum: match auto_vacuum {
            Some("full") => 1,
            Some("incremental") => 2,
            _ => 0,
        },
    };
    let mut progress = Progress::new("logging");
    let page_bytes = u64::from(options.page_size);
    let mut report = |done: u64, total: u64| progress.set(done * page_bytes, total * page_bytes);
    let bound = replicator::bind_with(&disk(), file, url, options, client, &mut report).map_err(exit::of)?;
    drop(progress);
    if matches!(bound, Bound::Existing { .. }) && file_may_have_outbox(&*disk(), file).unwrap_or(false) {
        eprintln!(
            "highwater: {} has an outbox, and sends the rows in it when it is next opened. Jobs that it sent earlier are \
             not sent again, so a server that was restored from a backup lacks those since the backup",
            file.display()
        );
    }
    let (state, pages) = match bound {
        Bound::Already => ("already", None),
        Bound::Created => ("created", None),
        Bound::Existing { pages } => ("existing", Some(pages)),
    };
    if json {
        return output::json(&json!({ "path": file, "url": url, "bound": state, "pages": pages }));
    }
    let file = file.display();
    match bound {
        Bound::Already => println!("{file} is already bound to {url}"),
        Bound::Created => println!("{file} is new and bound to {url}"),
        Bound::Existing { pages } => println!(
            "{file} is bound to {url}; its {pages} pages will be sent when it is next opened, or by `highwater db push \
             {file}`"
        ),
    }
    Ok(())
}
