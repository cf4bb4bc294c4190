//! Record writes: validation, commits and blob references.

use crate::backlinks;
use crate::blocks::AccountBlocks;
use crate::contents::backlink_candidates;
use crate::error::{ReadError, WriteRefused};
use crate::host::Host;
use crate::pending::Pending;
use crate::transaction::{Built, Submission, Transaction, run_transaction};
use crate::types::{Action, RecordWrite, WriteBatch, WriteResult, Written};
use highwater_pds::{Caller, Unserved, blob, transaction};
use highwater_repo::data::{self, Value};
use highwater_repo::write::{self, Change, Prepared, Write, WriteError};
use highwater_repo::{Blocks as _, Cid, Codec, Tid, Tree};

impl From<highwater_pds::Refused> for WriteRefused {
    fn from(refused: highwater_pds::Refused) -> Self {
        match refused {
            highwater_pds::Refused::Inactive(status) => Self::Account(Unserved::Inactive(status)),
            highwater_pds::Refused::NotActivated | highwater_pds::Refused::Erased => Self::Account(Unserved::NotFound),
            other => Self::Turn(other),
        }
    }
}

/// A validated batch.
struct ValidatedBatch {
    /// One for each write.
    results: Vec<WriteResult>,
    /// The writes that change something.
    writes: Vec<Write>,
}

impl Host {
    /// Applies a batch as one commit. Signs on the calling thread, and may read from disk.
    ///
    /// Putting an identical record is a no-op, and a batch without changes creates no commit. The caller's credential
    /// is checked inside the transaction.
    pub fn write(&self, caller: impl Into<Caller>, batch: WriteBatch) -> Pending<Result<Written, WriteRefused>> {
        let absent = Unserved::NotFound.into();
        run_transaction(&self.shared, &caller.into(), absent, |open_transaction| self.build(open_transaction, batch))
    }

    /// As [`Self::write`]. If the first write is a follow, block, like or repost, the same commit deletes the other
    /// records of its collection with the same subject.
    pub fn write_unique(
        &self,
        caller: impl Into<Caller>,
        mut batch: WriteBatch,
    ) -> Pending<Result<Written, WriteRefused>> {
        run_transaction(&self.shared, &caller.into(), Unserved::NotFound.into(), |open_transaction| {
            transaction::may_write(open_transaction.row())?;
            if let Some(first) = batch.writes.first() {
                let deletions = delete_duplicates(open_transaction, first)?;
                let free = write::OPERATIONS_MAX.saturating_sub(batch.writes.len());
                batch.writes.extend(deletions.into_iter().take(free));
            }
            self.build(open_transaction, batch)
        })
    }

    fn build(&self, open_transaction: &mut Transaction<'_>, batch: WriteBatch) -> Result<Built<Written>, WriteRefused> {
        transaction::may_write(open_transaction.row())?;
        let head = open_transaction.row().head;
        if let Some(swap) = batch.swap_commit
            && head.map(|head| head.commit) != Some(swap)
        {
            return Err(WriteRefused::SwapCommit { commit: head.map(|head| head.commit) });
        }
        if batch.writes.len() > write::OPERATIONS_MAX {
            return Err(WriteRefused::Write(WriteError::Count(batch.writes.len())));
        }
        let tree = open_transaction.tree()?;
        let blocks = open_transaction.blocks()?;
        let ValidatedBatch { results, writes } = self.validate(batch, &tree, &blocks)?;
        if writes.is_empty() {
            return Ok(Built::nothing(open_transaction, Written { commit: None, results }));
        }
        let unsigned = write::apply_all(&tree, &writes, &blocks).map_err(|error| match error {
            WriteError::Tree(error) => blocks.explain(error).into(),
            other => WriteRefused::Write(other),
        })?;
        let key = open_transaction.key()?;
        let signer = open_transaction.signer(key);
        let rev = signer.rev(open_transaction.row(), open_transaction.at);
        let prepared = unsigned.commit(open_transaction.row().did.clone(), rev, key);
        let changes = blob_changes(open_transaction, &prepared, &writes, &blocks)?;
        let head_block = open_transaction.head_block()?;
        let draft =
            transaction::commit(open_transaction.row(), &prepared, changes, head_block.as_ref(), open_transaction.at)?;
        drop(blocks);
        for Write { path, change } in &writes {
            if let Change::Create(record) | Change::Update(record) = change {
                open_transaction.backlinks().add(path, record);
            }
        }
        let commit = Some((prepared.cid, rev));
        let mut new_blocks: std::collections::BTreeMap<_, _> = prepared.made.into_iter().collect();
        new_blocks.insert(prepared.cid, prepared.block);
        let submission = Submission { fallback: None, urgent: false, tree: Some(prepared.tree), blocks: new_blocks };
        Ok(Built { draft, submission, output: Written { commit, results } })
    }

    /// Validates each write against the current tree.
    fn validate(
        &self,
        batch: WriteBatch,
        tree: &Tree,
        blocks: &AccountBlocks<'_>,
    ) -> Result<ValidatedBatch, WriteRefused> {
        let mut validated = ValidatedBatch { results: Vec::new(), writes: Vec::new() };
        for write in batch.writes {
            let RecordWrite { action, collection, rkey, record, swap_record } = write;
            let rkey = match (rkey, action) {
                (Some(rkey), _) => rkey,
                (None, Action::Create) => Tid::new(self.shared.unique_now().0, self.shared.clock_id).to_string(),
                (None, _) => return Err(WriteRefused::Invalid("a record key is required".into())),
            };
            let path = format!("{collection}/{rkey}");
            let needs_current = swap_record.is_some() || matches!(action, Action::Put | Action::Remove);
            let stored = || tree.get(&path, blocks).map_err(|error| blocks.explain(error));
            let current = match validated.results.iter().rfind(|result| result.path == path) {
                Some(earlier) => earlier.cid,
                None if needs_current && highwater_repo::mst::is_key(&path) => stored()?,
                None => None,
            };
            if let Some(swap) = swap_record
                && swap != current
            {
                return Err(WriteRefused::SwapRecord { path, record: current });
            }
            let cid = record.as_ref().map(|record| Cid::of(Codec::DagCbor, record));
            let change = match (action, record, current) {
                (Action::Create, Some(record), _) | (Action::Put, Some(record), None) => Some(Change::Create(record)),
                (Action::Update, Some(record), _) => Some(Change::Update(record)),
                (Action::Put, Some(record), Some(_)) => (cid != current).then_some(Change::Update(record)),
                (Action::Delete, None, _) | (Action::Remove, None, Some(_)) => Some(Change::Delete),
                (Action::Remove, None, None) => None,
                (Action::Delete | Action::Remove, Some(_), _) => {
                    return Err(WriteRefused::Invalid("a delete must not include a record".into()));
                }
                (_, None, _) => return Err(WriteRefused::Invalid("a record is required".into())),
            };
            if let Some(change) = change {
                let earlier =
                    validated.writes.iter().position(|write| write.path == path).map(|at| validated.writes.remove(at));
                let change = match earlier {
                    Some(earlier) => combine(earlier, change, stored)?,
                    None => Some(change),
                };
                validated.writes.extend(change.map(|change| Write { path: path.clone(), change }));
            }
            validated.results.push(WriteResult { path, cid });
        }
        Ok(validated)
    }
}

/// The writes that delete the other records with the subject of `new`.
fn delete_duplicates(open_transaction: &mut Transaction<'_>, new: &RecordWrite) -> Result<Vec<RecordWrite>, ReadError> {
    let collection = &new.collection;
    let Some(subject) = new.record.as_ref().and_then(|record| backlinks::subject(collection, record)) else {
        return Ok(Vec::new());
    };
    let tree = open_transaction.tree()?;
    let blocks = open_transaction.blocks()?;
    let mut index = open_transaction.backlinks();
    let mut deletions = Vec::new();
    for candidate in backlink_candidates(&mut index, backlinks::hash(collection, &subject), &tree, &blocks)? {
        let cid = tree.get(&format!("{collection}/{candidate}"), &blocks).map_err(|error| blocks.explain(error))?;
        let record = cid.map(|cid| blocks.get(&cid)).transpose()?;
        let rkey = Some(candidate.to_string());
        if record.and_then(|record| backlinks::subject(collection, &record)).as_ref() != Some(&subject) {
            index.remove(collection, &subject, candidate);
        } else if rkey != new.rkey {
            deletions.push(RecordWrite {
                action: Action::Remove,
                collection: collection.clone(),
                rkey,
                record: None,
                swap_record: None,
            });
        }
    }
    Ok(deletions)
}

/// The net effect of two writes to one key. A commit may list each key only once.
fn combine(
    earlier: Write,
    later: Change,
    stored: impl Fn() -> Result<Option<Cid>, ReadError>,
) -> Result<Option<Change>, WriteRefused> {
    let Write { path, change } = earlier;
    let error = match (change, later) {
        _ if !highwater_repo::mst::is_key(&path) => WriteError::Key(path),
        (Change::Create(_), Change::Update(record)) => return Ok(Some(Change::Create(record))),
        (Change::Create(_), Change::Delete) if stored()?.is_none() => return Ok(None),
        (Change::Create(_), _) | (Change::Update(_), Change::Create(_)) => WriteError::Exists(path),
        (Change::Update(_), later) => return Ok(Some(later)),
        (Change::Delete, Change::Create(record)) => return Ok(Some(Change::Update(record))),
        (Change::Delete, _) => WriteError::Absent(path),
    };
    Err(WriteRefused::Write(error))
}

/// A quick filter: a record that refers to a blob contains the text `blob`, or `mimeType` in the legacy form.
fn may_reference_blob(record: &[u8]) -> bool {
    ["blob", "mimeType"].iter().any(|mark| record.windows(mark.len()).any(|window| window == mark.as_bytes()))
}

/// Computes the changes to the account's blob references.
fn blob_changes(
    open_transaction: &Transaction<'_>,
    prepared: &Prepared,
    writes: &[Write],
    blocks: &AccountBlocks<'_>,
) -> Result<Vec<blob::Change>, WriteRefused> {
    let record = |write: &Write| match &write.change {
        Change::Create(record) | Change::Update(record) => Some(record.clone()),
        Change::Delete => None,
    };
    let refers = writes.iter().filter_map(record).any(|record| may_reference_blob(&record));
    let held = open_transaction.has_blobs();
    if !refers && !held {
        return Ok(Vec::new());
    }
    let invalid = |error: data::DataError| WriteRefused::Invalid(error.to_string());
    let corrupt = |error: data::DataError| ReadError::Damaged(format!("invalid record: {error}"));
    let mut values: Vec<(Option<Value>, Option<Value>)> = Vec::with_capacity(writes.len());
    for (write, operation) in writes.iter().zip(&prepared.operations) {
        let after =
            record(write).filter(|record| may_reference_blob(record)).map(data::decode).transpose().map_err(invalid)?;
        let before = match operation.previous.filter(|_| held) {
            None => None,
            Some(cid) => match blocks.block(&cid) {
                Some(bytes) => Some(bytes)
                    .filter(|bytes| may_reference_blob(bytes))
                    .map(data::decode_lenient)
                    .transpose()
                    .map_err(corrupt)?,
                None => return Err(blocks.explain(highwater_repo::mst::TreeError::Missing(cid)).into()),
            },
        };
        values.push((before, after));
    }
    let written: Vec<blob::Written<'_>> = writes
        .iter()
        .zip(&values)
        .map(|(write, (before, after))| blob::Written {
            path: &write.path,
            before: before.as_ref(),
            after: after.as_ref(),
        })
        .collect();
    open_transaction
        .with_blobs(|blobs, usage, pending| blobs.written_after(usage, pending, &written, prepared.commit.rev))
        .map_err(WriteRefused::Blob)
}
