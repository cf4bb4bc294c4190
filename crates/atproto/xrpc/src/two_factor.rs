//! Two-factor login: after the account password, a code sent to the confirmed email address.

use crate::context::Context;
use crate::error::{Error, Name, Result};
use crate::jose;
use crate::limits::EmailCause;
use crate::request::values;
use crate::tokens::{self, Purpose, TOKEN_MINUTES};
use highwater_pds::values::SINGLE_USE;
use highwater_pds::{AccountId, Caller, Fact};
use std::sync::Arc;

/// The private value that is set while two-factor login is on.
pub(crate) const FACTOR: &str = "email.factor";

pub(crate) fn is_on(context: &Context, id: AccountId) -> bool {
    context.private_text(id, FACTOR).is_some()
}

pub(crate) fn set(id: AccountId, is_on: bool) -> Fact {
    Fact::Private(id, FACTOR.into(), if is_on { "yes" } else { "" }.into())
}

/// Completes a login whose password was verified. Spends the code, or else emails one and fails.
pub(crate) async fn verify(context: &Arc<Context>, caller: Caller, code: Option<&str>) -> Result<()> {
    verify_on_form(context, caller, code, None).await
}

/// As [`verify`]. If `form` identifies a browser's form, that form alone can submit the spent code again.
pub(crate) async fn verify_on_form(
    context: &Arc<Context>,
    caller: Caller,
    code: Option<&str>,
    form: Option<&str>,
) -> Result<()> {
    if !is_on(context, caller.account) {
        return Ok(());
    }
    // The Bluesky app sends an empty code with the first attempt.
    let Some(code) = code.filter(|code| !code.trim().is_empty()).map(str::to_owned) else {
        tokens::send(context, caller, Purpose::Login, EmailCause::Login).await?;
        return Err(Error::new(
            Name::AuthFactorTokenRequired,
            "Enter the login code that was sent to your email address",
        ));
    };
    let receipt = form.map(|form| jose::digest(&format!("{form} {} {code}", caller.account.0)));
    let receipt = receipt.map(|digest| format!("{SINGLE_USE}login.{digest}"));
    let spending = context.exclusively(move |context| {
        if receipt.as_ref().is_some_and(|name| context.value::<bool>(name).is_some()) {
            return Ok(());
        }
        let until = context.host.now().plus_seconds(TOKEN_MINUTES * 60);
        let receipt = receipt.map(|name| Fact::ServerValue(values::stored(name, &true, Some(until))));
        tokens::spend(context, caller, Purpose::Login, &code, Vec::from_iter(receipt))
    });
    spending.await
}
