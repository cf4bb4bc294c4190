//! The revisions that the reference keeps of an account beside its commit. Consumers may have seen any of them.

use super::sqlite::Database;
use anyhow::Result;
use bytes::Bytes;
use highwater_repo::{Tid, Value, data};
use std::collections::BTreeMap;

pub(super) struct Known {
    /// In the account's own database. After an import it is above the commit's.
    pub stored: Option<Tid>,
    /// In the list of all accounts.
    pub listed: Option<Tid>,
    /// In the account's last firehose event that has one.
    pub announced: Option<Tid>,
}

impl Known {
    /// `did` is valid, and so has no quote.
    pub fn read(did: &str, store: &Database, accounts: &Database, sequencer: &Database) -> Result<Self> {
        let root = |database: &Database| -> Result<Option<Tid>> {
            let sql = format!("SELECT rev FROM repo_root WHERE did = '{did}'");
            Ok(database.rows(&sql, |row| Ok(row.text(0).parse().ok()))?.pop().flatten())
        };
        let sql = format!(
            "SELECT event FROM repo_seq WHERE did = '{did}' AND +eventType IN ('append', 'sync') \
             ORDER BY seq DESC LIMIT 1"
        );
        let announced = sequencer.rows(&sql, |row| Ok(rev_of(row.bytes(0))))?.pop().flatten();
        Ok(Self { stored: root(store)?, listed: root(accounts)?, announced })
    }

    pub fn highest(&self) -> Option<Tid> {
        self.stored.max(self.listed).max(self.announced)
    }

    /// Whether the account's database lacks commits that the other two have.
    pub fn is_store_stale(&self) -> bool {
        self.stored.is_some() && self.stored < self.highest()
    }

    /// Whether the account has a commit that is newer than its last event.
    pub fn is_unannounced(&self) -> bool {
        self.announced.is_some() && self.announced < self.stored
    }
}

fn rev_of(event: &[u8]) -> Option<Tid> {
    let Value::Map(fields) = data::decode_lenient(Bytes::copy_from_slice(event)).ok()? else { return None };
    let Value::Text(rev) = fields.get("rev")? else { return None };
    rev.parse().ok()
}

/// The revision of each record that has blobs, by path. `listBlobs` compares its `since` with them.
pub(super) fn of_records(store: &Database) -> Result<BTreeMap<String, Tid>> {
    let sql = "SELECT collection || '/' || rkey, repoRev FROM record WHERE uri IN (SELECT recordUri FROM record_blob)";
    let rows = store.rows(sql, |row| Ok(row.text(1).parse::<Tid>().ok().map(|rev| (row.text(0), rev))))?;
    Ok(rows.into_iter().flatten().collect())
}
