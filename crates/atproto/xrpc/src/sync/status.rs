//! Repository status and listing, consistent with the firehose.

use crate::call::Call;
use crate::error::{Error, Name, Result};
use crate::response;
use highwater_pds::{Account, AccountId, Position, Status};
use serde_json::{Value as Json, json};
use std::ops::Bound;

/// The maximum and default page sizes.
const LIMIT_MAX: u64 = 1_000;
const LIMIT: u64 = 500;

/// Finds an account by DID, in any status.
pub(super) fn account(call: &Call) -> Result<Account> {
    let did = call.query.required("did")?;
    if !highwater_repo::syntax::is_did(did) {
        return Err(Error::invalid("the parameter did is not a valid DID"));
    }
    let row = call.context.host.state(|state| state.by_did(did).cloned());
    row.ok_or_else(|| Error::new(Name::RepoNotFound, "repository not found"))
}

/// `com.atproto.sync.getLatestCommit`
pub async fn get_latest_commit(call: Call) -> Result {
    let account = account(&call)?;
    call.reads(&account)?;
    let head = account.head.ok_or_else(|| Error::new(Name::RepoNotFound, "the repository has no commit yet"))?;
    response::json(&json!({ "cid": head.commit.to_string(), "rev": head.rev.to_string() }))
}

/// `com.atproto.sync.getHead`, deprecated.
pub async fn get_head(call: Call) -> Result {
    let account = account(&call).map_err(|error| match error.name() {
        Name::RepoNotFound => Error::new(Name::HeadNotFound, error.message().to_owned()),
        _ => error,
    })?;
    call.reads(&account)?;
    let head = account.head.ok_or_else(|| Error::new(Name::HeadNotFound, "the repository has no commit yet"))?;
    response::json(&json!({ "root": head.commit.to_string() }))
}

/// Adds `active`, and `status` for an inactive account.
fn with_status(mut body: Json, position: Position) -> Json {
    body["active"] = (position == Position::Active).into();
    if let Position::Inactive(status) = position {
        body["status"] = status.as_str().into();
    }
    body
}

/// `com.atproto.sync.getRepoStatus`
pub async fn get_repo_status(call: Call) -> Result {
    let account = account(&call)?;
    call.context.check_not_waiting(account.id)?;
    // Migration tools ask about an account that is moving here before relays have heard of it.
    let position = account.position().or(account.owner_reads().then_some(Position::Inactive(Status::Deactivated)));
    let position = position.ok_or_else(|| Error::new(Name::RepoNotFound, "the account is not active yet"))?;
    let mut body = json!({ "did": account.did.as_str() });
    if let (Position::Active, Some(head)) = (position, account.head) {
        body["rev"] = head.rev.to_string().into();
    }
    response::json(&with_status(body, position))
}

/// `com.atproto.sync.listRepos`
///
/// Accounts are listed in creation order, so a new account never changes an earlier page.
pub async fn list_repos(call: Call) -> Result {
    let limit = call.query.integer("limit", 1..=LIMIT_MAX, LIMIT)? as usize;
    let after = match call.query.optional("cursor")? {
        None => 0,
        Some(_) => call.query.integer("cursor", 0..=u64::MAX, 0)?,
    };
    let (rows, last) = call.context.host.state(|state| {
        let after = (Bound::Excluded(AccountId(after)), Bound::Unbounded);
        let listed = state.accounts.range(after).filter_map(|(id, account)| {
            // A DID that was erased and has returned has two rows.
            state.by_did(account.did.as_str()).filter(|newest| newest.id == *id)?;
            let (position, head) = (account.position()?, account.head?);
            let row =
                json!({ "did": account.did.as_str(), "head": head.commit.to_string(), "rev": head.rev.to_string() });
            Some((*id, with_status(row, position)))
        });
        let (ids, rows): (Vec<_>, Vec<_>) = listed.take(limit).unzip();
        (rows, ids.last().copied())
    });
    let mut body = json!({});
    if let Some(last) = last.filter(|_| rows.len() == limit) {
        body["cursor"] = last.0.to_string().into();
    }
    body["repos"] = rows.into();
    response::json(&body)
}
