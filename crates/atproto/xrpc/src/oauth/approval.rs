//! Records the approval of an authorization request, so that its form can be submitted again.
//!
//! After a double click the browser follows only the last response, and the server cannot tell which one that is. So
//! each submission gets its own code, and the first code to be redeemed voids the others. They must differ, because a
//! second use of one code ends its session.

use super::push::{Pushed, REQUEST_SECONDS};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::request::oauth::Handle;
use crate::request::values;
use highwater_pds::credentials::SessionId;
use highwater_pds::values::SINGLE_USE;
use highwater_pds::{Caller, Fact};
use serde::{Deserialize, Serialize};

/// The purpose under which a code is signed.
pub(super) const CODE: &str = "code";
const CODE_SECONDS: u64 = 300;
/// The most codes that are stored for one request. A further submission voids the oldest.
const CODES_MAX: usize = 8;
/// How long a granted request's PKCE challenge cannot be used again.
const CHALLENGE_SECONDS: u64 = 24 * 3_600;

/// The stored state of an authorization code: a granted request that the client has not yet exchanged for tokens.
#[derive(Serialize, Deserialize)]
pub(super) struct Code {
    pub request: Pushed,
    /// The stamp of the login. The code is void once the password changes or the account ends all sessions.
    pub password: String,
}

/// An approved request of which no code has been redeemed.
#[derive(Serialize, Deserialize)]
struct Approval {
    /// The form's CSRF token, which covers the browser's cookie and the request.
    form: String,
    account: u64,
    codes: Vec<Handle>,
}

pub(super) fn code_name(handle: &Handle) -> String {
    format!("{SINGLE_USE}code.{}", SessionId(handle.session))
}

fn approval_name(request: &Pushed) -> String {
    format!("{SINGLE_USE}approval.{}", request.challenge)
}

/// The approval that `form` gave, with its unexpired codes.
fn find(context: &Context, request: &Pushed, form: &str) -> Option<Approval> {
    let mut approval: Approval = context.value(&approval_name(request))?;
    approval.codes.retain(|code| context.host.now().0 / 1_000_000 < code.expires);
    // During an upgrade, a leader of an older release redeems a code without deleting the approval.
    let is_unredeemed = approval.codes.iter().all(|code| context.value::<Code>(&code_name(code)).is_some());
    (approval.form == form && is_unredeemed).then_some(approval)
}

/// Whether `form` has approved the request, and may do so again.
pub(super) fn is_repeatable(context: &Context, request: &Pushed, form: &str) -> bool {
    find(context, request, form).is_some()
}

/// Stores and returns a code. It names its future session, so that a second use can end that session.
/// Call this inside [`Context::exclusively`].
pub(super) fn grant(context: &Context, caller: Caller, form: &str, code: &Code) -> Result<String> {
    let (request, account, now) = (&code.request, caller.account.0, context.host.now());
    let mut approval = if request.was_granted(context) {
        let earlier = find(context, request, form).filter(|earlier| earlier.account == account);
        earlier.ok_or_else(|| Error::invalid("This request was already used. Start again in the app."))?
    } else {
        Approval { form: form.to_owned(), account, codes: Vec::new() }
    };
    let evicted = (approval.codes.len() >= CODES_MAX).then(|| approval.codes.remove(0));
    let deleted = evicted.map(|oldest| values::deleted(code_name(&oldest)));
    let expires = now.plus_seconds(CODE_SECONDS);
    let handle = Handle { account, session: context.random_16_bytes(), generation: 0, expires: expires.0 / 1_000_000 };
    approval.codes.push(handle);
    let stored = [
        values::stored(code_name(&handle), code, Some(expires)),
        // It outlives both the request and its codes.
        values::stored(approval_name(request), &approval, Some(expires.plus_seconds(REQUEST_SECONDS))),
        values::stored(request.granted_name(), &true, Some(now.plus_seconds(CHALLENGE_SECONDS))),
    ];
    context.host.facts(caller, stored.into_iter().chain(deleted).map(Fact::ServerValue).collect()).wait()?;
    context.sign(CODE, &handle)
}

/// Deletes a code, its approval and the approval's other codes, so that one request gives one session.
/// Call this inside [`Context::exclusively`], and store the facts with the session.
pub(super) fn spend(context: &Context, request: &Pushed, redeemed: &Handle) -> Vec<Fact> {
    let codes = context.value(&approval_name(request)).map_or_else(Vec::new, |approval: Approval| approval.codes);
    let others = codes.iter().filter(|code| code.session != redeemed.session);
    let names = others.chain([redeemed]).map(code_name).chain([approval_name(request)]);
    names.map(|name| Fact::ServerValue(values::deleted(name))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn golden_approval_is_read_and_written_unchanged() {
        let golden = include_str!("../../golden/approval-1.json");
        let approval: Approval = serde_json::from_str(golden).expect("an approval");
        assert_eq!(code_name(&approval.codes[0]), "once.code.0102030405060708090a0b0c0d0e0f10");
        assert_eq!(json!(approval), serde_json::from_str::<Value>(golden).expect("JSON"));
    }
}
