//! Stops each operation that changes both the PDS and the PLC directory at every request between the two.
//!
//! A *trial* is one operation with one fault at one step. Afterwards the DID must lead to an active account, or the
//! status must name a command that makes it so. Repeating the operation must then complete it.

mod api;
mod directory;
mod leader;
mod person;

use super::faults::{grow_cluster, heal};
use super::pds_scenarios::read_backup;
use super::world::Cluster;
use crate::invariants::Checked;
use api::{Api, Attempt, Failed};
use directory::Fault;
use leader::Leader;
use person::{check_resolves, did, text};
use serde_json::json;

const URL: &str = "https://pds.example";
const OTHER_URL: &str = "https://other.example";
/// The time within which the status must show a stranded account.
const NOTICE_MS: u64 = 61_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operation {
    Create,
    Import,
    ChangeHandle,
    RotateKey,
    ChangeAddress,
    /// Of a backup with an older key and handle, after one start with the wrong address.
    Restore,
    /// Of an account that the restored backup lacks.
    Recover,
}

impl Operation {
    const ALL: [Self; 7] = [
        Self::Create,
        Self::Import,
        Self::ChangeHandle,
        Self::RotateKey,
        Self::ChangeAddress,
        Self::Restore,
        Self::Recover,
    ];

    fn prepare(self, cluster: &mut Cluster, leader: &mut Leader, invite: String) -> Checked {
        let sign_up = move |api: &Api| person::sign_up(api, &invite);
        let back_up = |api: &Api| read_backup(&api.context.host).ok_or_else(|| Failed("the backup failed".into()));
        match self {
            Self::Create => {}
            Self::Import => person::sign_up_at_old_server(&leader.directory),
            Self::ChangeHandle | Self::RotateKey => {
                leader.require(cluster, sign_up)?;
                // Otherwise the account's first comparison would reveal whatever the fault leaves behind.
                leader.require(cluster, Api::background_round)?;
            }
            Self::ChangeAddress => {
                leader.require(cluster, sign_up)?;
                leader.set_public_url(OTHER_URL);
            }
            Self::Restore => {
                leader.require(cluster, sign_up)?;
                let backup = leader.require(cluster, back_up)?;
                leader.require(cluster, person::rename)?;
                leader.require(cluster, |api| Self::RotateKey.run(api, ""))?;
                leader.restore(cluster, &backup)?;
                leader.set_public_url(OTHER_URL);
                leader.require(cluster, Api::background_round)?;
                leader.set_public_url(URL);
            }
            Self::Recover => {
                let backup = leader.require(cluster, back_up)?;
                leader.require(cluster, sign_up)?;
                leader.restore(cluster, &backup)?;
            }
        }
        Ok(())
    }

    fn run(self, api: &Api, invite: &str) -> Attempt {
        match self {
            Self::Create => person::sign_up(api, invite),
            Self::Import => person::move_in(api, invite),
            Self::ChangeHandle => person::rename(api),
            Self::RotateKey => api.manage(&format!("accounts/{}/rotate-key", did(api)), json!({})).map(drop),
            Self::ChangeAddress => api.manage("repair", json!({ "from": URL })).map(drop),
            Self::Restore => api.background_round(),
            Self::Recover if has_account(api) => Ok(()),
            Self::Recover => api.manage("recover", json!({ "did": did(api) })).map(drop),
        }
    }

    /// Checks the state after a fault, and returns it as a coverage point. Runs the status's command if `obeys`.
    fn check_interrupted(self, api: &Api, obeys: bool) -> Attempt<&'static str> {
        api.skip_time(NOTICE_MS);
        api.background_round()?;
        if person::endpoint(&person::document(api)) == person::OLD_SERVER {
            return Ok("DID still at its old server");
        }
        // The server cannot list DIDs that it has no record of. The operator saw this command fail.
        if self == Self::Recover && !has_account(api) {
            return Ok("recovery must be repeated");
        }
        let Err(Failed(why)) = check_resolves(api) else { return Ok("DID resolves without help") };
        let warnings = api.warnings()?;
        let warning = warnings.iter().find(|warning| warning.contains(&did(api)));
        let command = warning.and_then(|warning| warning.split('`').nth(1)).unwrap_or_default();
        let input = match command.split(' ').collect::<Vec<_>>()[..] {
            ["highwater", "pds", "repair"] => json!({}),
            ["highwater", "pds", "repair", "--from", from] => json!({ "from": from }),
            _ => return Err(Failed(format!("{why}, but the status says {warnings:?}"))),
        };
        if !obeys {
            return Ok("operation repeated instead of the command");
        }
        api.manage("repair", input)?;
        check_resolves(api)?;
        Ok("DID resolves after the status's command")
    }

    fn check_complete(self, api: &Api) -> Attempt {
        check_resolves(api)?;
        api.background_round()?;
        let handle =
            if matches!(self, Self::ChangeHandle | Self::Restore) { person::NEW_HANDLE } else { person::HANDLE };
        let (document, warnings) = (person::document(api), api.warnings()?);
        let dids = api.directory.contents().logs.len();
        if document["alsoKnownAs"][0] != format!("at://{handle}") || !warnings.is_empty() || dids != 1 {
            return Err(Failed(format!("a repeat leaves {dids} DIDs, {document} and the warnings {warnings:?}")));
        }
        Ok(())
    }
}

fn has_account(api: &Api) -> bool {
    api.send("GET", &format!("/v1/pds/accounts/{}", did(api)), "", Vec::new()).is_ok()
}

/// Runs every trial on a single node, and then those of one operation on three.
pub(super) fn interrupt_every_step(cluster: &mut Cluster, leader: &mut Leader) -> Checked {
    cluster.size = 1;
    for operation in Operation::ALL {
        run_trials(cluster, leader, operation)?;
    }
    cluster.size = 3;
    grow_cluster(cluster, leader)?;
    let operation = cluster.pick(Operation::ALL.to_vec()).expect("there are operations");
    run_trials(cluster, leader, operation)
}

fn run_trials(cluster: &mut Cluster, leader: &mut Leader, operation: Operation) -> Checked {
    for step in 0.. {
        for fault in Fault::ALL {
            if !trial(cluster, leader, operation, fault, step)? {
                return Ok(());
            }
        }
    }
    Ok(())
}

/// Returns whether the operation has that many steps.
fn trial(cluster: &mut Cluster, leader: &mut Leader, operation: Operation, fault: Fault, step: u32) -> Checked<bool> {
    if cluster.size > 1 {
        heal(cluster, leader)?;
    }
    let now = cluster.now();
    cluster.trace.note(now, format_args!("trial: {operation:?} with {fault:?} at step {step}"));
    leader.directory.contents().logs.clear();
    leader.set_public_url(URL);
    let invite = text(&leader.require(cluster, |api| api.manage("invites", json!({})))?["code"]);
    operation.prepare(cluster, leader, invite.clone())?;
    let run = move |api: &Api| operation.run(api, &invite);

    leader.directory.contents().planned = Some((fault, step));
    let outcome = leader.attempt(cluster, run.clone())?;
    cluster.trace.note(now, format_args!("outcome: {outcome:?}"));
    let was_injected = leader.directory.contents().planned.take().is_none();
    if was_injected {
        leader.require(cluster, Api::background_round)?;
        leader.directory.contents().end_fault();
        let obeys = cluster.chance(70);
        let state = leader.require(cluster, move |api| operation.check_interrupted(api, obeys))?;
        cluster.trace.count(state);
    }

    leader.require(cluster, run)?;
    leader.require(cluster, move |api| operation.check_complete(api))?;
    leader.require(cluster, |api| api.manage(&format!("accounts/{}/erase", did(api)), json!({})))?;
    Ok(was_injected || outcome.is_err())
}
