//! Session methods: create, refresh, get and delete.

use crate::app_texts::WRONG_LOGIN;
use crate::appeal;
use crate::call::Call;
use crate::error::{Error, Name, Result};
use crate::holder::Holder;
use crate::limits::Requester;
use crate::names;
use crate::passwords::{is_app_password, verify_app_password};
use crate::request::values::{EMAIL, EMAIL_CONFIRMED};
use crate::response;
use crate::scope::RequiredScope;
use crate::sessions::Tokens;
use crate::two_factor;
use highwater_pds::credentials::{AppPassword, Change, Grant, Refresh};
use highwater_pds::{Account, AccountId, Authority, Caller};
use serde::Deserialize;
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;

/// The fields common to session responses: the account's names and status.
fn session_json(call: &Call, account: &Account) -> Json {
    let flags = account.standing;
    let is_active = !flags.taken_down && (!flags.deactivated || call.context.is_active_after_wait(account));
    let mut body = json!({
        "did": account.did.as_str(),
        "handle": account.handle.as_str(),
        "didDoc": names::document(account, &call.context.options),
        "active": is_active,
    });
    if let Some(email) =
        call.context.private_text(account.id, EMAIL).filter(|_| call.require(RequiredScope::ReadEmail).is_ok())
    {
        body["email"] = email.into();
        body["emailConfirmed"] = call.context.private_text(account.id, EMAIL_CONFIRMED).is_some().into();
        body["emailAuthFactor"] = two_factor::is_on(&call.context, account.id).into();
    }
    if !is_active {
        body["status"] = if flags.taken_down { "takendown" } else { "deactivated" }.into();
    }
    body
}

pub(super) fn session_response(call: &Call, account: &Account, tokens: &Tokens) -> Result {
    let mut body = session_json(call, account);
    body["accessJwt"] = tokens.access.as_str().into();
    body["refreshJwt"] = tokens.refresh.as_str().into();
    response::secret(&body)
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Login {
    identifier: String,
    password: String,
    auth_factor_token: Option<String>,
    allow_takendown: Option<bool>,
}

/// The stored credentials that a login is checked against.
#[derive(Default)]
struct StoredCredentials {
    id: Option<AccountId>,
    did: String,
    hash: Option<String>,
    app_passwords: BTreeMap<String, AppPassword>,
}

fn stored_credentials(call: &Call, identifier: &str) -> StoredCredentials {
    let Some(Account { id, did, credentials, .. }) = call.context.find_account(identifier) else {
        return StoredCredentials::default();
    };
    StoredCredentials {
        id: Some(id),
        did: did.to_string(),
        hash: credentials.password,
        app_passwords: credentials.app_passwords,
    }
}

/// `com.atproto.server.createSession`
///
/// Unknown names and wrong passwords get the same response after the same work. A lock is revealed only after the
/// password is verified.
pub async fn create_session(mut call: Call) -> Result {
    let login: Login = call.json().await?;
    // This row is read first, so that a token never names a newer password than the one that is verified.
    let appellant = login
        .allow_takendown
        .filter(|is_allowed| *is_allowed)
        .and_then(|_| call.context.find_account(&login.identifier));
    let kept = stored_credentials(&call, &login.identifier);
    let appellant = appellant.filter(|row| appeal::is_possible(row) && Some(row.id) == kept.id);
    let requester = Requester::named(&login.identifier, kept.id);
    let looked_like = is_app_password(&login.password);
    let mut app_password =
        kept.app_passwords.iter().find(|(_, kept)| looked_like && verify_app_password(&login.password, kept));
    let holder = match app_password {
        Some((name, _)) => Holder::AppPassword(name.clone()),
        // Probably a bot that retries a revoked password, which must not lock its owner out.
        None if looked_like => Holder::AppPassword(String::new()),
        None => Holder::Owner,
    };
    call.context.limits.session_as(call.peer, requester, holder, call.context.clock.wall())?;
    if looked_like && app_password.is_none() {
        let passwords = &call.auth()?.passwords;
        app_password = passwords.find_inherited(call.party(), &kept.did, &login.password, &kept.app_passwords).await?;
    }
    let (grant, authority) = match app_password {
        Some((name, kept)) => (
            Grant::AppPassword { name: name.clone(), privileged: kept.privileged },
            Authority::AppPassword(name.clone(), kept.clone()),
        ),
        None => {
            let passwords = &call.auth()?.passwords;
            let fits = passwords.verify(call.party(), &login.password, kept.hash.as_deref()).await?;
            let hash = kept.hash.filter(|_| fits);
            let wrong = || Error::new(Name::AuthenticationRequired, WRONG_LOGIN);
            let (account, hash) = kept.id.zip(hash).ok_or_else(wrong)?;
            let caller = Caller { account, authority: Authority::Password(hash) };
            // A taken-down account cannot store the code on its own authority.
            let sender = if appellant.is_some() { account.into() } else { caller.clone() };
            two_factor::verify(&call.context, sender, login.auth_factor_token.as_deref()).await?;
            (Grant::Full, caller.authority)
        }
    };
    if let Some(account) = appellant {
        return session_response(&call, &account, &call.auth()?.appeal_tokens(&call.context, &account, &grant));
    }
    let (account, tokens) = call.context.open_session(&kept.did, grant, authority).await?;
    session_response(&call, &account, &tokens)
}

/// `com.atproto.server.refreshSession`
///
/// A used token returns the same successor for two hours, so that a lost response does not log the client out.
pub async fn refresh_session(call: Call) -> Result {
    let (auth, host) = (call.auth()?, &call.context.host);
    let claims = auth.refresh_claims(&call.context, &call.head)?;
    let session_ended =
        || Error::new(Name::ExpiredToken, "the session has ended, or the token is no longer valid: log in again");
    let row = || host.state(|state| state.by_did(&claims.subject).cloned()).ok_or_else(session_ended);
    let mut account = row()?;
    account.may_have_sessions()?;
    let now = host.now();
    let (id, from) = (claims.session, claims.generation);
    let issued = match account.credentials.refresh(id, from, now).map_err(|_| session_ended())? {
        Refresh::Gave(issued) => issued,
        Refresh::Rotates => {
            let change = Change::SessionRotated { id, from, at: now };
            let authority = Authority::Session(id);
            call.context.commit_credentials(Caller { account: account.id, authority }, [change]).await?;
            // A concurrent request may have rotated or ended the session.
            account = row()?;
            let session = account.credentials.sessions.get(&id).ok_or_else(session_ended)?;
            session.after(from).ok_or_else(session_ended)?
        }
    };
    let tokens = auth.tokens(&call.context, &account, id, issued)?;
    session_response(&call, &account, &tokens)
}

/// `com.atproto.server.getSession`
pub async fn get_session(call: Call) -> Result {
    let access = call.access_for(RequiredScope::Session)?;
    response::json(&session_json(&call, &call.row(&access)?))
}

/// `com.atproto.server.deleteSession`. Takes the refresh token, and is idempotent.
pub async fn delete_session(call: Call) -> Result {
    let claims = call.auth()?.refresh_claims(&call.context, &call.head)?;
    let host = &call.context.host;
    let open = host.state(|state| {
        let account = state.by_did(&claims.subject)?;
        account.credentials.sessions.contains_key(&claims.session).then_some(account.id)
    });
    if let Some(id) = open {
        call.context.commit_credentials(id, [Change::SessionClosed(claims.session)]).await?;
    }
    Ok(super::nothing())
}
