//! Creates an account again for a DID that still names this server, as after a restore from an older backup.

use crate::context::Context;
use crate::error::{Error, Name, Result};
use crate::plc::{self, Current};
use crate::quota::Party;
use crate::request::values::EMAIL;
use crate::{email, handles};
use bytes::Bytes;
use highwater_host::identity::SignUp;
use highwater_pds::AccountId;
use highwater_pds::identity::{RESTORED, WAS_ACTIVE};
use highwater_repo::syntax::Did;
use std::sync::Arc;

/// A lost account has no ID yet, so all of them share the lock of this one.
pub(crate) const LOCK: AccountId = AccountId(0);

pub(crate) struct LostAccount {
    pub did: String,
    /// By default, the document's.
    pub handle: Option<String>,
    pub email: Option<String>,
    pub password: String,
}

/// Creates an account with an empty repository, which [`super::reconcile`] then activates. That rules out an import
/// from the DID's previous server, so a DID that has one needs `forgoes_import`.
pub(crate) async fn recover(context: &Arc<Context>, lost: LostAccount, forgoes_import: bool) -> Result<AccountId> {
    let (services, url, did) = (&context.services, &context.options.public_url, &lost.did);
    let _exclusive = context.lock_account(LOCK).await;
    if context.find_account(did).is_some_and(|row| !row.standing.erased) {
        let advice = format!("`highwater pds account token {did} reset-password` lets its owner set the password");
        return Err(Error::invalid(format!("{did} already has an account on this server; {advice}")));
    }
    if let Some(address) = &lost.email {
        email::available(context, address, None)?;
    }
    let current = plc::current(services, did).await?;
    if !current.document.is_hosted_at(url) {
        return Err(Error::new(Name::IncompatibleDidDoc, format!("the document of {did} does not name {url}")));
    }
    if !forgoes_import && let Some(previous) = plc::previous_host(services, did, url).await? {
        return Err(Error::invalid(format!(
            "{did} moved here from {previous:?}, which may still have its records. Run `highwater pds account import`, \
             or give them up with `highwater pds account recover --empty`"
        )));
    }
    recreate(context, lost, &current, vec![(RESTORED.to_owned(), WAS_ACTIVE.into())]).await
}

/// Publishes a new signing key, and creates a deactivated account with it. The caller holds [`LOCK`].
pub(crate) async fn recreate(
    context: &Arc<Context>,
    lost: LostAccount,
    current: &Current,
    mut private: Vec<(String, Bytes)>,
) -> Result<AccountId> {
    let did: Did = lost.did.parse().map_err(|_| Error::invalid("invalid DID"))?;
    let handle = lost.handle.or_else(|| current.document.handle().map(|handle| handle.to_string())).unwrap_or_default();
    let handle = handles::parse_and_check(context, &handle, Some(did.as_str())).await?;
    context.host.check_handle(&handle)?;
    let password_hash =
        context.auth()?.passwords.hash_existing(Party::Operator, &lost.password, context.random_16_bytes()).await?;
    let key = context.host.new_key()?;
    // Publish before creating the account, so that a retry after a failure can start over with another key.
    let publishing = plc::amend(&context.services, &lost.did, current, |document| {
        document.set_key(&key.public);
        document.set_handle(&handle);
    });
    publishing.await?;
    let creating = context.exclusively(move |context| {
        // Another account may have taken the address since the restore.
        if let Some(address) = lost.email.and_then(|address| email::available(context, &address, None).ok()) {
            private.push((EMAIL.to_owned(), address.into()));
        }
        Ok(context.host.sign_up(SignUp { did: Some(did), handle, key, password_hash, private, values: Vec::new() })?)
    });
    let id = creating.await?;
    tracing::info!(event = "account_reclaimed", did = lost.did.as_str(), "published a new key for a lost account");
    Ok(id)
}
