//! `highwater pds account takeover`: adds a skipped account to a running server.
//!
//! The ordinary takeover copies it to a temporary PDS first, so the server gets only what has been verified.

use super::accounts::{self, Actors};
use super::blob_store::BlobStore;
use super::report::Report;
use super::repository::Copier;
use super::source::Source;
use super::{conclude, create, settings, with_host};
use crate::exit::{self, Status};
use crate::manage::{Server, segment};
use crate::pds::arguments::AccountTakeoverArguments;
use anyhow::{Context as _, Result, ensure};
use highwater_base::Clock as _;
use highwater_client::Verb;
use highwater_disk::SystemClock;
use highwater_host::Host;
use highwater_pds::Micros;
use highwater_xrpc::takeover::transfer::Transfer;
use std::time::Duration;

/// The server verifies the whole repository before it responds.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(600);
/// The temporary PDS serves nothing, so any zone will do.
const ZONE: &str = "localhost:1";

pub fn add_account(arguments: &AccountTakeoverArguments) -> Result<()> {
    let source = Source::open(&arguments.reference, arguments.env_file.as_deref()).map_err(exit::usage_error)?;
    let warnings = settings::check_resolved(&source).map_err(exit::usage_error)?;
    let blobs = BlobStore::open(&source).map_err(exit::usage_error)?;
    let server = Server::with_timeout(&arguments.target, RESPONSE_TIMEOUT)?;
    source.check_stopped()?;
    let temporary = crate::scratch::directory("highwater-takeover-", "run the command again")?;
    let (scratch, did) = (temporary.path(), arguments.did.as_str());
    let (database, sequencer) = (source.accounts(scratch)?, source.sequencer(scratch)?);
    let actor = accounts::read(&database, Micros(SystemClock::new().wall().0 * 1_000))?.remove(did);
    let mut actor = actor.ok_or_else(|| exit::with(Status::Wrong, format!("the reference has no account {did}")))?;
    let mut report = Report { warnings, ..Report::default() };
    with_host(&scratch.join("pds"), ZONE, None, |host| {
        let skip = arguments.skip;
        let copier = Copier {
            host,
            work_directory: None,
            blobs: &blobs,
            accounts: &database,
            sequencer: &sequencer,
            skip,
            dry_run: false,
        };
        create(host, &source, &mut actor)?;
        copier.copy(&mut actor, &source.store(did, scratch)?, &mut report)?;
        send(host, did, &server)
    })?;
    conclude(report, &Actors::from([(did.to_owned(), actor)]), 0, arguments.target.json)
}

fn send(host: &Host, did: &str, server: &Server) -> Result<()> {
    let account = host.state(|state| state.by_did(did).cloned()).context("the account was not created")?;
    let post = |step: &str, body: &[u8]| server.send(Verb::Post, &format!("/v1/pds/takeover/{step}"), None, Some(body));
    let (transfer, did) = (serde_json::to_vec(&Transfer::of(host, &account))?, segment(did));
    eprintln!("sending the account");
    post("begin", &transfer)?;
    let (mut export, mut archive) = (host.for_admin().export(account.id)?, Vec::new());
    while let Some(chunk) = export.chunk()? {
        archive.extend_from_slice(&chunk);
    }
    post(&format!("repository?did={did}"), &archive)?;
    let blobs = host.state(|state| state.blobs.get(&account.id).cloned()).unwrap_or_default();
    // Uploads that no record refers to expired while the account was away.
    for (cid, blob) in blobs.0.iter().filter(|(_, blob)| blob.is_uploaded() && !blob.records.is_empty()) {
        let mut content = Vec::new();
        if let Some((mut reader, ..)) = host.open_blob(account.id, cid)? {
            while let Some(chunk) = reader.read()? {
                content.extend_from_slice(&chunk);
            }
        }
        let kept = post(&format!("blob?did={did}&size={}&type={}", blob.bytes, segment(&blob.media_type)), &content)?;
        ensure!(kept["cid"] == cid.to_string(), "the blob {cid} changed on its way; run the command again");
    }
    post("finish", &transfer).map(drop)
}
