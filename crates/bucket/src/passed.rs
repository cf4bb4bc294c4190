//! Invariant 9, for a prefix that has passed the probe at this endpoint: checks both conditions again without a race.
//!
//! Some providers stall simultaneous writes to one name, or allow only one a second. So three objects stay in the
//! bucket, and a check writes to each of them once.

use crate::location::join;
use crate::probe::VersionForm;
use futures_util::future::{try_join, try_join_all, try_join3};
use highwater_base::Digest;
use highwater_objects::{Condition, Fault, Objects};

/// Says where the probe has passed, and with which form of a version.
const RECORD: &str = ".conditions-passed";
/// A create must fail on the first of these, and a replacement with a wrong version on the second.
const TAKEN: &str = ".conditions-taken";
const CHANGED: &str = ".conditions-changed";

/// The record of the probe below one prefix.
pub(crate) struct Passed<'a> {
    pub objects: &'a dyn Objects,
    pub prefix: &'a str,
    /// A prefix can be copied to another provider, where its record must not count.
    pub endpoint: &'a str,
}

impl Passed<'_> {
    fn names(&self) -> [String; 3] {
        [RECORD, TAKEN, CHANGED].map(|name| join(self.prefix, name))
    }

    fn text(&self, form: VersionForm) -> Vec<u8> {
        let form = if form == VersionForm::Unquoted { "unquoted" } else { "as-read" };
        format!("1 {form} {}\n", Digest::of(self.endpoint.as_bytes())).into_bytes()
    }

    /// Only a whole probe that has passed may precede this.
    pub async fn record(&self, form: VersionForm) -> Result<(), Fault> {
        let [record, taken, changed] = self.names();
        let create = |name| self.objects.put(name, b"first".to_vec(), Condition::None);
        try_join(create(&taken), create(&changed)).await?;
        self.objects.put(&record, self.text(form), Condition::None).await.map(drop)
    }

    /// `None` in any doubt. The whole probe then decides.
    pub async fn check(&self) -> Result<Option<VersionForm>, Fault> {
        let [record, taken, changed] = self.names();
        // The replacement of a missing object can fail even if versions are ignored.
        let (Some(stored), Some(_)) = try_join(self.objects.get(&record), self.objects.get(&changed)).await? else {
            return Ok(None);
        };
        let Some(form) = VersionForm::ALL.into_iter().find(|form| stored.bytes == self.text(*form)) else {
            return Ok(None);
        };
        let (takes_current, takes_create, takes_stale) = try_join3(
            self.objects.put(&record, self.text(form), form.condition(&stored.version)),
            self.objects.put(&taken, b"second".to_vec(), Condition::Absent),
            self.objects.put(&changed, b"second".to_vec(), form.condition(&stored.version)),
        )
        .await?;
        Ok((takes_current && !takes_create && !takes_stale).then_some(form))
    }

    /// Deletes the objects that exist. In a versioned bucket, any other deletion would add a marker.
    pub async fn remove(&self) -> Result<(), Fault> {
        let remove = async |name: String| match self.objects.get(&name).await? {
            Some(_) => self.objects.delete(&name).await,
            None => Ok(()),
        };
        try_join_all(self.names().map(remove)).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_objects::memory::{Conditions, MemoryStore, finish};

    const ENDPOINT: &str = "https://s3.example.com bucket";

    fn recorded(conditions: Conditions, form: VersionForm) -> MemoryStore {
        let store = MemoryStore::new(1, conditions);
        finish(Passed { objects: &&store, prefix: "app", endpoint: ENDPOINT }.record(form)).unwrap();
        store
    }

    fn check(store: &MemoryStore, endpoint: &str) -> Option<VersionForm> {
        finish(Passed { objects: &store, prefix: "app", endpoint }.check()).unwrap()
    }

    #[test]
    fn a_provider_that_has_changed_its_conditions_is_probed_again() {
        use Conditions::{Enforced, IgnoresAbsent, IgnoresVersion, RejectsEveryVersion, Unquoted};
        for conditions in [IgnoresAbsent, IgnoresVersion, RejectsEveryVersion, Unquoted] {
            let store = recorded(conditions, VersionForm::AsRead);
            assert_eq!([check(&store, ENDPOINT), check(&store, ENDPOINT)], [None; 2], "{conditions:?}");
        }
        for (conditions, form) in [(Enforced, VersionForm::AsRead), (Unquoted, VersionForm::Unquoted)] {
            let store = recorded(conditions, form);
            assert_eq!([check(&store, ENDPOINT), check(&store, ENDPOINT)], [Some(form); 2]);
        }
    }

    #[test]
    fn a_copied_or_incomplete_record_does_not_count() {
        for name in [RECORD, TAKEN, CHANGED] {
            let store = recorded(Conditions::Enforced, VersionForm::AsRead);
            assert_eq!(check(&store, "https://other.example.com bucket"), None);
            store.contents().remove(&join("app", name));
            assert_eq!(check(&store, ENDPOINT), None, "{name}");
        }
    }

    #[test]
    fn the_record_matches_its_fixture() {
        let store = recorded(Conditions::Enforced, VersionForm::AsRead);
        let text = String::from_utf8(store.contents()[&join("app", RECORD)].clone()).unwrap();
        assert_eq!(text, include_str!("../golden/conditions-passed-1.txt"));
    }
}
