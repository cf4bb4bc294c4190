//! Issues service auth tokens, and accepts them for this server's own methods.

use crate::auth::{Access, Scope};
use crate::call::Call;
use crate::context::Context;
use crate::error::{Error, Name, Result};
use crate::jose::{
    SERVICE_METHOD_SECONDS_MAX, SERVICE_SECONDS_MAX, ServiceClaims, ServiceError, ServiceExpected, mint_service,
    parse_service,
};
use crate::response;
use crate::scope::RequiredScope;
use crate::sessions::bearer;
use highwater_pds::{Account, Authority};
use highwater_repo::key::{PublicKey, SigningKey};
use highwater_repo::syntax::{is_did, is_nsid};
use serde_json::json;

/// Account management methods. No service token is issued for them, because its holder could take over the account.
const PROTECTED: [&str; 3] = ["com.atproto.admin.", "com.atproto.server.", "com.atproto.identity."];
/// How the names of their read-only methods start. Those are not protected, except for [`PRIVATE_READS`].
const READ_VERBS: [&str; 7] = ["check", "describe", "get", "list", "refreshidentity", "resolve", "search"];
const PRIVATE_READS: [&str; 4] = ["getaccountinvitecodes", "getserviceauth", "getsession", "listapppasswords"];
/// Another exception, which the new server needs when an account migrates there.
const MIGRATION_METHOD: &str = "com.atproto.server.createAccount";
/// Methods that need the account password or a privileged app password.
const PRIVILEGED: &str = "chat.bsky.";

fn is_protected(lowercase_method: &str) -> bool {
    let Some(name) = PROTECTED.iter().find_map(|prefix| lowercase_method.strip_prefix(prefix)) else { return false };
    PRIVATE_READS.contains(&name) || !READ_VERBS.iter().any(|verb| name.starts_with(verb))
}

/// Checks that a session may get a service token for a method.
pub(crate) fn may_call(scope: Scope, method: Option<&str>) -> Result<()> {
    let Some(method) = method else {
        // A token for any method would include those that the session may not call.
        return match scope {
            Scope::Full => Ok(()),
            _ => Err(Error::invalid("an app password session must specify a method with `lxm`")),
        };
    };
    if !is_nsid(method) {
        return Err(Error::invalid("the parameter lxm is not a valid NSID"));
    }
    // The domain part of an NSID is case-insensitive, and the receiving service may treat all of it so.
    let (folded, moves) = (method.to_ascii_lowercase(), method.eq_ignore_ascii_case(MIGRATION_METHOD));
    let protected = !moves && is_protected(&folded);
    let moving = moves && scope != Scope::Full;
    let private = folded.starts_with(PRIVILEGED) && scope == Scope::AppPassword;
    if protected || moving || private {
        return Err(Error::invalid(format!("this session may not request a token for {method}")));
    }
    Ok(())
}

/// Whether `text` is a DID, optionally with a service fragment.
pub(crate) fn is_audience(text: &str) -> bool {
    let (did, fragment) = text.split_once('#').map_or((text, None), |(did, fragment)| (did, Some(fragment)));
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte);
    is_did(did) && fragment.is_none_or(|fragment| !fragment.is_empty() && fragment.bytes().all(fits))
}

/// `com.atproto.server.getServiceAuth`
pub async fn get_service_auth(call: Call) -> Result {
    let access = call.access_for(RequiredScope::Session)?;
    let row = call.row(&access)?;
    let method = call.query.optional("lxm")?;
    // A deactivated account can still leave.
    let is_leaving = method == Some(MIGRATION_METHOD);
    if !is_leaving {
        call.context.may_act(row.id)?;
    }
    let audience = call.query.required("aud")?;
    if !is_audience(audience) {
        return Err(Error::invalid("the parameter aud must be a DID with an optional service fragment"));
    }
    if is_leaving && call.uses_oauth() {
        call.require(RequiredScope::Document)?;
    } else {
        may_call(access.scope, method)?;
    }
    call.require(RequiredScope::Rpc { method: method.unwrap_or("*"), audience })?;
    let now = call.context.clock.wall().0 / 1_000;
    let latest = now + if method.is_some() { SERVICE_METHOD_SECONDS_MAX } else { SERVICE_SECONDS_MAX };
    let exp = match call.query.integer("exp", 0..=u64::MAX, 0)? {
        // Go clients send 0 if it is not set.
        0 => now + SERVICE_SECONDS_MAX,
        exp => exp,
    };
    if exp <= now || exp > latest {
        let message = format!(
            "exp must be within the next {SERVICE_SECONDS_MAX} seconds, or {SERVICE_METHOD_SECONDS_MAX} with lxm"
        );
        return Err(Error::new(Name::BadExpiration, message));
    }
    response::secret(&json!({ "token": service_token(&call.context, &row, audience, method, exp)? }))
}

pub(crate) fn service_token(
    context: &Context,
    row: &Account,
    audience: &str,
    method: Option<&str>,
    exp: u64,
) -> Result<String> {
    let claims = ServiceClaims {
        iat: context.clock.wall().0 / 1_000,
        iss: row.did.to_string(),
        aud: audience.to_owned(),
        exp,
        lxm: method.map(str::to_owned),
        jti: format!("{:032x}", u128::from_be_bytes(context.random_16_bytes())),
    };
    Ok(mint_service(&signing_key(context, row)?, &claims))
}

fn signing_key(context: &Context, row: &Account) -> Result<SigningKey> {
    let secret = context.host.unseal(row.key.sealed, &row.key.secret);
    let secret: Option<[u8; 32]> = secret.and_then(|secret| secret.try_into().ok());
    let key = secret.and_then(|secret| SigningKey::from_secret(row.key.curve, &secret).ok());
    key.ok_or_else(|| response::internal(&"cannot decrypt an account's signing key"))
}

impl From<ServiceError> for Error {
    fn from(error: ServiceError) -> Self {
        let name = if error == ServiceError::Expired { Name::ExpiredToken } else { Name::InvalidToken };
        Self::new(name, error.to_string())
    }
}

impl Call {
    /// Authenticates by session, or by a service token that a local account signed for this method.
    /// # Errors
    /// As [`Call::access`].
    pub(crate) fn access_or_service(&self, method: &str, need: RequiredScope<'_>) -> Result<Access> {
        if self.uses_oauth() {
            return self.access_for(need);
        }
        let Ok(token) = parse_service(bearer(&self.head)?) else { return self.access() };
        let auth = self.auth()?;
        let row = self.context.host.state(|state| state.by_did(token.issuer()).cloned());
        let row =
            row.ok_or_else(|| Error::new(Name::InvalidToken, "the token's issuer is not an account on this server"))?;
        Authority::Key.check(&row)?;
        let key = PublicKey::parse(&row.key.public).map_err(|error| response::internal(&error))?;
        let now = self.context.clock.wall().0 / 1_000;
        token.verify(&key, &ServiceExpected { audience: auth.audience(), method, now })?;
        Ok(Access { account: row.id, scope: Scope::AppPassword, authority: Authority::Key })
    }
}
