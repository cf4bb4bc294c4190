//! Invariant 9: checks that a provider enforces conditional writes. Several accept the headers and ignore them.

use crate::objects::{Condition, Fault, Objects};
use futures_util::future::join_all;

/// Creates that race for one name.
const RACERS: u8 = 4;
/// A provider that checks and writes in two steps does not lose every race.
const RACES: usize = 2;
/// A provider may reject a valid replacement now and then, but not this often in a row.
const REPLACEMENTS_MAX: usize = 6;

/// `Unsupported` says what the provider did wrong. The objects' names start with `name`, and they are deleted again.
pub(crate) async fn probe(objects: &dyn Objects, name: &str) -> Result<(), Fault> {
    for race in 0..RACES {
        let name = format!("{name}-{race}");
        let mut result = check_race(objects, &name).await;
        if race == 0 && result.is_ok() {
            result = check_replacement(objects, &name).await;
        }
        if !matches!(result, Err(Fault::Unavailable(_))) {
            // An object that stays is a few bytes.
            drop(objects.delete(&name).await);
        }
        result?;
    }
    Ok(())
}

fn require(holds: bool, finding: &str) -> Result<(), Fault> {
    if holds { Ok(()) } else { Err(Fault::Unsupported(finding.to_owned())) }
}

async fn read(objects: &dyn Objects, name: &str) -> Result<(Vec<u8>, String), Fault> {
    // All creates may have been rejected for each other.
    let object = objects.get(name).await?.ok_or_else(|| Fault::Unavailable("a test object is missing".to_owned()))?;
    Ok((object.bytes.to_vec(), object.version))
}

async fn check_race(objects: &dyn Objects, name: &str) -> Result<(), Fault> {
    let results = join_all((0..RACERS).map(|racer| objects.put(name, vec![racer], Condition::Absent))).await;
    let results = results.into_iter().collect::<Result<Vec<_>, _>>()?;
    // The winner's response may have been lost, so there need not be one.
    let winners = results.iter().filter(|has_won| **has_won).count();
    require(winners <= 1, "several simultaneous PUTs with If-None-Match created the same object")?;
    let (first, _) = read(objects, name).await?;
    let is_stored = objects.put(name, b"second".to_vec(), Condition::Absent).await?;
    require(!is_stored && read(objects, name).await?.0 == first, "a PUT with If-None-Match replaced an object")
}

async fn check_replacement(objects: &dyn Objects, name: &str) -> Result<(), Fault> {
    let (_, version) = read(objects, name).await?;
    for _ in 0..REPLACEMENTS_MAX {
        if objects.put(name, b"current".to_vec(), Condition::Version(version.clone())).await? {
            break;
        }
    }
    require(read(objects, name).await?.0 == b"current", "a PUT with If-Match and the current ETag had no effect")?;
    let is_stored = objects.put(name, b"stale".to_vec(), Condition::Version(version)).await?;
    require(!is_stored && read(objects, name).await?.0 == b"current", "a PUT with If-Match and an old ETag took effect")
}
