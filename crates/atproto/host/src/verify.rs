//! Offline verification of a PDS directory, including every record and signature.

use crate::blocks::{AccountBlocks, tree};
use crate::error::{OpenError, ReadError};
use crate::files;
use crate::layout::{Paths, check_key, corrupt, decode_layout, read_floor};
use crate::open::build_shared;
use crate::options::{Dependencies, Options};
use crate::read_cache::ReadCache;
use crate::shared::{EVENTS, Shared, StoreReadError};
use crate::storage::Storage;
use crate::transaction::key;
use crate::witness::Witnesses;
use crate::{directory, legacy};
use bytes::BytesMut;
use highwater_base::codec::{DecodeError, Reader};
use highwater_disk::{Disk, OverlayDisk};
use highwater_node::pds::Stopped;
use highwater_pds::record::decode_event;
use highwater_pds::{Account, Head};
use highwater_repo::commit::CommitError;
use highwater_repo::key::{KeyError, PublicKey, SignatureError};
use highwater_repo::mst::{Step, TreeError, Walk};
use highwater_repo::{Blocks as _, Commit, data};
use highwater_wal::Log;
use std::cell::RefCell;
use std::sync::{Arc, Mutex};

/// The result of a verification.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Verified {
    /// The last WAL record.
    pub lsn: u64,
    /// Accounts, erased ones included.
    pub accounts: u64,
    /// Repositories checked.
    pub repositories: u64,
    /// Records checked.
    pub records: u64,
    /// Firehose events checked.
    pub frames: u64,
    /// Blobs checked.
    pub blobs: u64,
    /// The highest sequence number that could have been issued.
    pub ceiling: u64,
    /// Whether the keys and secrets were checked.
    pub secrets: Secrets,
    /// The problems found. Empty if the directory is intact.
    pub faults: Vec<String>,
}

/// Whether the signing keys and the session secret were checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Secrets {
    /// They are encrypted and no key was given.
    #[default]
    Unchecked,
    /// This many were read successfully, each signing key matching its DID document. The others are reported as faults.
    Opened(u64),
}

/// Verifies a backup or a stopped server's directory. Nothing is modified, so the disk may be read-only. Encrypted
/// secrets are checked only if a key is given.
/// # Errors
/// [`OpenError`] if the directory cannot be opened at all; `Key` if the key is the wrong one.
pub fn verify(options: Options, dependencies: Dependencies) -> Result<Verified, OpenError> {
    let paths = Paths::new(&options.directory);
    let disk: Arc<dyn Disk> = Arc::new(OverlayDisk::new(dependencies.disk));
    let dependencies = Dependencies { disk: Arc::clone(&disk), ..dependencies };
    let layout = paths.layout();
    let Some(bytes) = files::read(&*disk, &layout).map_err(OpenError::io(&layout))? else {
        return Err(OpenError::NoLayout { path: paths.directory, name: "nothing".into() });
    };
    let bound = decode_layout(&bytes).map_err(corrupt(layout))?;
    let key = dependencies.sealer.as_ref().map(|sealer| sealer.id());
    if key.is_some() {
        check_key(bound, key)?;
    }
    let floor = read_floor(&*disk, &paths)?;
    // Keep the WAL open until the end. Its lock excludes a running server.
    let (shared, lsn, log) = read(options, dependencies, &disk, &paths)?;
    let mut verified = Verified { lsn, ceiling: shared.state().sequence.ceiling(), ..Verified::default() };
    if floor > verified.ceiling {
        verified.faults.push(format!("the floor file has the out-of-range sequence number {floor}"));
    }
    frames(&shared, &mut verified);
    let accounts: Vec<Account> = shared.state().accounts.values().cloned().collect();
    for account in &accounts {
        verified.accounts += 1;
        if let Some(head) = account.head.filter(|_| !account.standing.erased) {
            verified.repositories += 1;
            if let Err(what) = repository(&shared, account, &head, &mut verified.records) {
                verified.faults.push(format!("{}: {what}", account.did));
            }
        }
    }
    blobs(&shared, &mut verified);
    if bound.is_none() || key.is_some() {
        secrets(&shared, &accounts, &mut verified);
    }
    drop(log);
    Ok(verified)
}

/// Opens a backup or a server's directory. Returns the WAL if there is one.
fn read(
    options: Options,
    dependencies: Dependencies,
    disk: &Arc<dyn Disk>,
    paths: &Paths,
) -> Result<(Arc<Shared>, u64, Option<Log>), OpenError> {
    let is_backup = crate::backup::read_note(&**disk, paths)?.is_some() && !directory::exists(&**disk, &paths.log())?;
    let (stopped, log) = if legacy::is_legacy(&**disk, paths)? && !is_backup {
        let (stopped, log) = legacy::load(disk, paths, &options)?;
        (stopped, Some(log))
    } else {
        directory::load(disk, paths, &options)?
    };
    let Stopped { machine, store, reader, applied } = stopped;
    let state = machine.state.clone();
    let storage = Storage::Stopped(Box::new(Mutex::new((machine, store))));
    Ok((build_shared(options, dependencies, (state, storage, reader), Witnesses::default())?, applied, log))
}

/// Decrypts every secret. Intact records are useless if their signing keys are lost.
fn secrets(shared: &Shared, accounts: &[Account], verified: &mut Verified) {
    let mut opened = 0;
    for account in accounts.iter().filter(|account| !account.standing.erased) {
        let slot = shared.slots.get(account.id);
        match key(shared, &slot, account) {
            Ok(key) if key.public().multibase() == account.key.public => opened += 1,
            Ok(_) => verified.faults.push(format!("{}: its signing key does not match its DID document", account.did)),
            Err(error) => verified.faults.push(format!("{}: {error}", account.did)),
        }
    }
    match shared.state().session_secret.clone() {
        Some((sealed, secret)) if shared.unseal(sealed, &secret).is_none() => {
            verified.faults.push("the session secret cannot be decrypted".into());
        }
        Some(_) => opened += 1,
        None => {}
    }
    verified.secrets = Secrets::Opened(opened);
}

/// Checks every retained event.
fn frames(shared: &Shared, verified: &mut Verified) {
    let (first, end) = {
        let state = shared.state();
        let Some(first) = state.events.oldest() else { return };
        (first, state.events.end)
    };
    let (mut offset, mut newest, mut pending) = (first.offset, None, BytesMut::new());
    while offset < end {
        match shared.read_some(EVENTS, offset, 4 << 20) {
            Ok(bytes) if !bytes.is_empty() => {
                offset += bytes.len() as u64;
                pending.extend_from_slice(&bytes);
            }
            Ok(_) | Err(StoreReadError::Released) => {
                verified.faults.push(format!("events are missing from byte {offset} on"));
                return;
            }
            Err(error) => {
                let why = ReadError::from(error);
                verified.faults.push(format!("event store, byte {offset}: {why}"));
                return;
            }
        }
        let mut input = Reader::new(pending.clone().freeze());
        let mut read = 0;
        loop {
            match decode_event(&mut input) {
                Ok((seq, ..)) => {
                    read = pending.len() - input.remaining();
                    if newest.is_some_and(|newest| newest >= seq) {
                        verified.faults.push(format!("event {seq} is out of sequence"));
                    }
                    newest = Some(seq);
                    verified.frames += 1;
                }
                Err(DecodeError::Short) => break,
                Err(error) => {
                    verified.faults.push(format!("events before byte {offset}: {error}"));
                    return;
                }
            }
        }
        drop(pending.split_to(read));
    }
    if newest != shared.state().events.newest || !pending.is_empty() {
        verified.faults.push("the event store does not end with the latest event".into());
    }
}

#[derive(Debug, thiserror::Error)]
enum RepositoryFault {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Commit(#[from] CommitError),
    #[error("the latest commit does not match the account record")]
    OtherCommit,
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error(transparent)]
    Signature(#[from] SignatureError),
    #[error("{key}: {error}")]
    Record { key: String, error: data::DataError },
}

/// Checks a repository's signature, tree nodes and records.
fn repository(shared: &Arc<Shared>, account: &Account, head: &Head, records: &mut u64) -> Result<(), RepositoryFault> {
    let slot = shared.slots.get(account.id);
    let windows = RefCell::new(ReadCache::new(account.blocks.front..account.blocks.end));
    let blocks = AccountBlocks::open(shared, &slot, account.blocks)?.through(&windows);
    let commit = Commit::decode(blocks.get(&head.commit)?)?;
    if (&commit.did, commit.rev, commit.data) != (&account.did, head.rev, head.data) {
        return Err(RepositoryFault::OtherCommit);
    }
    let key = PublicKey::parse(&account.key.public)?;
    commit.verify(&key)?;
    let tree = tree(shared, &slot, account)?;
    let mut walk = Walk::new(&tree);
    while let Some(step) = walk.next(&blocks).map_err(|error| blocks.explain(error))? {
        if let Step::Record(key, cid) = step {
            let block = blocks.block(&cid).ok_or_else(|| blocks.explain(TreeError::Missing(cid)))?;
            data::decode_lenient(block).map_err(|error| RepositoryFault::Record { key: key.to_string(), error })?;
            *records += 1;
        }
    }
    // Evict the caches, so that later checks read from disk.
    shared.slots.trim(0);
    Ok(())
}

fn blobs(shared: &Arc<Shared>, verified: &mut Verified) {
    let all = shared.state().blobs.clone();
    for (account, blobs) in all {
        for (cid, blob) in blobs.0.into_iter().filter(|(_, blob)| !blob.is_awaited()) {
            verified.blobs += 1;
            let read = shared.open_blob(account, cid, blob.bytes).and_then(|mut file| {
                while file.read()?.is_some() {}
                Ok(())
            });
            if let Err(error) = read {
                verified.faults.push(format!("blob {cid} of account {}: {error}", account.0));
            }
        }
    }
}
