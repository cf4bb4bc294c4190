//! `highwater db follow`: keeps a read-only replica of a database up to date from its stream.

use super::local::disk;
use super::privacy::Privacy;
use super::times;
use crate::exit::{self, Status};
use crate::output::Progress;
use anyhow::Result;
use highwater_sqlite::follow::{Event, follow_with};
use highwater_sqlite::replicator::ConnectOptions;
use serde_json::json;
use std::path::Path;

pub fn run(url: &str, file: &Path, client: ConnectOptions, json: bool) -> Result<()> {
    let (mut progress, mut healthy) = (None, None);
    let mut kept = |copy: &Path| {
        eprintln!(
            "the server was restored and may lack commits that the replica has; they are kept in {}",
            copy.display()
        );
    };
    let mut report = |event| match event {
        Event::Loading(at) => progress.get_or_insert_with(|| Progress::new("loading")).set(at.bytes, at.bytes_total),
        Event::Retrying(error) => {
            if healthy.replace(false) != Some(false) {
                eprintln!("retrying: {error}");
            }
        }
        Event::Applied(at) => {
            progress = None;
            if healthy.replace(true) != Some(true) {
                eprintln!("{} holds commit {}; following {url}", file.display(), at.lsn);
            }
            if json {
                println!("{}", json!({ "commit": at.lsn, "time": times::show(at.time) }));
            }
        }
    };
    // A follower waits for its stream.
    let _privacy = loop {
        match Privacy::of_original(url, file, client.nodes.clone()) {
            Err(error) if exit::is(&error, Status::Later) => eprintln!("retrying: {error}"),
            privacy => break privacy?,
        }
    };
    let Err(error) = follow_with(&disk(), url, file, client, &mut report, &mut kept);
    Err(exit::of(error))
}
