//! What the control plane answers.

use crate::record::{Account, Key, Plan};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use thiserror::Error;

/// What a change did.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// A key was made, or changed.
    Key(Arc<Key>),
    /// The request had made this key before. Its secret was told then.
    KeyRepeated(Arc<Key>),
    /// An account as it is now.
    Account {
        /// The account.
        account: Arc<Account>,
        /// Whether this made it.
        created: bool,
    },
    /// A plan as it is now.
    Plan {
        /// The plan.
        plan: Arc<Plan>,
        /// Whether this made it.
        created: bool,
    },
    /// An account as it was before it was removed.
    AccountDeleted(Arc<Account>),
    /// A plan as it was before it was removed.
    PlanDeleted(Arc<Plan>),
}

/// Why nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum Refusal {
    /// A field cannot be what it is.
    #[error("{0}")]
    Invalid(#[serde(deserialize_with = "intern")] StaticText),
    /// No key has this id.
    #[error("there is no such key")]
    KeyNotFound,
    /// The key was revoked, which is for good.
    #[error("the key was revoked")]
    KeyRevoked,
    /// No account has this name.
    #[error("there is no account {0}")]
    AccountNotFound(String),
    /// No plan has this name.
    #[error("there is no plan {0}")]
    PlanNotFound(String),
    /// An account or a plan with other settings has this name.
    #[error("{0} already exists with other settings")]
    Exists(String),
    /// Another account has this bucket.
    #[error("the bucket {bucket} belongs to the account {account}")]
    BucketTaken {
        /// The bucket.
        bucket: String,
        /// Whose it is.
        account: String,
    },
    /// Something still needs what was to be removed.
    #[error("{what} is still used: {by}")]
    InUse {
        /// What was to be removed.
        what: String,
        /// What needs it, and what to do about that.
        by: String,
    },
    /// The request's id made a key with other settings.
    #[error("this Request-Id was already used for a key with other settings")]
    RequestReused,
    /// Without an administrator's key nobody could make another, or revoke one.
    #[error("the first key must have the scope admin, which is needed to manage keys")]
    AdminKeyFirst,
    /// Nobody could make or revoke keys afterwards, or the server would be open.
    #[error("this is the last active admin key; create another one first")]
    AdminKeyLast,
    /// There are as many as there may be.
    #[error("the limit on the number of {0} is reached")]
    Full(#[serde(deserialize_with = "intern")] StaticText),
}

/// An alias, so that serde does not try to borrow the text from its input.
type StaticText = &'static str;

/// Decodes one of the few fixed messages that a peer can send. Each distinct text is allocated once.
fn intern<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<StaticText, D::Error> {
    static KNOWN: Mutex<BTreeSet<StaticText>> = Mutex::new(BTreeSet::new());
    let text = String::deserialize(deserializer)?;
    let mut known = KNOWN.lock().unwrap_or_else(PoisonError::into_inner);
    if known.len() < 256 && text.len() <= 512 && !known.contains(text.as_str()) {
        known.insert(text.clone().leak());
    }
    Ok(known.get(text.as_str()).copied().unwrap_or("the control leader rejected the request"))
}
