//! A *draft* lists one partition's files after a large upload. If the round never gets to its manifest, the next
//! uploader continues from there. No restore reads drafts.

use super::bucket::Bucket;
use super::cipher::Salt;
use super::error::Error;
use super::manifest::{Files, are_valid, version_of};
use super::writer::history_name;
use crate::api::offsite::History;
use highwater_base::Millis;
use highwater_cluster::PartitionId;
use std::collections::BTreeMap;

pub(super) fn folder(history: History) -> String {
    format!("{}/drafts", history_name(history))
}

/// `after` is the number of the newest point.
pub(super) fn write(
    bucket: &Bucket,
    history: History,
    (after, time): (u64, Millis),
    id: PartitionId,
    files: &Files,
    salt: &Salt,
) -> Result<(), Error> {
    let name = format!("{}/{after}-{}-{:016}-{:032x}", folder(history), id.owner(), time.0, u128::from_be_bytes(*salt));
    bucket.put_object(&name, version_of(files), salt, files).map(drop)
}

/// Each partition's newest draft since the point with the number `after`, if that is intact.
pub(super) fn read(bucket: &Bucket, history: History, after: u64) -> Result<Vec<(PartitionId, Files)>, Error> {
    let folder = folder(history);
    let mut listed = bucket.list(&folder)?;
    listed.sort();
    let partition = |name: &str| PartitionId::from_name(name.strip_prefix(&format!("{after}-"))?.split_once('-')?.0);
    let newest: BTreeMap<_, _> = listed.iter().filter_map(|object| Some((partition(&object.0)?, object))).collect();
    let mut drafts = Vec::new();
    for (id, (name, bytes)) in newest {
        match bucket.read_object(&format!("{folder}/{name}"), *bytes) {
            Ok(files) if are_valid(&files) => drafts.push((id, files)),
            Err(error) if !error.is_damage() => return Err(error),
            _ => {}
        }
    }
    Ok(drafts)
}
