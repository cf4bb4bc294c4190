//! Keeps the jobs of undone commits, which may already be in their queues, away from rows that are written later.

use crate::remote::branch::split_url;
use crate::remote::repair::RepairError;
use crate::remote::replicator::connect::RemoteStream;
use crate::sys::ffi::Api;
use crate::sys::ffi::api::{OwnConnection, SqlError, background_uri};
use highwater_client::Verb;
use highwater_client::code::Code;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use std::ffi::CString;
use std::ops::RangeInclusive;
use std::path::Path;

/// Edits `earlier`, the state that becomes current. `undone` is the state after the last of `commits`.
pub(super) fn cancel(
    api: Api,
    remote: &RemoteStream,
    (earlier, undone): (&Path, &Path),
    commits: RangeInclusive<u64>,
) -> Result<(), RepairError> {
    let failed = |text| {
        RepairError::refused(Code::Io, format!("cannot cancel the undone jobs, so nothing was rolled back: {text}"))
    };
    let connection =
        api.open(&background_uri(earlier, c"highwater_rollback"), c"unix").map_err(|(_, text)| failed(text))?;
    edit(&connection, undone, &writers(remote).unwrap_or_default(), &commits).map_err(|error| failed(error.text))
}

/// Counts the jobs that stay valid, and that an inbox has consumed only in the later state. Those are all but the
/// database's own jobs of commits after `target`. `None` if either state is unreadable, which may be the reason for the
/// rollback.
pub(super) fn count_undone_effects(
    api: Api,
    remote: &RemoteStream,
    (earlier, later): (&Path, &Path),
    target: u64,
) -> Option<u64> {
    let connection = api.open(&background_uri(earlier, c"immutable"), c"unix").ok()?;
    connection.execute(&format!("ATTACH '{}' AS later", background_uri(later, c"immutable").to_string_lossy())).ok()?;
    let count = |sql: String| {
        let sql = CString::new(sql).ok()?;
        let mut query = connection.prepare(&sql).ok()?;
        query.start(&[], None).ok()?;
        query.step().ok()?;
        u64::try_from(query.column(0).integer()?).ok()
    };
    let has = |state: &str, table: &str| {
        count(format!("SELECT count(*) FROM {state}.sqlite_schema WHERE name = '{table}'")).map(|tables| tables > 0)
    };
    if !has("later", "highwater_inbox")? {
        return Some(0);
    }

    // The marker of an outbox job is SOURCE/COMMIT/ROW.
    let mut is_undone = format!("substr(message, 33, 1) = '/' AND CAST(substr(message, 34) AS INTEGER) > {target}");
    if let Some(writers) = writers(remote).filter(|writers| !writers.is_empty()) {
        let mut sources = Vec::from_iter(writers.iter().map(|lineage| format!("SELECT '{lineage:032x}'")));
        if has("later", "highwater_outbox")? {
            sources.push("SELECT substr(stamp, 1, 32) FROM later.highwater_outbox".to_owned());
        }
        is_undone = format!("{is_undone} AND substr(message, 1, 32) IN ({})", sources.join(" UNION "));
    }
    let is_new = if has("main", "highwater_inbox")? {
        "NOT EXISTS (SELECT 1 FROM main.highwater_inbox WHERE queue = marker.queue AND message = marker.message)"
    } else {
        "true"
    };
    let handled =
        count(format!("SELECT count(*) FROM later.highwater_inbox AS marker WHERE {is_new} AND NOT ({is_undone})"))?;
    if !has("later", "highwater_undone")? {
        return Some(handled);
    }

    // Undoing a rollback brings back commits whose jobs the inbox has skipped and acked meanwhile.
    let is_back = if has("main", "highwater_undone")? {
        "(source, first_commit, last_commit) NOT IN (SELECT source, first_commit, last_commit FROM main.highwater_undone)"
    } else {
        "true"
    };
    let skipped = count(format!(
        "SELECT coalesce(sum(skipped), 0) FROM later.highwater_undone WHERE first_commit <= {target} AND {is_back}"
    ))?;
    Some(handled + skipped)
}

/// The commit logs of the latest writers. The outbox names most of them too, but its sent rows are pruned.
fn writers(remote: &RemoteStream) -> Option<Vec<u128>> {
    let url = remote.url();
    let (server, path) = split_url(&url);
    let path = Vec::from_iter(percent_decode_str(path.strip_prefix("/v1/stream/")?));
    let url = format!("{server}/v1/databases/writers?path={}", percent_encode(&path, NON_ALPHANUMERIC));
    let response = remote.stream.client().manage(Verb::Get, &url, None, None).ok()?;
    let page: serde_json::Value = serde_json::from_slice(&response.body).ok()?;
    page["writers"]
        .as_array()?
        .iter()
        .map(|writer| u128::from_str_radix(writer["lineage"].as_str()?, 16).ok())
        .collect()
}

fn edit(
    connection: &OwnConnection,
    undone: &Path,
    writers: &[u128],
    commits: &RangeInclusive<u64>,
) -> Result<(), SqlError> {
    let has = |table: &str| connection.execute(&format!("SELECT 1 FROM {table} LIMIT 0")).is_ok();
    connection
        .execute(&format!("ATTACH '{}' AS undone; BEGIN", background_uri(undone, c"immutable").to_string_lossy()))?;
    connection.execute(include_str!("undone.sql"))?;
    let outboxes = ["main.highwater_outbox", "undone.highwater_outbox"].into_iter().filter(|table| has(table));
    let stamped = outboxes.map(|table| format!("SELECT DISTINCT substr(stamp, 1, 32) FROM {table}"));
    let recorded = has("undone.highwater_undone").then(|| "SELECT source FROM undone.highwater_undone".to_owned());
    for sources in writers.iter().map(|lineage| format!("SELECT '{lineage:032x}'")).chain(stamped).chain(recorded) {
        connection.execute(&format!(
            "INSERT OR IGNORE INTO main.highwater_undone SELECT *, {}, {}, 0 FROM ({sources})",
            commits.start(),
            commits.end()
        ))?;
    }
    // Workers without an inbox still get those jobs, and must find no row with their IDs.
    if has("main.sqlite_sequence") && has("undone.sqlite_sequence") {
        connection.execute(
            "CREATE TEMP TABLE highest AS SELECT name, max(seq)
                 FROM (SELECT * FROM main.sqlite_sequence UNION ALL SELECT * FROM undone.sqlite_sequence) GROUP BY name;
             DELETE FROM main.sqlite_sequence;
             INSERT INTO main.sqlite_sequence SELECT * FROM temp.highest",
        )?;
    }
    connection.execute("COMMIT; PRAGMA main.wal_checkpoint(TRUNCATE)")
}
