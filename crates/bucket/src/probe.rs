//! Invariant 9: checks that a provider enforces conditional writes. Several accept the headers and ignore them.

use futures_util::future::{join, join_all};
use highwater_objects::{Condition, Fault, Objects};

/// Creates that race for one name.
const RACERS: u8 = 4;
/// A provider that checks and writes in two steps does not lose every race.
const RACES: usize = 2;
/// A provider may reject a valid replacement now and then, but not this often in a row.
const REPLACEMENTS_MAX: usize = 6;

/// How a provider wants an object's version in a condition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum VersionForm {
    #[default]
    AsRead,
    /// Ceph, and the services that are built on it, reject an ETag with its quotes.
    Unquoted,
}

impl VersionForm {
    pub const ALL: [Self; 2] = [Self::AsRead, Self::Unquoted];

    pub fn condition(self, version: &str) -> Condition {
        Condition::Version(if self == Self::Unquoted { version.trim_matches('"') } else { version }.to_owned())
    }
}

/// One for each race, and one to replace. Some providers allow only one write a second to a name.
fn object_names(probe: &str) -> [String; RACES + 1] {
    std::array::from_fn(|number| format!("{probe}-{number}"))
}

/// `Unsupported` says what the provider did wrong. The objects' names start with `name`.
pub(crate) async fn probe(objects: &dyn Objects, name: &str) -> Result<VersionForm, Fault> {
    let [raced @ .., replaced] = object_names(name);
    let races = join_all(raced.iter().map(|name| check_race(objects, name)));
    let (races, form) = join(races, check_replacement(objects, &replaced)).await;
    races.into_iter().collect::<Result<(), _>>().and(form)
}

/// Deletes the objects of the probes with these names.
pub(crate) async fn remove_probe(objects: &dyn Objects, probes: &[String]) -> Result<(), Fault> {
    let names = Vec::from_iter(probes.iter().flat_map(|probe| object_names(probe)));
    join_all(names.iter().map(|name| objects.delete(name))).await.into_iter().collect()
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

async fn check_replacement(objects: &dyn Objects, name: &str) -> Result<VersionForm, Fault> {
    objects.put(name, b"first".to_vec(), Condition::Absent).await?;
    let (_, version) = read(objects, name).await?;
    let form = replace(objects, name, &version).await?;
    let is_stored = objects.put(name, b"stale".to_vec(), form.condition(&version)).await?;
    let is_kept = !is_stored && read(objects, name).await?.0 == [form as u8];
    require(is_kept, "a PUT with If-Match and an old ETag took effect").map(|()| form)
}

/// Returns the form that took effect. Each writes its own byte, because a response may be lost or a request be late.
async fn replace(objects: &dyn Objects, name: &str, version: &str) -> Result<VersionForm, Fault> {
    for form in VersionForm::ALL {
        for _ in 0..REPLACEMENTS_MAX {
            if objects.put(name, vec![form as u8], form.condition(version)).await? {
                // The caller's last read checks that.
                return Ok(form);
            }
        }
        let (stored, _) = read(objects, name).await?;
        if let Some(effective) = VersionForm::ALL.into_iter().find(|form| stored == [*form as u8]) {
            return Ok(effective);
        }
    }
    Err(Fault::Unsupported("a PUT with If-Match and the current ETag had no effect".to_owned()))
}
