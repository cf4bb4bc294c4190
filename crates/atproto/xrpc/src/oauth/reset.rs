//! The page for a forgotten password.

use super::{Failure, Outcome, page};
use crate::call::Call;
use crate::email;
use axum::http::StatusCode;
use serde_json::json;

const TITLE: &str = "Reset your password";

pub(super) async fn show(_: Call) -> Outcome {
    Ok(page::reset(StatusCode::OK, &json!({ "title": TITLE })))
}

pub(super) async fn submit(mut call: Call) -> Outcome {
    let form = call.form().await?;
    let call = call.received();
    let code = form.optional("code")?;
    let outcome = match code {
        Some(code) => email::finish_reset(&call, code.to_owned(), form.required("password")?).await,
        None => email::begin_reset(&call, form.required("email")?),
    };
    if let Err(failure) = outcome.map_err(Failure::from) {
        return Ok(page::reset(failure.status, &json!({ "title": TITLE, "error": failure.description })));
    }
    let notice = match (code, &call.context.services.mailer) {
        (Some(_), _) => "The password is changed, and all sessions have ended.",
        (None, Some(_)) => "If an account has this address, a code was sent to it. Enter it below.",
        (None, None) => "This server sends no email. Ask its operator for the code.",
    };
    Ok(page::reset(StatusCode::OK, &json!({ "title": TITLE, "notice": notice, "done": code.is_some() })))
}
