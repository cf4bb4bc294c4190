//! `highwater spool`: manages spools. A spool stores and replicates a set of queues, and a copy is one of its replicas.

use super::arguments::SpoolCommand as Command;
use super::print;
use crate::{output, response};
use anyhow::{Context as _, Result};
use highwater_client::queue::{Body, Method, NewMessage, Queues, segment};
use highwater_disk::OsDisk;
use highwater_node::handle::cluster::ClusterStatus;
use highwater_node::handle::queues::DivergedCopy;
use highwater_node::problems::ADD_WITNESS;
use highwater_queue::Content;
use serde_json::{Value, json};
use std::path::Path;
use std::sync::Arc;

pub fn run(command: Command, queues: &Queues, json: bool) -> Result<()> {
    let path = |name: &str| format!("/v1/spools/{}", segment(name));
    let operate = |name: &str, action: &str, body| {
        let started = queues.request(Method::POST, &format!("/v1/admin/spools/{}/{action}", segment(name)), &body);
        if started.is_ok() {
            eprintln!("Started. Follow it with `highwater spool show {name}`.");
        }
        started
    };
    let spool = match command {
        Command::Create { name, replicas, sync } => {
            let body = json!({"name": name, "numReplicas": replicas, "numSync": sync});
            let created = queues.request(Method::POST, "/v1/spools", &body)?;
            eprintln!("If a node is lost, {}.", durability_guarantee(replicas, sync));
            if replicas == 2 {
                warn_of_missing_witness(queues);
            }
            created
        }
        Command::List => return response::print(&queues.get("/v1/spools")?, json, print::spools),
        Command::Show { name } => queues.get(&path(&name))?,
        Command::Delete { name } => {
            return print::fields(&queues.request(Method::DELETE, &path(&name), &Value::Null)?, json);
        }
        Command::Handover { name, to } => operate(&name, "handover", json!({"to": to}))?,
        Command::Promote { name, accept_loss } => operate(&name, "promote", json!({"acceptLoss": accept_loss}))?,
        Command::ReplaceCopy { name, node, to } => {
            operate(&name, &format!("copies/{node}/replace"), json!({"to": to}))?
        }
        Command::ExportLost { directory } => {
            return export(&directory).with_context(|| directory.display().to_string());
        }
    };
    print::fields(&spool, json)?;
    if json { Ok(()) } else { print::copies_and_history(&response::parse(&spool)?) }
}

fn warn_of_missing_witness(queues: &Queues) {
    // The status needs an admin key and listener. The spool exists, so a failure here is none of the command's.
    let status = queues.get(crate::cluster::status::PATH).ok();
    let subject = match status.and_then(|status| response::parse::<ClusterStatus>(&status).ok()) {
        Some(status) if !status.needs_witness() => return,
        Some(_) => "This cluster has only two nodes, so",
        None => "If the cluster has only two nodes,",
    };
    eprintln!(
        "That needs a majority of the control group. {subject} the spool rejects sends and receives while either is \
         down. Add a witness on a third machine:\n  {ADD_WITNESS}"
    );
}

fn durability_guarantee(replicas: u8, sync: u8) -> &'static str {
    match (replicas, sync) {
        (1, _) => "the spool waits for it to return; if its disk is lost, so is the data",
        (_, 0) => "writes continue, but the latest acknowledged writes can be lost",
        _ if replicas - sync >= 2 => "writes continue and no acknowledged write is lost",
        _ => "no acknowledged write is lost, but sends and settles wait until it is back or replaced",
    }
}

/// Prints the messages of a diverged copy as JSON lines. Each line's `message` is a request body that sends it again.
fn export(directory: &Path) -> Result<()> {
    let mut copy = DivergedCopy::open(Arc::new(OsDisk::new()), &directory.canonicalize()?)?;
    while let Some((queue, page)) = copy.next_page()? {
        for one in page {
            let Content { sent_at, priority, key, unique_key, group, attributes, body, binary, .. } = one.content;
            let body = if binary { Body::binary(&body) } else { Body::new(body) };
            let mut message =
                NewMessage { body, key, group, priority, attributes, delay_seconds: None, ttl_seconds: None };
            if let Some(key) = unique_key {
                message = message.with_unique_key(key);
            }
            output::json(
                &json!({"queue": queue, "id": one.id.to_string(), "sentAt": output::time(sent_at.0), "message": message}),
            )?;
        }
    }
    Ok(())
}
