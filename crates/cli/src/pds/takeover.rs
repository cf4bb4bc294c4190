//! `highwater pds takeover`: builds a data directory and its settings from a stopped reference PDS.

mod accounts;
mod blob_store;
mod events;
mod later;
mod mail;
mod report;
mod repository;
mod revisions;
mod salvage;
mod settings;
mod source;
mod sqlite;
mod work_directory;

use super::arguments::TakeoverArguments;
use crate::exit::{self, Status};
use crate::output;
use accounts::{Actor, Actors};
use anyhow::{Context as _, Result, ensure};
use blob_store::BlobStore;
use highwater_base::Clock as _;
use highwater_client::settings_file;
use highwater_disk::{OsDisk, SystemClock, SystemRandom};
use highwater_host::blobs::{BlobError, KeepError};
use highwater_host::takeover::Inherited;
use highwater_host::{Dependencies, Host, Options, Refused};
use highwater_pds::Micros;
use highwater_repo::key::{Curve, SigningKey};
use highwater_store::ColdError;
use report::{NewServer, Progress, Report};
use repository::Copier;
use settings::Translated;
use source::Source;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use work_directory::WorkDirectory;

pub use later::add_account;

const VALUES_PER_TRANSACTION: usize = 500;
const SKIP_ADVICE: &str = "see the lines above, or leave an account out with --skip-account DID";

pub fn run(arguments: &TakeoverArguments) -> Result<()> {
    let source = Source::open(&arguments.reference, arguments.env_file.as_deref()).map_err(exit::usage_error)?;
    let doubts = settings::check_resolved(&source).map_err(exit::usage_error)?;
    let blobs = BlobStore::open(&source).map_err(exit::usage_error)?;
    let token_secret = source.require("PDS_JWT_SECRET")?;
    let (data, config) = destinations(arguments, &source).map_err(exit::usage_error)?;
    source.check_stopped()?;

    let temporary = arguments.dry_run.then(tempfile::tempdir).transpose()?;
    let work_directory = WorkDirectory::open(temporary.as_ref().map_or(data.as_path(), tempfile::TempDir::path))?;
    let scratch = work_directory.scratch();
    let translated = Translated::new(&source, &scratch).map_err(exit::usage_error)?;
    let files = translated.files(&config, &data, arguments.encryption_file.as_deref()).map_err(exit::usage_error)?;
    let database = source.accounts(&scratch)?;
    let mut actors = accounts::read(&database, Micros(SystemClock::new().wall().0 * 1_000))?;
    let mut values = accounts::invites(&database)?;
    let mut report = Report {
        dry_run: arguments.dry_run,
        invites: values.len() as u64,
        dropped_settings: translated.dropped,
        warnings: [doubts, translated.warnings].concat(),
        ..Report::default()
    };
    for did in source.stored_dids().into_iter().filter(|did| !actors.contains_key(did)) {
        report.warnings.push(format!(
            "{did:?} has a repository but is not in account.sqlite, so it is left out; \
             if this is a copy, take it again with the -wal files"
        ));
    }
    for did in &arguments.skip_account {
        actors.remove(did).ok_or_else(|| exit::with(Status::Wrong, format!("the reference has no account {did}")))?;
        report.warnings.push(format!("{did} is left out; `highwater pds account takeover` can add it later"));
    }
    let fingerprint = source.fingerprint(actors.keys().map(String::as_str));
    work_directory.resume(&fingerprint)?;

    with_host(&work_directory.pds(), &translated.zone, arguments.encryption_file.as_deref(), |host| {
        values.push(highwater_xrpc::takeover::token_issuer(host, token_secret, &translated.service_did));
        for chunk in values.chunks(VALUES_PER_TRANSACTION) {
            host.store_values(chunk.to_vec())?;
        }
        for_each_account("creating accounts", &mut actors, |actor| create(host, &source, actor))?;
        host.store_values(accounts::email_tokens(&database, host, &actors)?)?;
        let sequencer = source.sequencer(&scratch)?;
        events::copy(&sequencer, host, arguments, &mut report)?;
        let (skip, dry_run) = (arguments.skip, arguments.dry_run);
        let copier = Copier {
            host,
            work_directory: Some(&work_directory),
            blobs: &blobs,
            accounts: &database,
            sequencer: &sequencer,
            skip,
            dry_run,
        };
        for_each_account("copying repositories", &mut actors, |actor| {
            let store = source.store(actor.did.as_str(), &scratch)?;
            copier.copy(actor, &store, &mut report)
        })?;
        let seq = host.state(|state| state.sequence.ceiling());
        report.server = Some(NewServer { seq, config: config.join(settings::FILE) });
        Ok(())
    })?;

    source.check_stopped()?;
    if fingerprint != source.fingerprint(actors.keys().map(String::as_str)) {
        return Err(exit::with(
            Status::Later,
            "the reference changed during the takeover; keep it stopped and try again",
        ));
    }
    if !arguments.dry_run {
        settings::write(&config, &files)
            .with_context(|| format!("cannot write the settings to {}", config.display()))?;
        work_directory.finish()?;
    }
    conclude(report, &actors, arguments.skip_account.len(), arguments.json)
}

/// Prints the report, and fails if something was left out.
fn conclude(mut report: Report, actors: &Actors, skipped_accounts: usize, json: bool) -> Result<()> {
    for Actor { did, handle, warnings, .. } in actors.values() {
        report.warnings.extend(warnings.iter().map(|warning| format!("{handle} ({did}): {warning}")));
    }
    if json {
        output::json(&serde_json::to_value(&report)?)?;
    } else {
        report.print();
    }
    match (skipped_accounts, report.bad_records, report.missing_blobs) {
        (0, 0, 0) => Ok(()),
        (accounts, records, blobs) => Err(exit::with(
            Status::Partly,
            format!("{accounts} accounts, {records} records and {blobs} blobs were left out"),
        )),
    }
}

/// The data directory and the directory of the settings.
fn destinations(arguments: &TakeoverArguments, source: &Source) -> Result<(PathBuf, PathBuf)> {
    let data = work_directory::resolve(&arguments.data)?;
    let config = work_directory::resolve(
        &arguments.config_dir.clone().unwrap_or_else(|| format!("{}-config", data.display()).into()),
    )?;
    for path in [&data, &config] {
        ensure!(!path.starts_with(&source.directory), "{} is inside the reference's directory", path.display());
    }
    ensure!(!config.starts_with(&data), "--config-dir must be outside the data directory");
    work_directory::check_new(&data)?;
    Ok((data, config))
}

fn with_host(directory: &Path, zone: &str, key: Option<&Path>, work: impl FnOnce(&Host) -> Result<()>) -> Result<()> {
    let dependencies = Dependencies {
        disk: Arc::new(OsDisk::private_in(directory)),
        clock: Arc::new(SystemClock::new()),
        random: Box::new(SystemRandom),
        sealer: key.map(highwater_server::config::load_cipher).transpose()?,
    };
    // Each account is visited once, so caching it would only take memory.
    let options = Options { memory_bytes_max: 0, ..Options::new(directory, zone) };
    let (host, worker, _) = Host::open(options, dependencies)?;
    let running = worker.spawn()?;
    let outcome = work(&host);
    outcome.and(running.stop().map_err(anyhow::Error::msg))
}

/// Continues after an account with bad data, so that one run lists them all.
fn for_each_account(
    what: &'static str,
    actors: &mut Actors,
    mut work: impl FnMut(&mut Actor) -> Result<()>,
) -> Result<()> {
    eprintln!("{what}");
    let mut progress = Progress::new(what, actors.len() as u64);
    let mut failures = 0;
    // `listRepos` lists accounts in the order of their creation.
    let mut oldest_first = Vec::from_iter(actors.values_mut());
    oldest_first.sort_by_key(|actor| actor.created);
    for (done, actor) in oldest_first.into_iter().enumerate() {
        progress.show(done as u64);
        let Err(error) = work(actor) else { continue };
        let is_storage_failure = error.is::<ColdError>()
            || error.is::<KeepError>()
            || error.is::<BlobError>()
            || matches!(error.downcast_ref(), Some(Refused::Unsettled(_)));
        if is_storage_failure {
            return Err(error.context(format!("stopped at {}; run the same command again to resume", actor.did)));
        }
        eprintln!("highwater: {} ({}): {error:#}", actor.handle, actor.did);
        failures += 1;
    }
    if failures > 0 {
        return Err(exit::with(Status::Differs, format!("{failures} accounts cannot be copied; {SKIP_ADVICE}")));
    }
    Ok(())
}

fn create(host: &Host, source: &Source, actor: &mut Actor) -> Result<()> {
    let path = source.actor_file(actor.did.as_str(), "key");
    let secret = settings_file::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
    let key = secret.try_into().ok().and_then(|secret| SigningKey::from_secret(Curve::K256, &secret).ok());
    let key = key.with_context(|| format!("{} is not a signing key", path.display()))?;
    host.inherit_account(Inherited {
        did: actor.did.clone(),
        handle: actor.handle.clone(),
        key: Some(key),
        created: actor.created,
        flags: actor.flags,
        credentials: std::mem::take(&mut actor.credentials),
    })?;
    Ok(())
}
