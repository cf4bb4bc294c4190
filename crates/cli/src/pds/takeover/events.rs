//! Copies the recent firehose events with their sequence numbers, so that a relay that lags misses nothing.

use super::accounts::placeholder_handle;
use super::report::{Progress, Report};
use super::sqlite::Database;
use crate::pds::arguments::TakeoverArguments;
use anyhow::Result;
use bytes::Bytes;
use highwater_host::Host;
use highwater_host::takeover::Inherited;
use highwater_pds::frame::{self, Kind};
use highwater_pds::takeover::Event;
use highwater_pds::{Micros, StatusFlags};
use highwater_repo::{Value, data};

const BATCH_BYTES: usize = 512 << 10;

pub(super) fn copy(
    sequencer: &Database,
    host: &Host,
    arguments: &TakeoverArguments,
    report: &mut Report,
) -> Result<()> {
    let last = sequencer.number("SELECT seq FROM sqlite_sequence WHERE name = 'repo_seq'")?;
    let oldest = Micros(host.now().0.saturating_sub(host.options().retention_seconds * 1_000_000));
    // One older event is included, because on a quiet server the relays' cursors point to it.
    let first = sequencer.number(&format!(
        "SELECT seq FROM repo_seq WHERE sequencedAt < '{oldest}' ORDER BY sequencedAt DESC LIMIT 1"
    ))?;
    let first = first.max(host.state(|state| state.sequence.ceiling()) + 1);
    let sql = format!(
        "SELECT seq, did, eventType, event, sequencedAt FROM repo_seq \
         WHERE seq >= {first} AND NOT invalidated ORDER BY seq"
    );
    let (mut batch, mut batch_bytes) = (Vec::new(), 0);
    let mut progress = Progress::new("copying events", last);
    sequencer.rows(&sql, |row| {
        let (seq, did) = (row.number(0)?, row.text(1));
        let kind = match row.text(2).as_str() {
            _ if arguments.skip_account.contains(&did) => return Ok(()),
            "append" => Kind::Commit,
            "sync" => Kind::Sync,
            "identity" => Kind::Identity,
            "account" => Kind::Account,
            // The reference no longer sends its older types either.
            _ => return Ok(()),
        };
        let (Ok(Value::Map(fields)), Ok(at)) = (data::decode(Bytes::copy_from_slice(row.bytes(3))), row.time(4)) else {
            let defect = format!("event {seq} of {did:?} in the sequencer is corrupt");
            let warnings = report.accept(vec![defect], arguments.skip)?;
            report.warnings.extend(warnings);
            return Ok(());
        };
        let account = match host.state(|state| Some(state.by_did(&did)?.id)) {
            Some(id) => id,
            None => host.inherit_account(deleted_account(&did, at)?)?,
        };
        let frame = frame::copied(kind, fields, at);
        batch_bytes += frame.bytes_max();
        batch.push(Event { seq, at, account, frame });
        if batch_bytes >= BATCH_BYTES {
            host.inherit_events(std::mem::take(&mut batch), seq)?;
            batch_bytes = 0;
            progress.show(seq);
        }
        Ok(())
    })?;
    Ok(host.inherit_events(batch, last)?)
}

/// Of a deleted account, the reference keeps only the event that says so.
fn deleted_account(did: &str, at: Micros) -> Result<Inherited> {
    let flags = StatusFlags { activated: true, erased: true, ..StatusFlags::default() };
    Ok(Inherited {
        did: did.parse()?,
        handle: placeholder_handle(did)?,
        key: None,
        created: at,
        flags,
        credentials: Default::default(),
    })
}
