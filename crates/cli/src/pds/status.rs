//! `highwater pds status`.

use super::account_api;
use crate::manage::arguments::Target;
use crate::manage::{Server, columns, text};
use crate::{output, response};
use anyhow::Result;
use highwater_api::pds_status::{Firehose, RelayBudget, Restore, Status, Witness};

const PATH: &str = "/v1/pds/status";

pub fn fetch(server: &Server) -> Result<Status> {
    response::parse(&server.get(PATH)?)
}

pub fn run(target: &Target) -> Result<()> {
    response::print(&Server::new(target)?.get(PATH)?, target.json, print)
}

fn print(status: Status) -> Result<()> {
    let Status { stream, accounts, store, .. } = &status;
    let positions = accounts.by_position.iter();
    let positions: Vec<String> =
        positions.filter(|(_, count)| **count != 0).map(|(word, count)| format!("{word} {count}")).collect();
    let gaps: Vec<String> = stream.gaps.iter().map(|gap| format!("{}..{}", gap[0], gap[1])).collect();
    output::table(&[
        ("zone", text(&status.zone)),
        ("reached at", text(&status.public_url)),
        ("accounts", format!("{}; relay limit {}", accounts.count, accounts.limit)),
        ("by status", if positions.is_empty() { "none".to_owned() } else { positions.join(", ") }),
        ("unannounced accounts", text(&accounts.unannounced)),
        ("oldest event", text(&stream.oldest)),
        ("newest event", text(&stream.newest)),
        ("ceiling", text(&stream.ceiling)),
        ("gaps", if gaps.is_empty() { "none".to_owned() } else { gaps.join(", ") }),
        ("events kept", format!("{} in {}", stream.events, output::bytes(stream.bytes))),
        ("events this hour", describe_budget(&status.relay_budget)),
        ("log", output::bytes(status.log.bytes)),
        ("store", format!("{}, {} of it dead", output::bytes(store.bytes), output::bytes(store.dead_bytes))),
        (
            "checkpoints",
            store.checkpoint_error.as_deref().map_or(text(&store.checkpoints), |why| format!("failing: {why}")),
        ),
        ("scrub faults", text(&status.scrub.faults)),
        ("account memory", output::bytes(status.memory_bytes)),
        ("restore", status.restore.as_ref().map_or("never".to_owned(), describe_restore)),
        ("witness", describe_witness(&status.witness)),
        ("crawl request pending", crawl_advice(&status).to_owned()),
    ])?;
    if let Some(failure) = status.failed.as_deref() {
        eprintln!("highwater: the PDS has stopped accepting writes: {failure}");
    }
    for warning in &status.warnings {
        eprintln!("highwater: {}", text(warning));
    }
    print_status_lists(&status)
}

/// Describes whether and how a crawl must be requested.
fn crawl_advice(status: &Status) -> &'static str {
    match (status.poke_pending, status.relays.is_empty()) {
        (false, _) => "no",
        (true, false) => "yes: highwater pds announce",
        (true, true) => "yes, but pds.relays is empty: set it, restart, then run highwater pds announce",
    }
}

fn list<T>(items: &[T], heading: &[&str], row: impl Fn(&T) -> Vec<String>) -> Result<()> {
    if items.is_empty() {
        return Ok(());
    }
    println!();
    columns(heading, &Vec::from_iter(items.iter().map(row)))
}

/// The number of events after a cursor. Numbers that a restore skipped are not events.
fn events_after(stream: &Firehose, cursor: u64) -> u64 {
    let skipped = stream.gaps.iter().map(|[below, end]| stream.newest.min(*end).saturating_sub(cursor.max(*below)));
    stream.newest.saturating_sub(cursor).saturating_sub(skipped.sum())
}

/// Prints the relays, unannounced accounts and subscribers below the status table.
fn print_status_lists(status: &Status) -> Result<()> {
    list(
        &status.relays,
        &["RELAY", "SAYS", "CHECKED", "AT", "BEHIND", "ACCOUNTS", "LAST ASKED", "MESSAGE"],
        |relay| {
            vec![
                text(&relay.url),
                text(&relay.status),
                text(&relay.checked_ms.map(output::time)),
                text(&relay.seq),
                text(&relay.seq.map(|cursor| events_after(&status.stream, cursor))),
                text(&relay.accounts),
                text(&relay.asked_ms.map(output::time)),
                text(&relay.message),
            ]
        },
    )?;
    list(&status.accounts.unannounced_listed, &["UNANNOUNCED ACCOUNT", "POSITION", "ANNOUNCED"], |one| {
        vec![text(&one.handle), account_api::position(&one.position), account_api::position(&one.announced)]
    })?;
    list(&status.subscribers, &["SUBSCRIBER", "AT", "BEHIND", "STATE"], |one| {
        vec![text(&one.address), text(&one.at), text(&one.behind), text(&one.state)]
    })
}

fn describe_budget(budget: &RelayBudget) -> String {
    let share =
        budget.busiest_handle.as_deref().map(|handle| format!(", {} by {handle}", text(&budget.busiest_events)));
    format!("{}{}; relay limit {}", text(&budget.events), share.unwrap_or_default(), text(&budget.limit))
}

fn describe_restore(restore: &Restore) -> String {
    let done = if restore.done { "done" } else { "in progress" };
    format!("{} {done}, {} accounts, report {}", text(&restore.id), restore.accounts, text(&restore.report))
}

/// Describes the witness file, which records the highest sequence number issued. It is kept outside the data volume, so
/// that a restore of the volume does not reuse numbers.
fn describe_witness(witness: &Witness) -> String {
    match (witness.error.as_deref(), witness.path.as_deref()) {
        (Some(error), _) => format!("NOT WRITTEN, so a restore could reuse sequence numbers: {error}"),
        (None, Some(path)) => path.to_owned(),
        (None, None) => "none outside the volume: set pds.witness_path".to_owned(),
    }
}
