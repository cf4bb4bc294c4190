//! Per-account key-value data that is not part of the repository and is never published, such as preferences.

use crate::account::AccountId;
use bytes::Bytes;
use highwater_base::codec::{DecodeError, Reader, Writer};
use std::collections::{BTreeMap, BTreeSet};

const VERSION: u16 = 1;

/// The name of the value that lists the IDs of the browsers in which the account is signed in, oldest first.
pub const BROWSERS: &str = "oauth.browsers";

/// The private values of all accounts.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PrivateValues {
    values: BTreeMap<AccountId, BTreeMap<String, Bytes>>,
    changed: BTreeSet<AccountId>,
}

impl PrivateValues {
    /// A value; empty if it is not set.
    #[must_use]
    pub fn get(&self, account: AccountId, name: &str) -> Bytes {
        self.values.get(&account).and_then(|values| values.get(name)).cloned().unwrap_or_default()
    }

    /// The accounts that have a value of this name, each with the value.
    pub fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = (AccountId, &'a Bytes)> {
        self.values.iter().filter_map(move |(account, values)| Some((*account, values.get(name)?)))
    }

    /// An account's values, by name.
    pub fn of(&self, account: AccountId) -> impl Iterator<Item = (&String, &Bytes)> {
        self.values.get(&account).into_iter().flatten()
    }

    pub(crate) fn set(&mut self, account: AccountId, name: &str, value: &[u8]) {
        if value.is_empty() && self.get(account, name).is_empty() {
            return;
        }
        self.changed.insert(account);
        let values = self.values.entry(account).or_default();
        match value {
            [] => values.remove(name),
            // A slice would keep the whole WAL buffer in memory.
            value => values.insert(name.to_owned(), Bytes::copy_from_slice(value)),
        };
    }

    pub(crate) fn erase(&mut self, account: AccountId) {
        let removed = self.values.remove(&account);
        if removed.is_some() {
            self.changed.insert(account);
        }
    }

    /// The encoded values of each account that changed since the last call; `None` for an erased account.
    pub fn take_changed(&mut self) -> Vec<(AccountId, Option<Bytes>)> {
        let encode = |values: &BTreeMap<String, Bytes>| {
            let mut out = Writer::new();
            out.u16(VERSION).u32(values.len() as u32);
            for (name, value) in values {
                out.bytes(name.as_bytes()).bytes(value);
            }
            Bytes::from(out.into_vec())
        };
        std::mem::take(&mut self.changed).into_iter().map(|id| (id, self.values.get(&id).map(encode))).collect()
    }

    /// Loads what [`Self::take_changed`] encoded.
    /// # Errors
    /// If it is corrupt or of a later version.
    pub fn load(&mut self, account: AccountId, stored: Bytes) -> Result<(), DecodeError> {
        let mut input = Reader::new(stored);
        match input.u16()? {
            VERSION => {}
            version => return Err(DecodeError::Version(version)),
        }
        let values =
            (0..input.u32()?).map(|_| Ok((input.string()?, input.bytes()?))).collect::<Result<_, DecodeError>>()?;
        input.finish()?;
        self.values.insert(account, values);
        Ok(())
    }
}
