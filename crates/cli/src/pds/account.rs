//! `highwater pds account`: administers the AT Protocol accounts of a running PDS.

use super::account_api::{account_path, path, position};
use super::arguments::{AccountArguments, PdsAccountCommand};
use super::{identity, import, repair, takeover};
use crate::exit::{self, Status};
use crate::manage::arguments::Target;
use crate::manage::{Server, columns, text};
use crate::{output, response};
use anyhow::{Context as _, Result};
use highwater_api::pds::{Account, Accounts, CreatedAccount, Verification};
use highwater_client::Verb;
use serde_json::{Value, json};
use std::io::{BufRead as _, IsTerminal as _, Read as _};

/// Runs one command.
pub fn run(command: PdsAccountCommand) -> Result<()> {
    match command {
        PdsAccountCommand::Create { handle, password_stdin, inactive, target } => {
            let password = password_stdin.then(read_password).transpose()?;
            create(handle, password, !inactive, &target)
        }
        PdsAccountCommand::Import(arguments) => import::run(&arguments, &read_password()?),
        PdsAccountCommand::Takeover(arguments) => takeover::add_account(&arguments),
        PdsAccountCommand::Recover(arguments) => repair::recover(&arguments),
        PdsAccountCommand::SetHandle { one, handle } => identity::set_handle(&one, &handle),
        PdsAccountCommand::RotateKey(one) => identity::rotate_key(&one),
        PdsAccountCommand::Token { one, purpose } => identity::token(&one, &purpose),
        PdsAccountCommand::DisableTwoFactor(one) => identity::disable_two_factor(&one),
        PdsAccountCommand::Sessions(one) => identity::sessions(&one),
        PdsAccountCommand::Revoke { one, session } => identity::revoke(&one, &session),
        PdsAccountCommand::List { target } => list(&target),
        PdsAccountCommand::Show(one) => show(&one),
        PdsAccountCommand::Activate(one) => change(&one, "activate"),
        PdsAccountCommand::Lock(one) => change(&one, "lock"),
        PdsAccountCommand::Lift(one) => change(&one, "lift"),
        PdsAccountCommand::Takedown(one) => change(&one, "takedown"),
        PdsAccountCommand::Untakedown(one) => change(&one, "untakedown"),
        PdsAccountCommand::Decommission { one, yes } => decommission(&one, yes),
        PdsAccountCommand::Erase { one, yes } => erase(&one, yes),
    }
}

/// The first line of standard input.
fn read_password() -> Result<String> {
    let mut input = Vec::new();
    let mut stdin = std::io::stdin().lock().take(4 * crate::input::LINE_BYTES_MAX as u64);
    let read = if std::io::stdin().is_terminal() {
        eprintln!("Password (it is visible as you type):");
        stdin.read_until(b'\n', &mut input)
    } else {
        stdin.read_to_end(&mut input)
    };
    read.context("cannot read standard input")?;
    let input = highwater_base::text::decode(input).context("cannot read standard input as UTF-8 text")?;
    let password = input.lines().next().unwrap_or_default();
    crate::input::check_line(password)?;
    if password.is_empty() {
        return Err(exit::with(Status::Wrong, "standard input has no password"));
    }
    Ok(password.to_owned())
}

fn create(handle: Option<String>, password: Option<String>, activate: bool, target: &Target) -> Result<()> {
    let body = json!({ "handle": handle, "password": password, "activate": activate });
    let created = Server::new(target)?.change(Verb::Post, "/v1/pds/accounts", &body)?;
    if target.json {
        return output::json(&created);
    }
    let created: CreatedAccount = response::parse(&created)?;
    output::table(&[
        ("did", text(&created.did)),
        ("handle", text(&created.handle)),
        ("password", text(&created.password)),
    ])?;
    // The public URL may differ from the one that the operator used.
    let service = text(&created.service);
    eprintln!("highwater: the password is shown only once; use it to log in at {service}");
    if let Some(Verification { txt_name: name, txt_value: value, url }) = &created.verification {
        eprintln!(
            "highwater: the account is inactive until its handle is verified. Add the DNS record\n  {name} TXT \"{value}\"\n\
         or serve the DID at {url}, then run\n  highwater pds account activate {}",
            text(&created.handle)
        );
    }
    Ok(())
}

fn list(target: &Target) -> Result<()> {
    let answer = Server::new(target)?.get("/v1/pds/accounts")?;
    if target.json {
        return output::json(&answer);
    }
    let row = |account: &Account| {
        let (now, announced) = (position(&account.position), announcement(account));
        vec![text(&account.handle), text(&account.did), text(&account.state), now, announced, text(&account.rev)]
    };
    let rows: Vec<_> = response::parse::<Accounts>(&answer)?.accounts.iter().map(row).collect();
    columns(&["HANDLE", "DID", "STATE", "POSITION", "ANNOUNCED", "REV"], &rows)
}

fn show(one: &AccountArguments) -> Result<()> {
    let account = Server::new(&one.target)?.get(&account_path(&one.account))?;
    if one.target.json {
        return output::json(&account);
    }
    let account: Account = response::parse(&account)?;
    output::table(&[
        ("handle", text(&account.handle)),
        ("did", text(&account.did)),
        ("state", text(&account.state)),
        ("position", position(&account.position)),
        ("announced", announcement(&account)),
        ("head", text(&account.head)),
        ("rev", text(&account.rev)),
        ("blobs", text(&account.blob_bytes.map(output::bytes))),
        ("created", output::time(account.created_ms)),
    ])
}

/// Describes the status last announced on the firehose, and whether a newer one is waiting to be announced.
fn announcement(account: &Account) -> String {
    let (now, announced) = (position(&account.position), position(&account.announced));
    if now == announced || is_withdrawn(account) { announced } else { format!("{announced} (announcement pending)") }
}

/// Whether relays have been told to hide an account that is not announced, as they may be after a restore.
fn is_withdrawn(account: &Account) -> bool {
    account.position.is_none() && account.announced.as_ref().is_some_and(|announced| !announced.active)
}

fn change(one: &AccountArguments, what: &str) -> Result<()> {
    let account = Server::new(&one.target)?.change(Verb::Post, &path(&one.account, what), &json!({}))?;
    print_result(&account, &one.target)
}

fn print_result(account: &Value, target: &Target) -> Result<()> {
    if target.json {
        return output::json(account);
    }
    let account: Account = response::parse(account)?;
    let (handle, did, state) = (text(&account.handle), text(&account.did), text(&account.state));
    println!("{handle} ({did}) is {state}");
    if account.changed == Some(false) {
        eprintln!("highwater: nothing was changed: the account was already in that state");
    }
    if account.position == account.announced || is_withdrawn(&account) {
        return Ok(());
    }
    if account.position.is_none() {
        eprintln!("highwater: the change applies, and is announced once the PLC directory has confirmed the account");
    } else {
        eprintln!(
            "highwater: the change applies, but the WAL had no space to announce it; it is announced with the next \
             change or restart"
        );
    }
    Ok(())
}

fn decommission(one: &AccountArguments, yes: bool) -> Result<()> {
    let server = Server::new(&one.target)?;
    let account: Account = response::parse(&server.get(&account_path(&one.account))?)?;
    let (handle, did) = (text(&account.handle), text(&account.did));
    if !yes {
        eprintln!("{handle} ({did}) will no longer be served. This cannot be undone.");
        crate::confirm::by_word(&handle, "nothing was changed")?;
    }
    let retired = server.change(Verb::Post, &path(&did, "decommission"), &json!({}))?;
    print_result(&retired, &one.target)
}

fn erase(one: &AccountArguments, yes: bool) -> Result<()> {
    let server = Server::new(&one.target)?;
    let account: Account = response::parse(&server.get(&account_path(&one.account))?)?;
    let (handle, did) = (text(&account.handle), text(&account.did));
    if !yes {
        eprintln!("{handle} ({did}) will permanently lose its records, blobs and signing key.");
        crate::confirm::by_word(&handle, "nothing was erased")?;
    }
    let erased = server.change(Verb::Post, &path(&did, "erase"), &json!({}))?;
    print_result(&erased, &one.target)
}
