//! The results and rejections of control commands.

use crate::credential::SqsCredential;
use crate::record::{Account, Key, Plan, PlanLimits};
use crate::resource::PerResource;
use highwater_base::Lock as _;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use thiserror::Error;

/// What a change did.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "WireOutcome", into = "WireOutcome")]
pub enum Outcome {
    /// A key was created or changed.
    Key(Arc<Key>),
    /// The request had already created this key. Its secret was returned then.
    KeyRepeated(Arc<Key>),
    /// An account as it is now.
    Account {
        /// The account.
        account: Arc<Account>,
        /// Whether this command created it.
        created: bool,
    },
    /// A plan as it is now.
    Plan {
        /// The plan.
        plan: Arc<Plan>,
        /// Whether this command created it.
        created: bool,
    },
    /// An account as it was before it was removed.
    AccountDeleted(Arc<Account>),
    /// A plan as it was before it was removed.
    PlanDeleted(Arc<Plan>),
}

/// Why a command was rejected.
#[derive(Debug, Clone, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum Rejection {
    /// A field is invalid.
    #[error("{0}")]
    Invalid(#[serde(deserialize_with = "intern")] StaticText),
    /// No key has this id.
    #[error("there is no such key")]
    KeyNotFound,
    /// The key was permanently revoked.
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
        /// Its owner.
        account: String,
    },
    /// The item to be removed is still in use.
    #[error("{what} is still used: {by}")]
    InUse {
        /// What was to be removed.
        what: String,
        /// What still uses it, and the remedy.
        by: String,
    },
    /// The request ID was already used for a key with other settings.
    #[error("this Request-Id was already used for a key with other settings")]
    RequestReused,
    /// The first key must be an admin key, or keys could never be managed.
    #[error("the first key must have the scope admin, which is needed to manage keys")]
    AdminKeyFirst,
    /// The change would leave no admin key, or would open the server.
    #[error("this is the last active admin key; create another one first")]
    AdminKeyLast,
    /// A limit was reached.
    #[error("the limit on the number of {0} is reached")]
    Full(#[serde(deserialize_with = "intern")] StaticText),
    /// The command needs a newer protocol. The node that received the request decides this, so it is never sent.
    #[error("this needs a newer version of Highwater on every node; finish the upgrade first")]
    UpgradeFirst,
}

/// An alias, so that serde does not try to borrow the text from its input.
type StaticText = &'static str;

/// Decodes one of the few fixed messages that a peer can send. Each distinct text is allocated once.
fn intern<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<StaticText, D::Error> {
    static KNOWN: Mutex<BTreeSet<StaticText>> = Mutex::new(BTreeSet::new());
    let text = String::deserialize(deserializer)?;
    let mut known = KNOWN.locked();
    if known.len() < 256 && text.len() <= 512 && !known.contains(text.as_str()) {
        known.insert(text.clone().leak());
    }
    Ok(known.get(text.as_str()).copied().unwrap_or("the control leader rejected the request"))
}

/// The form in which an [`Outcome`] travels between nodes.
///
/// The encoding is positional, so [`Key`] and [`Plan`] skip their fields of protocol version 4. A record that uses
/// them, which it does only once every node supports that version, travels in a variant of its own.
#[derive(Serialize, Deserialize)]
enum WireOutcome {
    Key(KeyV1),
    KeyRepeated(KeyV1),
    Account(Arc<Account>, bool),
    Plan(PlanV1, bool),
    AccountDeleted(Arc<Account>),
    PlanDeleted(PlanV1),
    KeyV4(KeyV1, Option<SqsCredential>),
    KeyRepeatedV4(KeyV1, Option<SqsCredential>),
    PlanV4(PlanV1, Counts, bool),
    PlanDeletedV4(PlanV1, Counts),
}

type KeyV1 = Arc<Key>;
type PlanV1 = Arc<Plan>;
type Counts = PerResource<Option<u64>>;

impl From<Outcome> for WireOutcome {
    fn from(outcome: Outcome) -> Self {
        match outcome {
            Outcome::Key(key) if key.sqs.is_none() => Self::Key(key),
            Outcome::Key(key) => Self::KeyV4(Arc::clone(&key), key.sqs.clone()),
            Outcome::KeyRepeated(key) if key.sqs.is_none() => Self::KeyRepeated(key),
            Outcome::KeyRepeated(key) => Self::KeyRepeatedV4(Arc::clone(&key), key.sqs.clone()),
            Outcome::Account { account, created } => Self::Account(account, created),
            Outcome::AccountDeleted(account) => Self::AccountDeleted(account),
            Outcome::Plan { plan, created } if !plan.limits.sets_counts() => Self::Plan(plan, created),
            Outcome::Plan { plan, created } => Self::PlanV4(Arc::clone(&plan), plan.limits.counts, created),
            Outcome::PlanDeleted(plan) if !plan.limits.sets_counts() => Self::PlanDeleted(plan),
            Outcome::PlanDeleted(plan) => Self::PlanDeletedV4(Arc::clone(&plan), plan.limits.counts),
        }
    }
}

impl From<WireOutcome> for Outcome {
    fn from(wire: WireOutcome) -> Self {
        match wire {
            WireOutcome::Key(key) => Self::Key(key),
            WireOutcome::KeyV4(key, sqs) => Self::Key(with_sqs(key, sqs)),
            WireOutcome::KeyRepeated(key) => Self::KeyRepeated(key),
            WireOutcome::KeyRepeatedV4(key, sqs) => Self::KeyRepeated(with_sqs(key, sqs)),
            WireOutcome::Account(account, created) => Self::Account { account, created },
            WireOutcome::AccountDeleted(account) => Self::AccountDeleted(account),
            WireOutcome::Plan(plan, created) => Self::Plan { plan, created },
            WireOutcome::PlanV4(plan, counts, created) => Self::Plan { plan: with_counts(plan, counts), created },
            WireOutcome::PlanDeleted(plan) => Self::PlanDeleted(plan),
            WireOutcome::PlanDeletedV4(plan, counts) => Self::PlanDeleted(with_counts(plan, counts)),
        }
    }
}

fn with_sqs(key: KeyV1, sqs: Option<SqsCredential>) -> Arc<Key> {
    Arc::new(Key { sqs, ..Arc::unwrap_or_clone(key) })
}

fn with_counts(plan: PlanV1, counts: Counts) -> Arc<Plan> {
    let limits = PlanLimits { counts, ..plan.limits };
    Arc::new(Plan { limits, ..Arc::unwrap_or_clone(plan) })
}

// Hidden aliases keep released names working.
#[doc(hidden)]
pub use self::Rejection as Refusal;
