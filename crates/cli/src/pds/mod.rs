//! The `highwater pds` commands.

mod account;
mod account_api;
pub mod arguments;
mod backups;
mod check_relay;
mod follow;
mod identity;
mod import;
mod repair;
mod restored;
mod status;
mod takeover;

pub use backups::check;

use crate::exit::{self, Status};
use crate::manage::arguments::Target;
use crate::manage::{Server, columns, text};
use crate::{output, response};
use anyhow::Result;
use arguments::PdsCommand;
use highwater_api::pds::{Announced, Crawl};
use highwater_client::Verb;
use highwater_disk::{OsDisk, SystemRandom};
use highwater_host::SecretCipher as _;
use highwater_host::key_file::{KeyFile, KeyFileError};
use serde_json::json;
use std::path::Path;

pub use restored::{Lost, mark as mark_restored};

/// Runs one command.
pub fn run(command: PdsCommand) -> Result<()> {
    match command {
        PdsCommand::Account(command) => account::run(command),
        PdsCommand::Invite { uses, target } => identity::invite(uses, &target),
        PdsCommand::Repair { from, dry_run, target } => repair::run(from.as_deref(), dry_run, &target),
        PdsCommand::Status { target } => status::run(&target),
        PdsCommand::CheckRelay { account, target } => check_relay::run(account, &target),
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
        PdsCommand::Takeover(arguments) => takeover::run(&arguments),
        PdsCommand::Follow(arguments) => follow::run(&arguments),
    }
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

fn announce(resync: bool, force: bool, yes: bool, target: &Target) -> Result<()> {
    let server = Server::new(target)?;
    if resync && !yes {
        let status = status::fetch(&server)?;
        let active = status.accounts.active;
        eprintln!(
            "{active} active accounts will send at least {} events; by default a relay accepts about 2,600 per \
             host per hour.",
            active.saturating_mul(2)
        );
        crate::confirm::by_word("announce", "nothing was sent")?;
    }
    let raw = server.change(Verb::Post, "/v1/pds/announce", &json!({ "resync": resync, "force": force }))?;
    let response: Announced = response::parse(&raw)?;
    let relays = &response.relays;
    if target.json {
        output::json(&raw)?;
    } else if resync {
        println!("{} events were sent", response.frames);
        for failed in &response.failed_listed {
            eprintln!("highwater: cannot announce {}: {}", text(&failed.did), text(&failed.message));
        }
    }
    let unannounced = response.failed;
    if relays.is_empty() {
        const NO_RELAYS: &str = "no crawl was requested because pds.relays is empty";
        let status = status::fetch(&server)?;
        // No relay can reach a localhost PDS.
        if status.zone.starts_with("localhost") {
            eprintln!("highwater: {NO_RELAYS}");
            return check_all_announced(unannounced);
        }
        return Err(exit::with(Status::Wrong, NO_RELAYS));
    }
    if !target.json {
        let row = |relay: &Crawl| vec![text(&relay.url), text(&relay.outcome), text(&relay.message)];
        columns(&["RELAY", "OUTCOME", "MESSAGE"], &relays.iter().map(row).collect::<Vec<_>>())?;
    }
    let is = |outcome: &str| relays.iter().any(|relay| relay.outcome == outcome);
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
