//! Copies one account's repository, blobs and preferences. Each step skips what an earlier attempt finished.

use super::accounts::Actor;
use super::blob_store::{Area, BlobStore};
use super::report::{Progress, Report};
use super::sqlite::Database;
use crate::exit::{self, Status};
use crate::pds::arguments::TakeoverArguments;
use anyhow::{Context as _, Result};
use bytes::Bytes;
use highwater_host::Host;
use highwater_pds::blob::{TEMPORARY_MAX, empty_cid};
use highwater_pds::{Account, AccountId};
use highwater_repo::{Cid, Codec, Commit, car};

/// An unreferenced upload that is older than this would be deleted here at once.
const UPLOAD_SECONDS_MAX: u64 = 6 * 3_600;

pub(super) struct Copier<'a> {
    pub host: &'a Host,
    pub blobs: &'a BlobStore,
    pub arguments: &'a TakeoverArguments,
}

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
        let root = self.copy_repository(&account, store)?;
        if self.row(actor.did.as_str())?.head.is_some_and(|head| head.commit != root) {
            actor.warnings.push("another key signed its last commit, so it is signed again and announced".to_owned());
        }
        self.copy_blobs(&account, store, &mut actor.warnings, report)?;
        if account.standing.until_first_write {
            let mut private = actor.private.clone();
            private.preferences = store.rows("SELECT valueJson FROM account_pref ORDER BY id", |row| {
                Ok(serde_json::from_slice(row.bytes(0))?)
            })?;
            let sql = "SELECT collection || '/' || rkey, takedownRef FROM record WHERE takedownRef IS NOT NULL";
            private.hidden_records = store.rows(sql, |row| Ok((row.text(0), row.text(1))))?;
            let sql = "SELECT cid, takedownRef FROM blob WHERE takedownRef IS NOT NULL";
            private.hidden_blobs = store.rows(sql, |row| Ok((row.text(0).parse()?, row.text(1))))?;
            self.host.reveal(account.id, actor.flags, private.into_values())?;
        }
        report.accounts += 1;
        report.sessions += account.credentials.sessions.len() as u64;
        report.records += store.number("SELECT count(*) FROM record")?;
        Ok(())
    }

    /// Feeds the blocks to an import, which checks the whole tree. Returns the reference's commit.
    fn copy_repository(&self, account: &Account, store: &Database) -> Result<Cid> {
        let sql = "SELECT cid, content FROM repo_root JOIN repo_block USING (cid)";
        let mut roots = store.rows(sql, |row| {
            Ok((row.text(0).parse::<Cid>()?, Commit::decode(Bytes::copy_from_slice(row.bytes(1)))?))
        })?;
        let (root, commit) = roots.pop().context("its last commit is missing")?;
        if account.head.is_some_and(|head| head.rev >= commit.rev && head.data == commit.data) {
            return Ok(root);
        }
        let mut import = self.host.inherit_repository(account.id)?;
        import.write(&car::header(&root))?;
        let mut progress = Progress::new("  copying blocks", store.number("SELECT count(*) FROM repo_block")?);
        let (mut section, mut done) = (Vec::new(), 0);
        store.rows("SELECT content FROM repo_block", |row| {
            let block = row.bytes(0);
            section.clear();
            // A corrupt block gets another CID, so it matters only if the tree needs it.
            car::put_block(&mut section, &Cid::of(Codec::DagCbor, block), block);
            done += 1;
            progress.show(done);
            Ok(import.write(&section)?)
        })?;
        import.finish()?;
        Ok(root)
    }

    fn copy_blobs(
        &self,
        account: &Account,
        store: &Database,
        warnings: &mut Vec<String>,
        report: &mut Report,
    ) -> Result<()> {
        let mut known = self.host.state(|state| state.blobs.get(&account.id).cloned()).unwrap_or_default().0;
        known.remove(&empty_cid());
        let mut progress = Progress::new("  copying blobs", store.number("SELECT count(*) FROM blob")?);
        let (mut copied, mut uploads, mut unused, mut lost) = (0, 0, 0, Vec::new());
        store.rows(
            "SELECT cid, mimeType, size, tempKey, createdAt FROM blob WHERE size > 0 ORDER BY createdAt DESC",
            |row| {
                let blob = Blob {
                    cid: row.text(0).parse()?,
                    media_type: row.text(1),
                    bytes: row.number(2)?,
                    temporary_key: row.optional(3),
                };
                let here = known.remove(&blob.cid);
                let is_referenced = here.as_ref().is_some_and(|here| !here.records.is_empty());
                uploads += usize::from(!is_referenced);
                let is_wanted = is_referenced
                    || uploads < TEMPORARY_MAX && self.host.now().seconds_since(row.time(4)?) < UPLOAD_SECONDS_MAX;
                // A revealed account is complete, and its status may forbid uploads.
                let may_copy = is_wanted && account.standing.until_first_write;
                if here.is_some_and(|here| !here.is_awaited())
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
            },
        )?;
        if let Some(first) = lost.first() {
            let message = format!("{} blobs are missing or corrupt, starting with {first}", lost.len());
            if !self.arguments.skip_missing_blobs {
                return Err(exit::with(
                    Status::Differs,
                    format!("{message}; --skip-missing-blobs continues without them"),
                ));
            }
            warnings.push(message);
        }
        if unused > 0 {
            warnings.push(format!("{unused} uploads that no record refers to are left out"));
        }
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
            if upload.cid().is_ok_and(|found| found == blob.cid) {
                if !self.arguments.dry_run {
                    self.host.keep_blob(upload, Some(&blob.media_type))?;
                }
                return Ok(true);
            }
        }
        Ok(false)
    }
}
