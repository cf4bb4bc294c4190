//! `highwater pds check-relay`: tells whether the accounts' latest commits have reached the configured relays.

use super::account_api::{account_path, path};
use super::status;
use crate::exit::{self, Status};
use crate::manage::arguments::Target;
use crate::manage::{Server, columns, text};
use crate::{output, response};
use anyhow::Result;
use highwater_api::pds::{Account, Accounts};
use highwater_client::Verb;
use serde::{Deserialize, Serialize};
use serde_json::json;

/// After this many failures in a row a relay is not asked again, because each may take seven seconds.
const FAILURES_MAX: usize = 3;
const CURRENT: &str = "current";
const UNKNOWN: &str = "unknown";
const WAITING: &str = "waiting";

/// What each verdict means, and what to do about it.
const ADVICE: [(&str, &str); 5] = [
    (
        CURRENT,
        "the relay has the latest revision or status, which does not prove that it passed on each post. For posts \
         from before it connected or that it missed, it gets only a `#sync` event, and apps must fetch the repository",
    ),
    (
        "behind",
        "a commit takes seconds to arrive. If it stays behind and `highwater status` shows no problem, run \
         `highwater pds announce --resync`",
    ),
    (
        "missing",
        "a relay drops an account if DID resolution fails or names another PDS. Check the DID document, and for \
         did:web its DNS record and certificate. Two minutes after the repair, run `highwater pds announce --resync`",
    ),
    ("ahead", "the account has moved to another server, or a restore was not marked; see docs/pds/backup.md"),
    (
        "status-differs",
        "`throttled` means that the relay's account limit is reached, `takendown` only there is the relay's own \
         takedown, and an account that has moved away is active only there. \
         `highwater pds announce --resync --yes` repeats a missed erasure, takedown or lock; see \
         docs/reference/running-a-pds.md",
    ),
];

/// One account at one relay.
#[derive(Default, Serialize, Deserialize)]
struct Comparison {
    relay: String,
    did: String,
    handle: String,
    verdict: String,
    status: Option<String>,
    rev: Option<String>,
    relay_status: Option<String>,
    relay_rev: Option<String>,
    error: Option<String>,
}

pub(super) fn run(account: Option<String>, target: &Target) -> Result<()> {
    let server = Server::new(target)?;
    let accounts: Vec<Account> = match account {
        Some(name) => vec![response::parse(&server.get(&account_path(&name))?)?],
        None => response::parse::<Accounts>(&server.get("/v1/pds/accounts")?)?.accounts,
    };
    let relays = status::fetch(&server)?.relays;
    let mut results = Vec::new();
    for relay in &relays {
        results.extend(compare(&server, &relay.url, &accounts)?);
    }
    if target.json {
        output::json(&json!({ "results": results }))?;
    }
    if relays.is_empty() {
        return Err(exit::with(Status::Wrong, "nothing was checked because pds.relays is empty"));
    }
    if !target.json {
        print(&results)?;
    }
    let count = |verdict: &str| results.iter().filter(|result| result.verdict == verdict).count();
    let differing = results.len() - count(CURRENT) - count(UNKNOWN) - count(WAITING);
    if differing > 0 {
        return Err(exit::with(Status::Differs, format!("{differing} of {} results differ", results.len())));
    }
    if count(UNKNOWN) > 0 {
        return Err(exit::with(Status::Later, "a relay did not respond correctly; check again later"));
    }
    if count(WAITING) > 0 {
        return Err(exit::with(Status::Later, "an account waits for the PLC directory; see `highwater status`"));
    }
    Ok(())
}

fn compare(server: &Server, relay: &str, accounts: &[Account]) -> Result<Vec<Comparison>> {
    let mut results = Vec::new();
    let mut failures = 0;
    for account in accounts {
        if failures == FAILURES_MAX {
            results.push(Comparison {
                relay: relay.to_owned(),
                did: account.did.clone(),
                handle: account.handle.clone(),
                verdict: UNKNOWN.to_owned(),
                error: Some(format!("not asked after {FAILURES_MAX} failures")),
                ..Comparison::default()
            });
            continue;
        }
        let response = server.change(Verb::Post, &path(&account.did, "check-relay"), &json!({ "relay": relay }))?;
        let result: Comparison = response::parse(&response)?;
        failures = if result.error.is_some() { failures + 1 } else { 0 };
        results.push(result);
    }
    Ok(results)
}

fn print(results: &[Comparison]) -> Result<()> {
    // The revision of an active account, and otherwise its status.
    let state = |status: &Option<String>, rev: &Option<String>| match status.as_deref() {
        Some("active") => text(rev),
        _ => text(status),
    };
    let row = |result: &Comparison| {
        let there = result.error.as_ref().map_or_else(|| state(&result.relay_status, &result.relay_rev), text);
        vec![
            text(&result.handle),
            text(&result.relay),
            text(&result.verdict),
            state(&result.status, &result.rev),
            there,
        ]
    };
    columns(&["ACCOUNT", "RELAY", "VERDICT", "HERE", "AT THE RELAY"], &Vec::from_iter(results.iter().map(row)))?;
    for (verdict, advice) in ADVICE {
        if results.iter().any(|result| result.verdict == verdict) {
            eprintln!("highwater: {verdict}: {advice}");
        }
    }
    Ok(())
}
