//! Keeps the permission sets that accounts have granted, for logins while a set's publisher is down.
//!
//! A copy belongs to the account that granted it, so no one can displace another account's sets. Any login can use it.

use crate::context::Context;
use highwater_pds::{AccountId, Fact};

/// The private value that lists an account's sets, oldest first.
const NAMES: &str = "oauth.sets";
const SETS_MAX: usize = 64;

/// A permission set, with its definition as JSON.
pub(super) struct Set {
    pub nsid: String,
    pub definition: String,
}

fn name(nsid: &str) -> String {
    format!("oauth.set.{nsid}")
}

/// The definition that was stored last, by any account.
pub(super) fn newest(context: &Context, nsid: &str) -> Option<String> {
    newest_version(context, nsid).map(|(_, definition)| definition)
}

fn newest_version(context: &Context, nsid: &str) -> Option<(u64, String)> {
    let name = name(nsid);
    // A copy starts with its version, in a fixed number of digits.
    let copy = context.host.state(|state| state.private.all(&name).map(|(_, copy)| copy).max().cloned())?;
    let (version, definition) = str::from_utf8(&copy).ok()?.split_once(' ')?;
    Some((version.parse().ok()?, definition.to_owned()))
}

/// The changes that bring an account's copies up to date. Call this inside [`Context::exclusively`].
pub(super) fn store(context: &Context, account: AccountId, sets: &[Set]) -> Vec<Fact> {
    let listed = context.private_text(account, NAMES).unwrap_or_default();
    let mut names: Vec<&str> = listed.split_whitespace().collect();
    let mut facts = Vec::new();
    for Set { nsid, definition } in sets {
        names.retain(|other| other != nsid);
        names.push(nsid);
        let (version, known) = newest_version(context, nsid).unwrap_or_default();
        let copy = format!("{:020} {definition}", version + u64::from(known != *definition));
        if context.private_text(account, &name(nsid)).as_ref() != Some(&copy) {
            facts.push(Fact::Private(account, name(nsid), copy.into()));
        }
    }
    if facts.is_empty() {
        return facts;
    }
    for dropped in names.drain(..names.len().saturating_sub(SETS_MAX)) {
        facts.push(Fact::Private(account, name(dropped), "".into()));
    }
    facts.push(Fact::Private(account, NAMES.into(), names.join(" ").into()));
    facts
}
