//! The form in which `highwater pds account takeover` sends an account to a running server.

use bytes::Bytes;
use data_encoding::BASE64;
use highwater_base::codec::{Reader, Writer};
use highwater_host::Host;
use highwater_pds::Account;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// An account without its repository and blobs.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Transfer {
    /// The encoded row in base64. Its signing key is not encrypted.
    row: String,
    private: BTreeMap<String, String>,
}

impl Transfer {
    /// Describes an account of a PDS that has no encryption key.
    #[must_use]
    pub fn of(host: &Host, account: &Account) -> Self {
        let mut row = Writer::new();
        account.encode(&mut row);
        let private = host.state(|state| {
            let values = state.private.of(account.id);
            values.map(|(name, value)| (name.clone(), String::from_utf8_lossy(value).into_owned())).collect()
        });
        Self { row: BASE64.encode(&row.into_vec()), private }
    }

    pub(crate) fn row(&self) -> Option<Account> {
        Account::decode(&mut Reader::new(BASE64.decode(self.row.as_bytes()).ok()?.into())).ok()
    }

    pub(crate) fn private_text(&self, name: &str) -> Option<&str> {
        self.private.get(name).map(String::as_str)
    }

    pub(crate) fn into_private(self) -> Vec<(String, Bytes)> {
        self.private.into_iter().map(|(name, value)| (name, value.into())).collect()
    }
}
