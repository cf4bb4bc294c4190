//! Lets a database continue its stream after the server was restored from an older backup.
//!
//! The whole file becomes the stream's next commit. That is the first record of a new commit log, since commit numbers
//! go back and outbox rows need a new source. The new log begins after the old one's end, so saving `meta` switches
//! between them atomically.

use crate::formats::batch::{StreamReader, Until};
use crate::formats::meta::{Checkpoint, Meta};
use crate::local::bind::existing::FileGeometry;
use crate::local::bind::install::random_lineage;
use crate::local::bind::{BindProgress, check_stream};
use crate::local::engine::file_locks::{lock_attach, lock_database, lock_process};
use crate::local::engine::open::{Recovery, bound, open_meta, remove_if_exists};
use crate::local::engine::{Binding, Engine, Layout, OpenError, OpenOptions, Role, StopCode, wall};
use crate::local::log::{SEGMENT_HEADER_BYTES, SegmentHeader, create_segment};
use crate::remote::handover::has_other_writer;
use crate::remote::repair::RepairError;
use crate::remote::replicator::ConnectOptions;
use crate::remote::replicator::connect::{RemoteStream, StreamInfo};
use crate::remote::replicator::nodes::remember;
use crate::remote::restore::History;
use crate::remote::restore::source::Source;
use highwater_base::{Digest, Incarnation, Offset, wire};
use highwater_client::code::Code;
use highwater_disk::{Disk, File, OpenMode, replace_file};
use std::io;
use std::path::Path;
use std::sync::Arc;

/// An incarnation ID that the stream had before a rejoin, and the offset up to which the file has its commits. A later
/// restore may bring that incarnation back.
type Earlier = (u64, Offset);

/// The file that lists them (`docs/formats/restored.md`).
const EARLIER: &str = "rejoined";
const EARLIER_HEADER: &[u8] = b"HWREJOIN\x01\x00";
const EARLIER_MAX: usize = 1_024;
const EARLIER_BYTES_MAX: u64 = 64 << 10;

/// Logs the closed database at `path` as the next commit of its restored stream, and returns that commit. `None` if
/// the stream was not restored, or the database has rejoined it already. The next open or push sends the commit, and
/// the outbox rows that remain. `server` is the server's new URL, if it has moved.
/// # Errors
/// `wrong_cluster`, `recreated`, or `fenced` if the stream has commits that the file lacks. See [`RepairError`].
pub fn rejoin(
    disk: &Arc<dyn Disk>,
    path: &Path,
    server: Option<&str>,
    client: ConnectOptions,
    progress: BindProgress<'_>,
) -> Result<Option<u64>, RepairError> {
    let layout = bound(&**disk, path)?;
    let _attach_lock = lock_attach(&**disk, &layout)?;
    if Role::read(&**disk, &layout)? == Role::Replica {
        let text = "a replica cannot write. If it is the newest copy, first run `highwater db exec --role failover URL FILE -- true`";
        return Err(RepairError::refused(Code::Replica, text.to_owned()));
    }
    // Recovery writes every logged commit into the file.
    match Engine::open(disk.clone(), path, OpenOptions { timer: false, sync_close_ms: 0, ..OpenOptions::default() }) {
        Ok(engine) => engine.close(),
        Err(OpenError::Reset { .. }) => {}
        Err(error) => return Err(error.into()),
    }
    let _process = lock_process(&**disk, &layout)?;
    let (file, _) = lock_database(&**disk, &layout)?;
    let (mut meta_file, meta) = open_meta(&**disk, &layout)?;
    let nodes = client.nodes.clone().unwrap_or_default();
    let remote = match server {
        Some(server) => RemoteStream::new(&moved_url(&meta.binding.url, server), client)?,
        None => RemoteStream::new(&meta.binding.url, client.or_remembered(&**disk, &layout)?)?,
    };
    let found = find_stream(&remote, &meta)?;
    if found.head.incarnation == meta.binding.incarnation {
        if found.head.next < meta.stream_end {
            let text = "the server has an older copy of the stream, but was not marked as restored; nothing was changed. \
                        Stop it, run `highwater mark-restored` on its data directory, start it, and rejoin again";
            return Err(RepairError::refused(Code::ServerLostData, text.to_owned()));
        }
        return Ok(None);
    }
    check_stream(&remote.bound(&found, found.head.next))?;
    let mut binding = Binding {
        url: remote.url(),
        incarnation: found.head.incarnation,
        lineage: random_lineage()?,
        ..meta.binding.clone()
    };
    let mut earlier = read_earlier(&**disk, &layout)?;
    let mut last_lsn = 0;
    if found.head.next > Offset(0) {
        check_file_is_newer(&remote, &found, &meta, &earlier, &Recovery { disk: &**disk, layout: &layout })?;
        let source = Source::open(&remote)?;
        let start = source.manifest.images.first().map_or(source.oldest(), |image| image.boundary);
        let mut reader = StreamReader::resume(start, Until::END);
        source.replay(&mut reader, &mut History::default(), &mut |_, _| {})?;
        if source.snapshot.head.next != found.head.next {
            return Err(refused(Code::Fenced, "another machine is writing to the restored stream"));
        }
        last_lsn = reader.lsn();
        if source.snapshot.forked_from.is_some() {
            binding.lineage = crate::remote::branch::new_lineage(&binding.url)?;
        }
    }
    earlier.push((meta.binding.incarnation.get(), meta.stream_end));
    earlier.extend(found.head.previous.map(|(previous, end)| (previous.get(), end)));
    write_earlier(&**disk, &layout, &earlier)?;
    let rejoined = begin_log(&**disk, &layout, &*file, &meta, binding, last_lsn, progress)?;
    for outdated in [layout.shared(), layout.outbox(), layout.resume(), layout.snapshot_state(), layout.status.clone()]
    {
        remove_if_exists(&**disk, &outdated)?;
    }
    if server.is_some() {
        remember(&**disk, path, &nodes)?;
    }
    disk.sync_directory(&layout.folder)?;
    meta_file.save(&Meta { stream_end: found.head.next, ..rejoined }, true)?;
    Ok(Some(last_lsn + 1))
}

fn read_earlier(disk: &dyn Disk, layout: &Layout) -> io::Result<Vec<Earlier>> {
    let file = match disk.open(&layout.folder.join(EARLIER), OpenMode::Read) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        opened => opened?,
    };
    let mut bytes = vec![0; file.length()?.min(EARLIER_BYTES_MAX) as usize];
    file.read_exact_at(&mut bytes, 0)?;
    // Without a valid list, a rejoin is only refused more often.
    Ok(decode_earlier(&bytes).unwrap_or_default())
}

/// Public for fuzzing.
#[doc(hidden)]
#[must_use]
pub fn decode_earlier(bytes: &[u8]) -> Option<Vec<(u64, Offset)>> {
    let (body, digest) = bytes.split_last_chunk()?;
    if Digest::of(body).0 != *digest {
        return None;
    }
    wire::decode(body.strip_prefix(EARLIER_HEADER)?).ok()
}

fn write_earlier(disk: &dyn Disk, layout: &Layout, earlier: &[Earlier]) -> io::Result<()> {
    let mut bytes = wire::encode(EARLIER_HEADER, &earlier[earlier.len().saturating_sub(EARLIER_MAX)..]);
    bytes.extend(Digest::of(&bytes).0);
    let path = layout.folder.join(EARLIER);
    replace_file(disk, &path, &path.with_extension("tmp"), &bytes)
}

/// The URL of the same stream on another server.
fn moved_url(url: &str, server: &str) -> String {
    const STREAM_ROOT: &str = "/v1/stream/";
    let path = url.split_once(STREAM_ROOT).map_or("", |(_, path)| path);
    let server = server.split_once(STREAM_ROOT).map_or(server, |(server, _)| server);
    format!("{}{STREAM_ROOT}{path}", server.trim_end_matches('/'))
}

fn refused(code: Code, why: &str) -> RepairError {
    let advice = "Restore the database to another path, or bind a copy of this file to a new stream";
    RepairError::refused(code, format!("{why}; nothing was changed. {advice}"))
}

/// Creates the stream if it is newer than the backup.
fn find_stream(remote: &RemoteStream, meta: &Meta) -> Result<StreamInfo, RepairError> {
    let is_own = |cluster_id: &str| cluster_id == meta.binding.cluster_id;
    if remote.stream.head().1.identity.is_none_or(|identity| is_own(&identity.cluster_id)) {
        let found = remote.find_or_create()?;
        if is_own(&found.identity.cluster_id) {
            return Ok(found);
        }
    }
    let text = format!("the server at {} was not restored from this database's cluster", remote.url());
    Err(RepairError::refused(Code::WrongCluster, text))
}

/// Checks that the file has every commit of the stream.
fn check_file_is_newer(
    remote: &RemoteStream,
    found: &StreamInfo,
    meta: &Meta,
    earlier: &[Earlier],
    recovery: &Recovery<'_>,
) -> Result<(), RepairError> {
    let head = &found.head;
    let is_known = |(previous, end): &(Incarnation, Offset)| {
        *previous == meta.binding.incarnation
            || earlier.iter().any(|(own, until)| *own == previous.get() && end <= until)
    };
    let Some((previous, restored_end)) = head.previous.filter(is_known) else {
        return Err(refused(Code::Recreated, "the stream is not an earlier state of this database's"));
    };
    if head.next > restored_end {
        return Err(refused(Code::Fenced, "another machine has written to the stream since the restore"));
    }
    let was_fenced = meta.stop.as_ref().is_some_and(|stop| stop.code != StopCode::History);
    let mut current = meta.clone();
    current.binding.incarnation = head.incarnation;
    let is_ahead = previous == meta.binding.incarnation && head.next > meta.stream_end;
    if was_fenced || (is_ahead && has_other_writer(remote, &current, recovery)?) {
        return Err(refused(
            Code::Fenced,
            "another machine had taken the database over, and this file lacks its commits",
        ));
    }
    Ok(())
}

/// Durably writes a log whose only commit, the one after `last_lsn`, is the whole file. Returns its `meta`.
fn begin_log(
    disk: &dyn Disk,
    layout: &Layout,
    file: &dyn File,
    old: &Meta,
    binding: Binding,
    last_lsn: u64,
    progress: BindProgress<'_>,
) -> Result<Meta, RepairError> {
    let lsn = last_lsn + 1;
    // With a gap, recovery of the old log takes an unfinished new segment for a torn tail, and deletes it.
    let start = old.checkpoint.position.plus(1);
    let segment =
        create_segment(disk, layout, &SegmentHeader { lineage: binding.lineage, position: start, first_lsn: lsn })?;
    let shape = FileGeometry::of(file, layout)?;
    let mut written = 0;
    let mut write = |bytes: &[u8]| {
        segment.write_at(bytes, SEGMENT_HEADER_BYTES + written)?;
        written += bytes.len() as u64;
        Ok(())
    };
    let checksum = shape.encode(file, (lsn, Some(wall())), &mut write, progress)?;
    if checksum != old.checkpoint.checksum {
        return Err(refused(Code::ForeignWrite, "the file's checksum differs from its log's"));
    }
    segment.sync_data()?;
    disk.sync_directory(&layout.log)?;
    let end = start.plus(written);
    Ok(Meta {
        acknowledged: start,
        acknowledged_record: start,
        acknowledged_lsn: last_lsn,
        image_end: end,
        fingerprint: old.fingerprint,
        ..Meta::new(binding, Checkpoint { position: end, lsn, pages: shape.pages, checksum }, Offset(0))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn earlier_incarnations_match_their_golden_file() {
        let disk = highwater_disk::SimDisk::new(1);
        let layout = Layout::of(Path::new("/app.db"));
        let earlier = vec![(1 << 52, Offset(300))];
        disk.create_directory(&layout.folder).unwrap();
        write_earlier(&disk, &layout, &earlier).unwrap();
        let (_, written) = disk.files().into_iter().next().unwrap();
        let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("golden/rejoined-v1.bin");
        if std::env::var_os("HIGHWATER_WRITE_GOLDEN").is_some() && !golden.exists() {
            std::fs::write(&golden, &written).unwrap();
        }
        assert_eq!(std::fs::read(golden).unwrap(), written);
        assert_eq!(read_earlier(&disk, &layout).unwrap(), earlier);
        assert!((0..written.len()).all(|length| decode_earlier(&written[..length]).is_none()));
    }
}
