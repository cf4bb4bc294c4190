//! The OAuth consent page, where an account's owner logs in and grants or denies a client's authorization request.

use super::login::{self, Incomplete};
use super::push::Pushed;
use super::token::{self, Code};
use super::{Outcome, failure, page, sets};
use crate::call::{Call, Received};
use crate::error::{Error, Result};
use crate::jose;
use crate::request::values;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::IntoResponse;
use highwater_pds::{Caller, Fact};
use serde_json::json;

const COOKIE: &str = "oauth_csrf";
/// How long a granted request's PKCE challenge cannot be used again.
const CHALLENGE_SECONDS: u64 = 24 * 3_600;

fn cookie(call: &Received) -> Option<&str> {
    let headers = call.head.headers.get_all(header::COOKIE).iter().filter_map(|value| value.to_str().ok());
    headers.flat_map(|cookies| cookies.split(';')).find_map(|one| one.trim().strip_prefix(COOKIE)?.strip_prefix('='))
}

/// Sends the browser back to the client.
fn redirect(call: &Received, request: &Pushed, name: &str, value: &str) -> Outcome {
    let mut parameters = form_urlencoded::Serializer::new(String::new());
    parameters.append_pair(name, value).append_pair("iss", &call.context.options.public_url);
    if let Some(state) = &request.state {
        parameters.append_pair("state", state);
    }
    let separator = match request.redirect_uri.contains('?') {
        _ if request.in_fragment => '#',
        true => '&',
        false => '?',
    };
    let location = format!("{}{separator}{}", request.redirect_uri, parameters.finish());
    Ok((StatusCode::SEE_OTHER, [(header::LOCATION, location), (header::CACHE_CONTROL, "no-store".into())])
        .into_response())
}

async fn form(call: &Received, uri: &str, request: &Pushed, attempt: Option<(&str, &Incomplete)>) -> Outcome {
    let permissions = sets::describe(call, &request.scope).await?;
    let drawn = || format!("{:032x}", u128::from_be_bytes(call.context.random_16_bytes()));
    let secret = cookie(call).map_or_else(drawn, str::to_owned);
    let values = json!({
        "title": format!("Log in to {}", call.context.host.zone().host()),
        "error": attempt.map(|(_, why)| why.error.message()),
        "password_ticket": attempt.and_then(|(_, why)| why.password_ticket.as_ref()),
        "client_id": request.client_id,
        "permissions": permissions,
        "action": "/oauth/authorize",
        "hidden": [["request_uri", uri], ["csrf", jose::digest(&format!("{secret} {uri}"))]],
        "identifier": request.login_hint.as_deref().or(attempt.map(|(identifier, _)| identifier)).unwrap_or_default(),
        "fixed": request.login_hint.is_some(),
    });
    let mut response = page::render(if attempt.is_some() { StatusCode::FORBIDDEN } else { StatusCode::OK }, &values);
    let secure = if call.context.options.public_url.starts_with("https:") { "; Secure" } else { "" };
    let cookie = HeaderValue::try_from(format!("{COOKIE}={secret}; Path=/oauth; HttpOnly; SameSite=Lax{secure}"));
    if let Ok(cookie) = cookie {
        response.headers_mut().insert(header::SET_COOKIE, cookie);
    }
    Ok(response)
}

/// `GET /oauth/authorize`. It changes nothing, because link previews fetch it too.
pub(super) async fn show(call: Call) -> Outcome {
    let call = call.received();
    let uri = call.query.optional("request_uri")?;
    let uri = uri.ok_or_else(|| failure("invalid_request", "The app must push its authorization request first."))?;
    let request = Pushed::open(&call.context, uri)?;
    if call.query.required("client_id")? != request.client_id {
        return Err(failure("invalid_request", "This request belongs to another app."));
    }
    if request.is_silent {
        return redirect(&call, &request, "error", "login_required");
    }
    form(&call, uri, &request, None).await
}

/// `POST /oauth/authorize`
pub(super) async fn decide(mut call: Call) -> Outcome {
    let fields = call.form().await?;
    let call = call.received();
    let uri = fields.required("request_uri")?;
    let request = Pushed::open(&call.context, uri)?;
    let expected = cookie(&call).map(|secret| jose::digest(&format!("{secret} {uri}")));
    let origin = call.head.headers.get(header::ORIGIN);
    if expected.is_none()
        || expected.as_deref() != fields.optional("csrf")?
        || origin.is_some_and(|origin| *origin != call.context.options.public_url)
    {
        return Err(failure(
            "invalid_request",
            "This form did not come from the login page. Allow cookies and start again.",
        ));
    }
    if fields.optional("decision")? != Some("allow") {
        return redirect(&call, &request, "error", "access_denied");
    }
    let identifier = request.login_hint.as_deref().or(fields.optional("identifier")?).unwrap_or_default();
    let granted = match login::submit(&call, identifier, &fields).await {
        Ok(caller) => grant(&call, &request, caller).await.map_err(Incomplete::from),
        Err(incomplete) => Err(incomplete),
    };
    match granted {
        Ok(code) => redirect(&call, &request, "code", &code),
        Err(incomplete) => form(&call, uri, &request, Some((identifier, &incomplete))).await,
    }
}

/// Stores an authorization code.
async fn grant(call: &Received, request: &Pushed, caller: Caller) -> Result<String> {
    let code = Code { request: request.clone(), password: login::password_digest(&caller)? };
    let (text, stored) = token::new_code(&call.context, caller.account, &code)?;
    let granting = call.context.exclusively(move |context| {
        if code.request.was_granted(context) {
            return Err(Error::invalid("This request was already used. Start again in the app."));
        }
        let until = context.host.now().plus_seconds(CHALLENGE_SECONDS);
        let granted = values::stored(code.request.granted_name(), &true, Some(until));
        Ok(context.host.facts(caller, vec![Fact::ServerValue(stored), Fact::ServerValue(granted)]).wait()?)
    });
    granting.await?;
    Ok(text)
}
