//! `createAccount`: new accounts, and accounts that move here with their DID.

use super::session::session_response;
use crate::call::{Call, Received};
use crate::context::Context;
use crate::directory::lost::{self, LostAccount};
use crate::error::{Error, Name, Result};
use crate::jose::{ServiceExpected, parse_service};
use crate::plc::{self, Document};
use crate::request::values::{self, EMAIL, EMAIL_CONFIRMED};
use crate::request::waiting::GENESIS;
use crate::sessions::bearer;
use crate::{directory, email, handles, invites, reserved_keys, response, two_factor};
use highwater_host::identity::SignUp;
use highwater_pds::credentials::{Change, Grant};
use highwater_pds::identity::Update;
use highwater_pds::values::{SINGLE_USE, ServerValue};
use highwater_pds::{Account, AccountId, Authority, Fact, Micros};
use highwater_repo::key::PublicKey;
use highwater_repo::syntax::{Did, Handle};
use serde::Deserialize;
use serde_json::{Value, json};

/// How long a form's sign-up is recorded, which is longer than the form can be submitted.
const FORM_SECONDS: u64 = 15 * 60;

#[derive(Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct New {
    pub handle: String,
    pub password: Option<String>,
    pub email: Option<String>,
    pub invite_code: Option<String>,
    pub did: Option<String>,
    pub recovery_key: Option<String>,
    pub plc_op: Option<Value>,
    /// Identifies the browser's form, if the request came from one.
    #[serde(skip)]
    pub form: Option<String>,
}

/// The name of the server value with the handle that a form has signed up.
fn form_name(form: &str) -> String {
    format!("{SINGLE_USE}signup.{form}")
}

fn form_value(form: &str, handle: &str, until: Micros) -> ServerValue {
    values::stored(form_name(form), &handle, Some(until))
}

/// Whether the same form has already created this account.
fn was_created_by_form(context: &Context, new: &New) -> bool {
    let created = new.form.as_ref().and_then(|form| context.value::<String>(&form_name(form)));
    created.as_ref() == Some(&new.handle)
}

/// `com.atproto.server.createAccount`. Requires an invite code or the admin password.
pub async fn create_account(mut call: Call) -> Result {
    let is_operator = call.uses_basic_auth();
    if is_operator {
        call.admin()?;
    }
    let new: New = call.json().await?;
    let row = register(&call.received(), new, is_operator).await?;
    let (account, tokens) = call.context.open_session(row.did.as_str(), Grant::Full, Authority::Server).await?;
    session_response(&call, &account, &tokens)
}

/// Applies every rule of a sign-up, for `createAccount` and the OAuth consent page.
pub(crate) async fn register(call: &Received, new: New, is_operator: bool) -> Result<Account> {
    if !is_operator {
        if new.invite_code.is_none() && call.context.services.invite_required {
            return Err(Error::new(Name::Forbidden, "sign-up needs an invite code; ask the operator for one"));
        }
        call.context.limits.anonymous(call.peer, call.context.clock.wall())?;
    }
    let operation = new.plc_op.clone();
    let id = match earlier_attempt(call, &new).await {
        Some(id) => id,
        None if is_operator && new.plc_op.is_none() && new.did.as_deref().is_some_and(plc::is_plc) => {
            recover(call, new).await?
        }
        None => match create(call, new.clone()).await {
            // The other submission of a double click was faster.
            Err(error) if was_created_by_form(&call.context, &new) => earlier_attempt(call, &new).await.ok_or(error)?,
            created => created?,
        },
    };
    directory::reconcile(&call.context, id).await?;
    let row = call.context.account(id)?;
    if let Some(operation) = operation {
        check_operation(&call.context, &operation, &row.handle, &row.key.public)?;
        plc::submit(&call.context.services, row.did.as_str(), &operation).await?;
    }
    tracing::info!(event = "account_signed_up", did = row.did.as_str(), handle = row.handle.as_str(), "new account");
    Ok(row)
}

/// The operator needs no service token for a DID that already names this server.
async fn recover(call: &Received, new: New) -> Result<AccountId> {
    let password = new.password.ok_or_else(|| Error::new(Name::InvalidPassword, "a password is required"))?;
    let email = new.email.filter(|email| !email.is_empty());
    let account = LostAccount { did: new.did.unwrap_or_default(), handle: Some(new.handle), email, password };
    lost::recover(&call.context, account, false).await
}

fn check_operation(context: &Context, operation: &Value, handle: &Handle, key: &str) -> Result<()> {
    let checked = plc::check_hosted(&context.services, operation, &context.options.public_url, handle, key);
    checked.map_err(|error| Error::new(Name::IncompatibleDidDoc, format!("plcOp: {}", error.message())))
}

/// The account that an earlier attempt of this request created, although the client got an error or no response.
async fn earlier_attempt(call: &Received, new: &New) -> Option<AccountId> {
    let context = &call.context;
    let row = context.find_account(&new.handle)?;
    let has_used_code = new.invite_code.as_ref().is_some_and(|code| invites::was_used_by(context, code, &row));
    let is_admitted = has_used_code || !context.services.invite_required;
    let is_repeat = match &new.did {
        // An account that has been active here is returning instead, and must be deactivated.
        Some(did) => is_admitted && did == row.did.as_str() && directory::is_copy(context, &row),
        None => has_used_code || was_created_by_form(context, new) || context.private_text(row.id, GENESIS).is_some(),
    };
    // A repeat is a login with the password alone.
    if !is_repeat || two_factor::is_on(context, row.id) {
        return None;
    }
    Some(call.verify_password(&new.handle, new.password.as_deref()?).await.ok()?.account)
}

/// Checks that the request carries a service token of this DID, and that the DID is hosted elsewhere.
async fn verify_migrating_did(call: &Received, did: &str) -> Result<Did> {
    let (context, incompatible) = (&call.context, |why: &str| Error::new(Name::IncompatibleDidDoc, why.to_owned()));
    plc::rotation_key(&context.services).map_err(|error| incompatible(error.message()))?;
    let parsed = did.parse().ok().filter(|_| plc::is_plc(did));
    let parsed = parsed.ok_or_else(|| incompatible("only a did:plc can move to this server"))?;
    let token = parse_service(bearer(&call.head)?)?;
    if token.issuer() != did {
        return Err(Error::new(Name::AuthenticationRequired, format!("the service token is not from {did}")));
    }
    let document = plc::current(&context.services, did).await?.document;
    let key = document.key().and_then(|key| PublicKey::parse(key).ok());
    let key = key.ok_or_else(|| incompatible("the DID document has no signing key"))?;
    let (method, now) = ("com.atproto.server.createAccount", context.clock.wall().0 / 1_000);
    token.verify(&key, &ServiceExpected { audience: context.auth()?.audience(), method, now })?;
    if context.find_account(did).is_some_and(|row| !row.standing.erased && document.key() == Some(&row.key.public)) {
        return Err(Error::invalid(format!("{did} already has an account on this server")));
    }
    Ok(parsed)
}

async fn create(call: &Received, new: New) -> Result<AccountId> {
    let (context, services) = (&call.context, &call.context.services);
    if new.plc_op.is_some() && new.did.is_none() {
        return Err(Error::invalid("plcOp needs the did that it changes"));
    }
    // The code is checked before the costly steps, and again when its use is stored.
    if let Some(code) = &new.invite_code {
        invites::used(context, code, "")?;
    }
    let mut did = match &new.did {
        Some(did) => Some(verify_migrating_did(call, did).await?),
        None => None,
    };
    let handle = handles::parse_and_check(context, &new.handle, new.did.as_deref()).await?;
    let password = new.password.ok_or_else(|| Error::new(Name::InvalidPassword, "a password is required"))?;
    let (passwords, salt) = (&context.auth()?.passwords, context.random_16_bytes());
    let hash = match did {
        Some(_) => passwords.hash_existing(call.party, &password, salt).await,
        None => passwords.hash(call.party, &password, salt).await,
    };
    let password_hash = hash.map_err(|error| match error.name() {
        Name::InvalidRequest => Error::new(Name::InvalidPassword, error.message().to_owned()),
        _ => error,
    })?;
    let (key, mut private) = (context.host.new_key()?, Vec::new());
    if let (None, Ok(rotation_key)) = (&did, plc::rotation_key(services)) {
        let mut document = Document::hosted(services, &context.options.public_url, &handle, &key.public);
        if let Some(own) = new.recovery_key {
            let own = PublicKey::parse(&own).map_err(|error| Error::invalid(format!("recoveryKey: {error}")))?;
            document.rotation_keys.insert(0, own.did_key());
        }
        let genesis = document.sign(None, rotation_key)?;
        did = Some(plc::did_of(&genesis)?);
        private.push((GENESIS.to_owned(), genesis.to_string().into()));
    }
    let (code, address) = (new.invite_code, new.email.filter(|email| !email.is_empty()));
    let operation = new.plc_op;
    let until = context.host.now().plus_seconds(FORM_SECONDS);
    let form = new.form.map(|form| form_value(&form, &new.handle, until));
    let creating = context.exclusively(move |context| {
        let returning =
            did.as_ref().and_then(|did| context.find_account(did.as_str())).filter(|row| !row.standing.erased);
        if let Some(address) = address {
            let address = email::available(context, &address, returning.as_ref().map(|row| row.id))?;
            private.push((EMAIL.to_owned(), address.into()));
        }
        // A did:web is allocated only by the transaction itself.
        let user = did.as_ref().map_or(handle.as_str(), Did::as_str);
        let invite = code.map(|code| invites::used(context, &code, user)).transpose()?;
        let named = operation.as_ref().and_then(Document::of);
        let holders = [did.as_ref().map(Did::as_str), named.as_ref().and_then(Document::key)];
        let reserved = holders.map(|holder| reserved_keys::find(context, holder?));
        let is_named = |key: &str| named.as_ref().is_none_or(|named| named.key() == Some(key));
        let (reserved, spent) = reserved.into_iter().flatten().find(|(key, _)| is_named(&key.public)).unzip();
        let key = returning.as_ref().map(|row| row.key.clone()).or(reserved).unwrap_or(key);
        if let Some(operation) = &operation {
            check_operation(context, operation, &handle, &key.public)?;
        }
        let Some(row) = returning else {
            let values = invite.into_iter().chain(spent).chain(form).collect();
            return Ok(context.host.sign_up(SignUp { did, handle, key, password_hash, private, values })?);
        };
        // The caller controls the DID, which is hosted elsewhere now. It gets its old account back, deactivated.
        row.may_have_sessions()?;
        private.push((EMAIL_CONFIRMED.to_owned(), bytes::Bytes::new()));
        let deactivated = (!row.standing.deactivated).then_some(true);
        let update = Update { handle: Some(handle), deactivated, private, key: None };
        context.host.update_identity(row.id, update)?;
        let mut facts =
            vec![Fact::Credentials(row.id, Change::Password(password_hash)), two_factor::set(row.id, false)];
        facts.extend(invite.map(Fact::ServerValue));
        context.host.facts(row.id, facts).wait()?;
        Ok(row.id)
    });
    creating.await
}

/// `com.atproto.temp.checkSignupQueue`. Sign-ups never wait.
pub async fn check_signup_queue(call: Call) -> Result {
    call.access()?;
    response::json(&json!({ "activated": true }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn form_value_matches_the_golden_file() {
        let golden: Value = serde_json::from_str(include_str!("../../golden/login-1.json")).expect("JSON");
        let value = form_value("form", "carol.pds.test", Micros::default());
        assert_eq!(value.bytes, golden[&value.name].to_string());
    }
}
