//! `highwater pds repair` and `highwater pds account recover`: make a DID lead to a working account again.

use super::arguments::RecoverArguments;
use crate::exit::{self, Status};
use crate::manage::arguments::Target;
use crate::manage::{Server, text};
use crate::{output, response};
use anyhow::Result;
use highwater_api::pds::{Account, RepairPage};
use highwater_client::Verb;
use serde_json::json;

pub fn run(from: Option<&str>, dry_run: bool, target: &Target) -> Result<()> {
    let server = Server::new(target)?;
    let mut request = json!({ "from": from, "dry_run": dry_run });
    let mut accounts = Vec::new();
    let mut checked = 0;
    loop {
        let page: RepairPage = response::parse(&server.change(Verb::Post, "/v1/pds/repair", &request)?)?;
        checked += page.checked;
        for account in page.accounts {
            if !target.json {
                for line in account.actions.iter().chain(&account.problem) {
                    println!("{} ({}): {}", text(&account.handle), text(&account.did), text(line));
                }
            }
            accounts.push(account);
        }
        if page.cursor.is_none() {
            break;
        }
        eprintln!("checked {checked} accounts");
        request["cursor"] = page.cursor.into();
    }
    let remaining = accounts.iter().filter(|account| account.problem.is_some()).count();
    if target.json {
        output::json(&json!({ "checked": checked, "accounts": accounts }))?;
    } else {
        println!("checked {checked} accounts, and repaired {}", accounts.len() - remaining);
    }
    if remaining > 0 {
        return Err(exit::with(Status::Partly, format!("{remaining} accounts still need attention")));
    }
    Ok(())
}

pub fn recover(arguments: &RecoverArguments) -> Result<()> {
    let RecoverArguments { did, handle, email, empty, target } = arguments;
    let request = json!({ "did": did, "handle": handle, "email": email, "empty": empty });
    let account = Server::new(target)?.change(Verb::Post, "/v1/pds/recover", &request)?;
    if target.json {
        return output::json(&account);
    }
    let Account { did, handle, state, password, .. } = response::parse(&account)?;
    output::table(&[("did", did), ("handle", handle), ("state", state), ("password", text(&password))])?;
    eprintln!("highwater: the password is shown only once, and gives control of this identity");
    Ok(())
}
