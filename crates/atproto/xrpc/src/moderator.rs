//! Authenticates the configured moderation service, such as Ozone, by its service tokens.

use crate::context::Context;
use crate::error::{Error, Name, Result};
use crate::identity;
use crate::jose::{ServiceError, ServiceExpected, parse_service};
use crate::sessions::bearer;
use axum::http::request::Parts;
use highwater_repo::key::PublicKey;

/// What it may call. None of these deletes an account or changes its credentials.
const METHODS: [&str; 10] = [
    "app.bsky.actor.getPreferences",
    "com.atproto.admin.disableAccountInvites",
    "com.atproto.admin.disableInviteCodes",
    "com.atproto.admin.enableAccountInvites",
    "com.atproto.admin.getAccountInfo",
    "com.atproto.admin.getAccountInfos",
    "com.atproto.admin.getInviteCodes",
    "com.atproto.admin.getSubjectStatus",
    "com.atproto.admin.sendEmail",
    "com.atproto.admin.updateSubjectStatus",
];
/// How often a wrong signature may cause a lookup, in case the key was rotated.
const REFETCH_MS: u64 = 10_000;

/// Whether the request is the moderation service's. Fails if it has a service token that is not valid.
pub(crate) async fn authenticate(context: &Context, head: &Parts, method: &str) -> Result<bool> {
    let Some(did) = context.services.moderation_service.as_deref().filter(|_| METHODS.contains(&method)) else {
        return Ok(false);
    };
    let Ok(Ok(token)) = bearer(head).map(parse_service) else { return Ok(false) };
    let rejected = |why: String| Error::new(Name::AuthenticationRequired, why);
    let key_id = match token.issuer().strip_prefix(did) {
        Some("") => "atproto",
        Some("#atproto_labeler") => "atproto_label",
        _ => return Err(rejected("the token is not from this server's moderation service".into())),
    };
    let expected = ServiceExpected { audience: context.auth()?.audience(), method, now: context.seconds() };
    let (name, now_ms) = (format!("key:{did}#{key_id}"), context.clock.monotonic());
    loop {
        let key = context.identities.get(&name, now_ms, identity::key(&context.services, did, key_id)).await;
        let key = key.map_err(|why| rejected(format!("cannot resolve {did}: {why}")))?;
        let key = PublicKey::parse(&key).map_err(|why| rejected(format!("the key of {did}: {why}")))?;
        match token.clone().verify(&key, &expected) {
            Ok(_) => return Ok(true),
            Err(ServiceError::Signature | ServiceError::Algorithm)
                if context.identities.forget_older(&name, now_ms.saturating_sub(REFETCH_MS)) => {}
            Err(error) => return Err(rejected(error.to_string())),
        }
    }
}
