//! The management route that compares one account with one relay.

use super::accounts::find;
use super::{Failure, Operator, Outcome, blocking, json_response, read};
use axum::body::Body;
use axum::extract::{Path, State};
use highwater_api::Code;
use highwater_pds::Position;
use highwater_pds::relay::delivery::{Lookup, Verdict};
use serde::Deserialize;
use serde_json::json;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Input {
    relay: String,
}

/// `POST /v1/pds/accounts/{account}/check-relay`
pub(super) async fn check(
    State(Operator { context, announcer }): State<Operator>,
    Path(name): Path<String>,
    body: Body,
) -> Outcome {
    let Input { relay } = read(body).await?;
    let before = context.account(find(&context.host, &name)?)?;
    let (url, did) = (relay.clone(), before.did.clone());
    let lookup = blocking(move || announcer.look_up(&url, did.as_str())).await?;
    let lookup = lookup.ok_or_else(|| Failure::new(Code::InvalidRequest, format!("{relay} is not in pds.relays")))?;
    let row = context.account(before.id)?;
    let revisions = [before.head, row.head].map(|head| head.map(|head| head.rev));
    let is_waiting = context.check_not_waiting(row.id).is_err();
    let verdict = if is_waiting { Verdict::Waiting } else { Verdict::of(row.position(), revisions, &lookup) };
    let status = row.position().map(|position| match position {
        Position::Active => "active",
        Position::Inactive(status) => status.as_str(),
    });
    let (relay_status, relay_rev, error) = match &lookup {
        Lookup::Active(rev) => (Some("active"), rev.map(|rev| rev.to_string()), None),
        Lookup::Inactive(status) => (Some(status.as_deref().unwrap_or("inactive")), None, None),
        Lookup::Failed(why) => (None, None, Some(why)),
        _ => (None, None, None),
    };
    Ok(json_response(&json!({
        "relay": relay,
        "did": row.did.as_str(),
        "handle": row.handle.as_str(),
        "verdict": verdict.as_str(),
        "status": status,
        "rev": row.head.map(|head| head.rev.to_string()),
        "relay_status": relay_status,
        "relay_rev": relay_rev,
        "error": error,
    })))
}
