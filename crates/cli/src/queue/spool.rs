//! `highwater spool`: manages spools. A spool stores and replicates a set of queues, and a copy is one of its replicas.

use super::arguments::SpoolCommand as Command;
use super::print;
use crate::{output, response};
use anyhow::{Context as _, Result};
use highwater_client::queue::{Body, Method, NewMessage, Queues, segment};
use highwater_disk::OsDisk;
use highwater_node::handle::cluster::ClusterStatus;
use highwater_node::handle::queues::DivergedCopy;
use highwater_node::problems::{ADD_WITNESS, losses};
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
            print_guarantee(queues, replicas, sync);
            created
        }
        Command::List => return response::print(&queues.get("/v1/spools")?, json, print::spools),
        Command::Show { name } => {
            let shown = queues.get(&path(&name))?;
            if shown["primary"].is_null() && cluster_status(queues).is_some_and(|status| lacks_majority(&status)) {
                eprintln!(
                    "highwater: this node cannot reach a majority of the control group, so it shows no primary even if \
                     one runs. Start the missing nodes. Meanwhile only queues with `receiveWithoutMajority` deliver"
                );
            }
            shown
        }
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

fn print_guarantee(queues: &Queues, replicas: u8, sync: u8) {
    let guarantee = durability_guarantee(replicas, sync);
    let status = if replicas > 1 { cluster_status(queues) } else { None };
    let lacks_witness = if replicas == 2 { status.as_ref().map(ClusterStatus::needs_witness) } else { Some(false) };
    let subject = match lacks_witness {
        Some(false) if status.as_ref().is_some_and(is_majority_at_risk) => {
            return eprintln!(
                "A spool needs a majority of the control group, which cannot lose another node now. The spool would then \
                 reject sends and receives; see `highwater cluster status`.\n\
                 If a node is lost once the cluster is healthy, {guarantee}."
            );
        }
        Some(false) => return eprintln!("If a node is lost, {guarantee}."),
        Some(true) => "This cluster has only two nodes, so",
        None => "If the cluster has only two nodes,",
    };
    eprintln!(
        "A spool needs a majority of the control group. {subject} the spool rejects sends and receives while either is \
         down. Add a witness on a third machine:\n  {ADD_WITNESS}\n\
         If a node is lost from a cluster with a witness or a third node, {guarantee}."
    );
}

/// `None` if the status, which needs an admin key and listener, cannot be read. That is no failure of the command.
fn cluster_status(queues: &Queues) -> Option<ClusterStatus> {
    let status = queues.get(crate::cluster::status::PATH).ok()?;
    response::parse(&status).ok()
}

fn lacks_majority(status: &ClusterStatus) -> bool {
    status.problems.iter().flatten().any(|problem| problem.code == "no_majority")
}

/// Whether `if_lost` predicts that the loss of some node stops the control group.
fn is_majority_at_risk(status: &ClusterStatus) -> bool {
    // The list of losses has a limit, which spools could fill.
    let mut status = status.clone();
    status.spools.clear();
    status
        .nodes
        .iter()
        .flat_map(|node| losses(&status, &[node.id]))
        .any(|loss| loss.scope == "control" && loss.stops_writes)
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
