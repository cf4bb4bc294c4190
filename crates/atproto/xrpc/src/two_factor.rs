//! Two-factor login: after the account password, a code sent to the confirmed email address.

use crate::context::Context;
use crate::error::{Error, Name, Result};
use crate::jose;
use crate::limits::EmailCause;
use crate::tokens::{self, Purpose};
use highwater_pds::{AccountId, Caller, Fact};
use std::sync::Arc;

/// The private value that is set while two-factor login is on.
pub(crate) const FACTOR: &str = "email.factor";
/// The private value with a digest of the last code that a form has spent, and of that form.
const RECEIPT: &str = "login.receipt";

pub(crate) fn is_on(context: &Context, id: AccountId) -> bool {
    context.private_text(id, FACTOR).is_some()
}

pub(crate) fn set(id: AccountId, is_on: bool) -> Fact {
    Fact::Private(id, FACTOR.into(), if is_on { "yes" } else { "" }.into())
}

fn receipt_of(form: &str, code: &str) -> String {
    jose::digest(&format!("{form} {code}"))
}

/// Keeps every form from submitting its spent code again.
pub(crate) fn forget_receipt(id: AccountId) -> Fact {
    Fact::Private(id, RECEIPT.into(), "".into())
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
    let account = caller.account;
    let receipt = form.map(|form| receipt_of(form, &code));
    let spending = context.exclusively(move |context| {
        if receipt.is_some() && context.private_text(account, RECEIPT) == receipt {
            return Ok(());
        }
        let receipt = receipt.map(|digest| Fact::Private(account, RECEIPT.into(), digest.into()));
        tokens::spend(context, caller, Purpose::Login, &code, Vec::from_iter(receipt))
    });
    spending.await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn receipt_matches_the_golden_file() {
        let golden: serde_json::Value = serde_json::from_str(include_str!("../golden/login-1.json")).expect("JSON");
        assert_eq!(receipt_of("form", "AAAAA-BBBBB"), golden[RECEIPT]);
    }
}
