//! `highwater cluster recover`, which turns a surviving member into a single node after a majority is lost for good,
//! and `highwater cluster export-lost`.

use super::arguments::Recover;
use crate::exit::{self, Status};
use crate::output::{self, Progress};
use crate::serve;
use anyhow::{Context as _, Result};
use highwater_disk::{Disk, OsDisk, SystemRandom};
use highwater_node::disaster_recovery::{Plan, Relisted, Skipped, Source};
use highwater_node::divergent;
use serde_json::json;
use std::path::Path;
use std::sync::Arc;

const WARNING: &str = "nothing was recovered. Recovery loses acknowledged writes that reached only the lost nodes, \
    including key revocations, and may keep writes that were never acknowledged. Every stream gets a new history, so \
    database owners stop. If a majority can be started again, do that instead. Otherwise stop all nodes for good, name \
    every other survivor with --from, and repeat with --accept-loss";

pub fn run(Recover { data, from, config, accept_loss, json }: Recover) -> Result<()> {
    for directory in from.iter().chain([&data]) {
        if serve::data::in_use(directory)? {
            return Err(exit::with(Status::Later, format!("{} is in use. Stop its server first", directory.display())));
        }
    }
    let flags = [("data".to_owned(), data.display().to_string())].into();
    let config = serve::config(&serve::settings(config.as_deref(), &flags)?)?;
    let disk: Arc<dyn Disk> = Arc::new(OsDisk::private_in(&data));
    eprintln!("verifying and comparing the survivors' replicas");
    let plan = Plan::new(&config, &from, &disk, &mut SystemRandom)?;
    let choices = Vec::from_iter(plan.choices().cloned());
    let relisted = plan.relisted().to_vec();
    let pds_elsewhere = plan.pds_elsewhere();
    if accept_loss {
        let mut progress = Progress::new("copying");
        let done = plan.execute(&mut SystemRandom, &mut |copied, total| progress.set(copied, total));
        done.context("the recovery is incomplete; fix the cause and repeat the command")?;
    }
    if json {
        output::json(&json!({
            "recovered": accept_loss,
            "partitions": choices,
            "relisted_queues": relisted,
            "pds_elsewhere": pds_elsewhere,
        }))?;
    } else {
        output::table(&Vec::from_iter(choices.iter().map(|choice| (&*choice.name, describe(&choice.source)))))?;
    }
    for choice in &choices {
        for Skipped { node, reason, kept } in &choice.skipped {
            eprintln!(
                "{} of node {node} may hold more, but is not used: {reason}. Recovery keeps it in {kept}.",
                choice.name
            );
        }
    }
    for Relisted { account, queue, spool, .. } in &relisted {
        let owner = if account.is_empty() { String::new() } else { format!(" of account {account}") };
        eprintln!("Queue {queue}{owner} is in spool {spool}, where no survivor lists it. Recovery lists it again.");
    }
    if let Some(node) = pds_elsewhere {
        eprintln!(
            "No survivor has the PDS, which node {node} created. If it had accounts, restore it with `highwater pds restore`."
        );
    }
    if !accept_loss {
        return Err(exit::with(Status::Wrong, WARNING));
    }
    eprintln!(
        "{} is now a single node. Start it, run `highwater cluster init`, and join the other machines with empty \
         directories. Never start their old directories again. Spools with numSync above 0 confirm no write until then, unless you run \
         `highwater cluster accept-single-copy`.",
        data.display()
    );
    Ok(())
}

pub fn export_lost(directory: &Path, to: &Path) -> Result<()> {
    let directory = directory.canonicalize().with_context(|| format!("cannot open {}", directory.display()))?;
    let disk: Arc<dyn Disk> = Arc::new(OsDisk::private_in(to));
    let mut progress = Progress::new("copying");
    divergent::export(&disk, &directory, to, &mut SystemRandom, &mut |copied, total| progress.set(copied, total))?;
    eprintln!("Next: highwater serve --data {} --listen 127.0.0.1:14437", to.display());
    Ok(())
}

fn describe(source: &Source) -> String {
    match source {
        Source::Replica { node, index } => format!("from node {node}, through entry {index}"),
        Source::Empty => "LOST: no survivor has a usable replica, so it starts empty".to_owned(),
        Source::Corrupt { reason } => format!("CORRUPT: no survivor has an intact replica: {reason}"),
    }
}
