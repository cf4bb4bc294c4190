//! Finds the firehose sequence number above which a restored PDS must continue.

use highwater_host::backup::decode_note;
use highwater_host::layout::Paths;
use highwater_node::backup::pds::PREFIX;
use highwater_node::offsite::{Backup, Bucket, Error, Point};
use highwater_pds::sequence::{RESTORE_RAISE, SEQ_MAX};
use std::collections::BTreeMap;
use std::path::Path;

/// The first result of `read` that is not damaged.
fn first_intact<'a, T>(
    bucket: &Bucket,
    points: impl Iterator<Item = &'a Point>,
    read: impl Fn(&Backup) -> Result<T, Error>,
) -> Result<Option<T>, Error> {
    let mut results = points.map(|point| read(&Backup::open(bucket, *point)?));
    results.find(|result| !result.as_ref().is_err_and(Error::is_damage)).transpose()
}

/// When a point's PDS was checkpointed, in microseconds.
fn checkpointed_at(backup: &Backup) -> Result<Option<u64>, Error> {
    match backup.read_file(&Paths::new(Path::new(PREFIX)).note().to_string_lossy()) {
        Err(error) if error.is_damage() => Ok(None),
        note => Ok(note?.and_then(|note| decode_note(&note).ok()).map(|note| note.at)),
    }
}

/// The minimum for a restore of `chosen`, from every history in the bucket. `None` if none has a PDS.
pub fn seq_min(bucket: &Bucket, chosen: &Backup) -> Result<Option<u64>, Error> {
    let mut histories = BTreeMap::<String, Vec<Point>>::new();
    for point in bucket.points()? {
        histories.entry(point.history()).or_default().push(point);
    }
    let mut ceilings = Vec::new();
    for (name, points) in &histories {
        match first_intact(bucket, points.iter().rev(), Backup::firehose_ceiling)? {
            Some(ceiling) => ceilings.extend(ceiling.map(|ceiling| (ceiling, points))),
            None => eprintln!(
                "highwater: the firehose numbers of history {name} cannot be read; if a relay has seen them, run \
                 `highwater pds mark-restored --min-seq`"
            ),
        }
    }
    let Some((ceiling, points)) = ceilings.into_iter().max_by_key(|(ceiling, _)| *ceiling) else { return Ok(None) };
    // The start adds the age of the checkpoint. Counting that from one moment for all points puts this restore above
    // an earlier one of an older point, even if that one never reached the bucket.
    let oldest = first_intact(bucket, points.iter(), checkpointed_at)?.flatten().unwrap_or(points[0].time.0 * 1_000);
    let later_by = checkpointed_at(chosen)?.map_or(0, |own| own as i64 - oldest as i64);
    // The start also adds `RESTORE_RAISE`. The upper limit keeps a wrong clock from using up the numbers.
    let raise = RESTORE_RAISE as i64;
    Ok(Some(ceiling.saturating_add_signed(later_by.clamp(-raise / 2, 32 * raise)).min(SEQ_MAX)))
}
