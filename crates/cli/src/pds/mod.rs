//! The `highwater pds` commands.

mod account;
pub mod arguments;
mod backups;
mod follow;
mod identity;
mod import;
mod repair;
mod restored;

pub use backups::check;

use crate::exit::{self, Status};
use crate::manage::arguments::Target;
use crate::manage::{Server, columns, text};
use crate::output;
use anyhow::Result;
use arguments::PdsCommand;
use highwater_client::Verb;
use highwater_disk::{OsDisk, SystemRandom};
use highwater_host::SecretCipher as _;
use highwater_host::key_file::{KeyFile, KeyFileError};
use serde_json::{Value, json};
use std::path::Path;

pub use restored::{Lost, mark as mark_restored};

/// Runs one command.
pub fn run(command: PdsCommand) -> Result<()> {
    match command {
        PdsCommand::Account(command) => account::run(command),
        PdsCommand::Invite { uses, target } => identity::invite(uses, &target),
        PdsCommand::Repair { from, dry_run, target } => repair::run(from.as_deref(), dry_run, &target),
        PdsCommand::Status { target } => status(&target),
        PdsCommand::Announce { resync, force, yes, target } => announce(resync, force, yes, &target),
        PdsCommand::MarkRestored { data, min_rev, min_seq, json } => {
            restored::run(&data, &restored::lost(min_rev.as_deref(), min_seq)?, json)
        }
        PdsCommand::Forget { data, min_seq, yes, json } => {
            restored::forget(&data, restored::lost(None, min_seq)?.min_seq, yes, json)
        }
        PdsCommand::Backup { to, target } => backups::backup(&to, &target),
        PdsCommand::Restore { backup, data, min_rev, min_seq, encryption_file, json } => {
            let lost = restored::lost(min_rev.as_deref(), min_seq)?;
            backups::restore(&backup, &data, &lost, encryption_file.as_deref(), json)
        }
        PdsCommand::Verify { directory, encryption_file, json } => {
            backups::verify(&directory, encryption_file.as_deref(), json)
        }
        PdsCommand::NewKey { file, json } => new_key(&file, json),
        PdsCommand::Follow(arguments) => follow::run(&arguments),
    }
}

/// Waits for `word` on standard input.
fn confirm(word: &str, nothing: &str) -> Result<()> {
    crate::confirm::by_typing(&format!("Type {word} to continue:"), word, nothing)
}

fn new_key(file: &Path, json: bool) -> Result<()> {
    let created = KeyFile::create(&OsDisk::private(), file, &mut SystemRandom).map_err(|error| {
        let status = if matches!(error, KeyFileError::Exists(_)) { Status::Wrong } else { Status::Failed };
        exit::with(status, error.to_string())
    })?;
    let id = format!("{:016x}", created.id());
    if json {
        return output::json(&json!({ "file": file, "id": id }));
    }
    println!("{}: key {id}", file.display());
    eprintln!(
        "highwater: losing this file loses every account's signing key; back it up separately from the data directory"
    );
    Ok(())
}

fn status(target: &Target) -> Result<()> {
    let status = Server::new(target)?.get("/v1/pds/status")?;
    if target.json {
        return output::json(&status);
    }
    let (stream, accounts) = (&status["stream"], &status["accounts"]);
    let count = |value: &Value| output::bytes(value.as_u64().unwrap_or(0));
    let positions = accounts["by_position"].as_object().into_iter().flatten();
    let positions: Vec<String> =
        positions.filter(|(_, count)| **count != 0).map(|(word, count)| format!("{word} {count}")).collect();
    let store = &status["store"];
    let gaps: Vec<String> =
        stream["gaps"].as_array().into_iter().flatten().map(|gap| format!("{}..{}", gap[0], gap[1])).collect();
    output::table(&[
        ("zone", text(&status["zone"])),
        ("reached at", text(&status["public_url"])),
        ("accounts", format!("{}; relay limit {}", accounts["count"], accounts["limit"])),
        ("by status", if positions.is_empty() { "none".to_owned() } else { positions.join(", ") }),
        ("unannounced accounts", text(&accounts["unannounced"])),
        ("oldest event", text(&stream["oldest"])),
        ("newest event", text(&stream["newest"])),
        ("ceiling", text(&stream["ceiling"])),
        ("gaps", if gaps.is_empty() { "none".to_owned() } else { gaps.join(", ") }),
        ("events kept", format!("{} in {}", stream["events"], count(&stream["bytes"]))),
        ("events this hour", describe_budget(&status["relay_budget"])),
        ("log", count(&status["log"]["bytes"])),
        ("store", format!("{}, {} of it dead", count(&store["bytes"]), count(&store["dead_bytes"]))),
        (
            "checkpoints",
            store["checkpoint_error"].as_str().map_or(text(&store["checkpoints"]), |why| format!("failing: {why}")),
        ),
        ("scrub faults", text(&status["scrub"]["faults"])),
        ("account memory", count(&status["memory_bytes"])),
        ("restore", describe_restore(&status["restore"])),
        ("witness", describe_witness(&status["witness"])),
        ("crawl request pending", crawl_advice(&status).to_owned()),
    ])?;
    if let Some(failure) = status["failed"].as_str() {
        eprintln!("highwater: the PDS has stopped accepting writes: {failure}");
    }
    for warning in status["warnings"].as_array().into_iter().flatten() {
        eprintln!("highwater: {}", text(warning));
    }
    print_status_lists(&status)
}

/// Describes whether and how a crawl must be requested.
fn crawl_advice(status: &Value) -> &'static str {
    match (status["poke_pending"] == true, status["relays"].as_array().is_none_or(Vec::is_empty)) {
        (false, _) => "no",
        (true, false) => "yes: highwater pds announce",
        (true, true) => "yes, but pds.relays is empty: set it, restart, then run highwater pds announce",
    }
}

/// Prints the relays, unannounced accounts and subscribers below the status table.
fn print_status_lists(status: &Value) -> Result<()> {
    let list = |value: &Value, heads: &[&str], row: &dyn Fn(&Value) -> Vec<String>| -> Result<()> {
        let Some(values) = value.as_array().filter(|values| !values.is_empty()) else { return Ok(()) };
        println!();
        columns(heads, &values.iter().map(row).collect::<Vec<_>>())
    };
    list(&status["relays"], &["RELAY", "SAYS", "CHECKED", "AT", "ACCOUNTS", "LAST ASKED", ""], &|relay| {
        let time = |name: &str| relay[name].as_u64().map_or_else(|| "-".to_owned(), output::time);
        vec![
            text(&relay["url"]),
            text(&relay["status"]),
            time("checked_ms"),
            text(&relay["seq"]),
            text(&relay["accounts"]),
            time("asked_ms"),
            text(&relay["message"]),
        ]
    })?;
    list(&status["accounts"]["unannounced_listed"], &["UNANNOUNCED ACCOUNT", "POSITION", "ANNOUNCED"], &|one| {
        vec![text(&one["handle"]), account::position(&one["position"]), account::position(&one["announced"])]
    })?;
    list(&status["subscribers"], &["SUBSCRIBER", "AT", "BEHIND", "STATE"], &|one| {
        vec![text(&one["address"]), text(&one["at"]), text(&one["behind"]), text(&one["state"])]
    })
}

fn describe_budget(budget: &Value) -> String {
    let share = budget["busiest_handle"].as_str().map(|handle| format!(", {} by {handle}", budget["busiest_events"]));
    format!("{}{}; relay limit {}", text(&budget["events"]), share.unwrap_or_default(), text(&budget["limit"]))
}

fn describe_restore(restore: &Value) -> String {
    if restore.is_null() {
        return "never".to_owned();
    }
    let done = if restore["done"] == true { "done" } else { "in progress" };
    format!("{} {done}, {} accounts, report {}", text(&restore["id"]), restore["accounts"], text(&restore["report"]))
}

/// Describes the witness file, which records the highest sequence number issued. It is kept outside the data volume, so
/// that a restore of the volume does not reuse numbers.
fn describe_witness(witness: &Value) -> String {
    match (witness["error"].as_str(), witness["path"].as_str()) {
        (Some(error), _) => format!("NOT WRITTEN, so a restore could reuse sequence numbers: {error}"),
        (None, Some(path)) => path.to_owned(),
        (None, None) => "none outside the volume: set pds.witness_path".to_owned(),
    }
}

fn announce(resync: bool, force: bool, yes: bool, target: &Target) -> Result<()> {
    let server = Server::new(target)?;
    if resync && !yes {
        let status = server.get("/v1/pds/status")?;
        let active = status["accounts"]["active"].as_u64().unwrap_or(0);
        eprintln!(
            "{active} active accounts will send {} events; by default a relay accepts about 2,500 per host per hour.",
            active.saturating_mul(2)
        );
        confirm("announce", "nothing was sent")?;
    }
    let response = server.change(Verb::Post, "/v1/pds/announce", &json!({ "resync": resync, "force": force }))?;
    let relays = response["relays"].as_array().map(Vec::as_slice).unwrap_or_default();
    if target.json {
        output::json(&response)?;
    } else if resync {
        println!("{} events were sent", response["frames"]);
        for failed in response["failed_listed"].as_array().into_iter().flatten() {
            eprintln!("highwater: cannot announce {}: {}", text(&failed["did"]), text(&failed["message"]));
        }
    }
    let unannounced = response["failed"].as_u64().unwrap_or(0);
    if relays.is_empty() {
        const NO_RELAYS: &str = "no crawl was requested because pds.relays is empty";
        let status = server.get("/v1/pds/status")?;
        // No relay can reach a localhost PDS.
        if text(&status["zone"]).starts_with("localhost") {
            eprintln!("highwater: {NO_RELAYS}");
            return check_all_announced(unannounced);
        }
        return Err(exit::with(Status::Wrong, NO_RELAYS));
    }
    if !target.json {
        let row = |relay: &Value| vec![text(&relay["url"]), text(&relay["outcome"]), text(&relay["message"])];
        columns(&["RELAY", "OUTCOME", ""], &relays.iter().map(row).collect::<Vec<_>>())?;
    }
    let is = |outcome: &str| relays.iter().any(|relay| relay["outcome"] == outcome);
    if is("refused") {
        return Err(exit::with(Status::Failed, "a relay rejected the crawl request; see its message"));
    }
    if is("failed") {
        return Err(exit::with(Status::Later, "a relay did not respond correctly; announce again later"));
    }
    check_all_announced(unannounced)
}

/// Fails if any account could not be announced.
fn check_all_announced(unannounced: u64) -> Result<()> {
    if unannounced == 0 {
        return Ok(());
    }
    Err(exit::with(Status::Partly, format!("{unannounced} accounts were not announced; see the server log")))
}
