//! Copies one account's repository, blobs and preferences. Each step skips what an earlier attempt finished.

use super::accounts::Actor;
use super::blob_store::{Area, BlobStore};
use super::report::{Progress, Report};
use super::revisions::{self, Known};
use super::salvage::{Stored, salvage};
use super::sqlite::Database;
use super::work_directory::WorkDirectory;
use crate::exit::{self, Status};
use crate::pds::arguments::SkipArguments;
use anyhow::{Context as _, Result, ensure};
use highwater_host::import::Revisions;
use highwater_host::{Host, Refused};
use highwater_pds::blob::{TEMPORARY_MAX, empty_cid};
use highwater_pds::restore::REV_AHEAD_MICROS_MAX;
use highwater_pds::{Account, AccountId};
use highwater_repo::{Blocks as _, Cid, Codec, Commit, Tid, car};
use highwater_xrpc::takeover::deactivated_at;

/// An unreferenced upload that is older than this would be deleted here at once.
const UPLOAD_SECONDS_MAX: u64 = 6 * 3_600;

pub(super) struct Copier<'a> {
    pub host: &'a Host,
    /// `None` if no later attempt can resume this one.
    pub work_directory: Option<&'a WorkDirectory>,
    pub blobs: &'a BlobStore,
    pub accounts: &'a Database,
    pub sequencer: &'a Database,
    pub skip: SkipArguments,
    pub dry_run: bool,
}

/// Takes one block of an import.
type Sink<'a> = &'a mut dyn FnMut(&[u8]) -> Result<()>;

struct Blob {
    cid: Cid,
    media_type: String,
    bytes: u64,
    temporary_key: Option<String>,
}

impl Copier<'_> {
    fn row(&self, did: &str) -> Result<Account> {
        self.host.state(|state| state.by_did(did).cloned()).context("the account was not created")
    }

    pub fn copy(&self, actor: &mut Actor, store: &Database, report: &mut Report) -> Result<()> {
        let account = self.row(actor.did.as_str())?;
        let records = self.copy_repository(actor, store, report)?;
        let mut private = actor.private.clone();
        let preferences = store.rows("SELECT name, valueJson FROM account_pref ORDER BY id", |row| {
            Ok(serde_json::from_slice(row.bytes(1)).map_err(|_| format!("the preference {:?} is corrupt", row.text(0))))
        })?;
        let corrupt = Vec::from_iter(preferences.iter().filter_map(|one| one.as_ref().err().cloned()));
        actor.warnings.extend(report.accept(corrupt, self.skip)?);
        private.preferences = preferences.into_iter().flatten().collect();
        self.copy_blobs(&account, store, &mut actor.warnings, report)?;
        if account.standing.until_first_write {
            let sql = "SELECT collection || '/' || rkey, takedownRef FROM record WHERE takedownRef IS NOT NULL";
            private.hidden_records = store.rows(sql, |row| Ok((row.text(0), row.text(1))))?;
            let sql = "SELECT cid, takedownRef FROM blob WHERE takedownRef IS NOT NULL";
            let hidden = store.rows(sql, |row| Ok(row.text(0).parse::<Cid>().ok().map(|cid| (cid, row.text(1)))))?;
            private.hidden_blobs = hidden.into_iter().flatten().collect();
            let mut values = private.into_values();
            values.extend(actor.deactivated_at.clone().map(deactivated_at));
            self.host.reveal(account.id, actor.flags, values)?;
        }
        report.accounts += 1;
        report.sessions += account.credentials.sessions.len() as u64;
        report.records += records;
        Ok(())
    }

    /// Returns the number of records.
    fn copy_repository(&self, actor: &mut Actor, store: &Database, report: &mut Report) -> Result<u64> {
        let root = store.rows("SELECT cid FROM repo_root", |row| Ok(row.text(0).parse::<Cid>().ok()))?.pop().flatten();
        let commit = root.and_then(|root| Commit::decode(Stored(store).block(&root)?).ok());
        if let Some(commit) = &commit {
            ensure!(commit.did == actor.did, "its store has the repository of {}", commit.did);
        }
        let floor = self.floor(actor, store, report)?.max(commit.as_ref().map(|commit| commit.rev));
        let floor = floor.context("its store has neither a commit nor a revision")?;
        let revisions = Revisions { floor: Some(floor), records: revisions::of_records(store)? };
        let imported = commit.as_ref().map(|commit| self.import_all(actor, store, commit, &revisions));
        let records = match imported {
            Some(Ok(())) => store.number("SELECT count(*) FROM record")?,
            // This server has failed, which says nothing about the data.
            Some(Err(error))
                if error.downcast_ref::<Refused>().is_some_and(|why| !matches!(why, Refused::Invalid(_))) =>
            {
                return Err(error);
            }
            _ => self.import_intact(actor, store, commit, &revisions, report)?,
        };
        let head = self.row(actor.did.as_str())?.head.context("it has no commit")?;
        if Some(head.commit) != root {
            actor.warnings.push("its repository gets a newly signed commit, which is announced".to_owned());
        }
        if head.rev.micros() > self.host.now().0 + REV_AHEAD_MICROS_MAX {
            actor.warnings.push(format!("its revision {} is ahead of this machine's clock", head.rev));
        }
        Ok(records)
    }

    /// The lowest revision that consumers will accept. It also shows if the files were copied at different moments.
    fn floor(&self, actor: &mut Actor, store: &Database, report: &mut Report) -> Result<Option<Tid>> {
        const ADVICE: &str = "if this is a copy, take it again from the stopped reference, with the -wal files";
        let known = Known::read(actor.did.as_str(), store, self.accounts, self.sequencer)?;
        if known.is_store_stale() {
            let defect = format!("its store.sqlite lacks its latest commits ({ADVICE})");
            actor.warnings.extend(report.accept(vec![defect], self.skip)?);
        } else if known.is_unannounced() && actor.flags.may_write() {
            actor.warnings.push(format!("sequencer.sqlite lacks its latest commit ({ADVICE})"));
            return Ok(Some(Tid::after(known.highest(), 0, 0)));
        }
        Ok(known.highest())
    }

    fn import_all(&self, actor: &Actor, store: &Database, commit: &Commit, revisions: &Revisions) -> Result<()> {
        self.import(actor, commit, revisions, |put| {
            let mut progress = Progress::new("  copying blocks", store.number("SELECT count(*) FROM repo_block")?);
            let mut done = 0;
            store.rows("SELECT content FROM repo_block", |row| {
                done += 1;
                progress.show(done);
                put(row.bytes(0))
            })?;
            Ok(())
        })
    }

    /// Imports the records that are intact, and returns their number.
    fn import_intact(
        &self,
        actor: &mut Actor,
        store: &Database,
        commit: Option<Commit>,
        revisions: &Revisions,
        report: &mut Report,
    ) -> Result<u64> {
        let mut salvaged = salvage(store, commit.as_ref().map(|commit| commit.data))?;
        actor.warnings.extend(report.accept(std::mem::take(&mut salvaged.defects), self.skip)?);
        // The import replaces a commit whose signature is wrong with one at the next revision.
        let unsigned = || Commit {
            did: actor.did.clone(),
            rev: revisions.floor.unwrap_or(Tid::MIN),
            data: salvaged.root,
            previous: None,
            signature: vec![0; 64].into(),
        };
        let commit = commit.filter(|commit| commit.data == salvaged.root).unwrap_or_else(unsigned);
        self.import(actor, &commit, revisions, |put| {
            for (_, node) in &salvaged.nodes {
                put(node)?;
            }
            for cid in &salvaged.blocks {
                put(&Stored(store).block(cid).with_context(|| format!("cannot read the block {cid} again"))?)?;
            }
            Ok(())
        })?;
        Ok(salvaged.records)
    }

    /// Feeds blocks to an import, which checks the whole tree.
    fn import(
        &self,
        actor: &Actor,
        commit: &Commit,
        revisions: &Revisions,
        blocks: impl FnOnce(Sink<'_>) -> Result<()>,
    ) -> Result<()> {
        let account = self.row(actor.did.as_str())?;
        if account.head.is_some_and(|head| Some(head.rev) >= revisions.floor && head.data == commit.data) {
            return Ok(());
        }
        let mut import = self.host.inherit_repository(account.id)?;
        import.inherit_revisions(revisions.clone());
        let (root, block) = commit.block();
        import.write(&car::header(&root))?;
        let mut section = Vec::new();
        let mut put = |block: &[u8]| -> Result<()> {
            section.clear();
            // A corrupt block gets another CID, so it matters only if the tree needs it.
            car::put_block(&mut section, &Cid::of(Codec::DagCbor, block), block);
            Ok(import.write(&section)?)
        };
        put(&block)?;
        blocks(&mut put)?;
        Ok(import.finish()?)
    }

    fn copy_blobs(
        &self,
        account: &Account,
        store: &Database,
        warnings: &mut Vec<String>,
        report: &mut Report,
    ) -> Result<()> {
        let mut known = self.host.state(|state| state.blobs.get(&account.id).cloned()).unwrap_or_default().0;
        let mut progress = Progress::new("  copying blobs", store.number("SELECT count(*) FROM blob")?);
        let (mut copied, mut uploads, mut unused, mut lost) = (0, 0, 0, Vec::new());
        store.rows("SELECT cid, mimeType, size, tempKey, createdAt FROM blob ORDER BY createdAt DESC", |row| {
            // No record can refer to a row without a valid CID.
            let Ok(cid) = row.text(0).parse() else { return Ok(()) };
            let bytes = row.number(2).unwrap_or(0);
            let blob = Blob { cid, media_type: row.text(1), bytes, temporary_key: row.optional(3) };
            let here = known.remove(&blob.cid);
            let is_referenced = here.as_ref().is_some_and(|here| !here.records.is_empty());
            uploads += usize::from(!is_referenced);
            let is_wanted = is_referenced
                || uploads < TEMPORARY_MAX
                    && row.time(4).is_ok_and(|at| self.host.now().seconds_since(at) < UPLOAD_SECONDS_MAX);
            // A revealed account is complete, and its status may forbid uploads.
            let may_copy = is_wanted && account.standing.until_first_write;
            if here.is_some_and(|here| here.is_uploaded())
                || may_copy && self.copy_blob(account.id, account.did.as_str(), &blob)?
            {
                copied += 1;
            } else if is_referenced {
                lost.push(blob.cid);
            } else {
                unused += 1;
            }
            progress.show(copied);
            Ok(())
        })?;
        if let Some(first) = lost.first() {
            let message = format!("{} blobs are missing or corrupt, starting with {first}", lost.len());
            if !self.skip.skip_missing_blobs {
                return Err(exit::with(
                    Status::Differs,
                    format!("{message}; --skip-missing-blobs continues without them"),
                ));
            }
            // The blobs may be back at the next attempt, and a complete account takes no more.
            if let Some(work_directory) = self.work_directory {
                work_directory.forbid_resume()?;
            }
            warnings.extend(lost.iter().map(|cid| format!("the blob {cid} is missing or corrupt")));
        }
        if unused > 0 {
            warnings.push(format!("{unused} uploads that no record refers to are left out"));
        }
        known.remove(&empty_cid());
        if !known.is_empty() {
            warnings.push(format!("its records refer to {} blobs that were never uploaded", known.len()));
        }
        report.blobs += copied;
        report.missing_blobs += lost.len() as u64;
        Ok(())
    }

    /// Returns whether an intact copy was found.
    fn copy_blob(&self, id: AccountId, did: &str, blob: &Blob) -> Result<bool> {
        let cid = blob.cid.to_string();
        let temporary = blob.temporary_key.as_ref().map(|key| (Area::Temporary, key));
        for (area, name) in temporary.into_iter().chain([(Area::Public, &cid), (Area::Quarantine, &cid)]) {
            let mut upload = self.host.begin_blob(id, blob.bytes)?;
            self.blobs.read(area, &format!("{did}/{name}"), blob.bytes, |chunk| Ok(upload.write(chunk)?))?;
            if upload.cid().unwrap_or_else(|_| empty_cid()) == blob.cid {
                if !self.dry_run {
                    self.host.inherit_blob(upload, &blob.media_type)?;
                }
                return Ok(true);
            }
        }
        Ok(false)
    }
}
