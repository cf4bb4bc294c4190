//! Finds an unmarked restore from the revisions that a relay holds, which no other subscriber can affect.

use super::delivery::Lookup;
use crate::account::AccountId;
use bytes::Bytes;
use highwater_repo::Tid;
use highwater_repo::data::{Decoder, Value};

/// The accounts that are searched for a lost revision. This is a relay's default limit for a host.
const ACCOUNTS_MAX: usize = 100;

/// A commit that a relay's cursor has passed.
#[derive(Debug, Clone, Copy)]
pub struct Commit {
    pub(super) account: AccountId,
    pub(super) since: Option<Tid>,
    pub(super) rev: Tid,
}

impl Commit {
    /// A rollback skips the first commits, so a few are enough.
    pub const VERIFIED_MAX: usize = 8;

    /// Reads a firehose message, if it is a `#commit` or `#sync`.
    #[must_use]
    pub fn of(account: AccountId, frame: Bytes) -> Option<Self> {
        let mut decoder = Decoder::new(frame);
        let (Ok(_header), Ok(Value::Map(body))) = (decoder.value(), decoder.value()) else { return None };
        let tid = |key| if let Value::Text(text) = body.get(key)? { text.parse().ok() } else { None };
        Some(Self { account, since: tid("since"), rev: tid("rev")? })
    }
}

/// Whether the relay lacks one of the `passed` commits, and holds a revision that this server has lost. An outdated
/// signing key explains the first alone, and an account that has moved away the second.
///
/// `look_up` returns the relay's view of an account and then its revision here, or `None` if the relay does not respond.
pub fn is_confirmed(
    passed: &[Commit],
    accounts: &[AccountId],
    look_up: impl Fn(AccountId) -> Option<(Lookup, Option<Tid>)>,
) -> bool {
    let mut lookups = passed.iter().map_while(|commit| Some((commit, look_up(commit.account)?.0)));
    let has_skipped = lookups.any(|(commit, lookup)| match lookup {
        Lookup::Active(held) => held < Some(commit.rev),
        other => other == Lookup::NotFound,
    });
    let mut lookups = accounts.iter().take(ACCOUNTS_MAX).map_while(|account| Some((*account, look_up(*account)?)));
    has_skipped
        && lookups.any(|(account, lookup)| {
            let (Lookup::Active(Some(held)), Some(head)) = lookup else { return false };
            let mut own = passed.iter().filter(|commit| commit.account == account);
            held > head || own.any(|commit| commit.since.is_some_and(|since| since < held) && held < commit.rev)
        })
}
