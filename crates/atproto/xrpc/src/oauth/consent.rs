//! The OAuth consent page, where a person logs in or signs up, and grants or denies a client's authorization request.

use super::approval::{self, Code};
use super::login::{self, Incomplete};
use super::push::Pushed;
use super::{Outcome, browser, failure, page, sets};
use crate::call::{Call, Received};
use crate::error::{Error, Result};
use crate::limits::Requester;
use crate::query::Query;
use crate::{jose, server, two_factor};
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use highwater_pds::{Account, Caller};
use serde_json::json;

const COOKIE: &str = "oauth_csrf";

/// How the page identifies the person.
enum Form {
    LogIn,
    SignUp,
    SignedIn(Box<Account>),
}

fn cookie(call: &Received) -> Option<&str> {
    browser::cookie(call, COOKIE)
}

/// The person who is signed in to this browser, if the request may be granted without their password.
fn signed_in(call: &Received, request: &Pushed) -> Option<(Caller, Account)> {
    let caller = browser::signed_in(call).filter(|_| !request.needs_password)?;
    let row = match &request.login_hint {
        Some(hint) => call.context.find_account(hint)?,
        None => call.context.account(caller.account).ok()?,
    };
    (row.id == caller.account).then_some((caller, row))
}

/// What the form shows for a login hint. People and password managers know the handle, not the DID. An email address
/// stays as it is, because its handle is not public.
fn shown_hint(call: &Received, hint: &str) -> String {
    let row = call.context.host.state(|state| state.by_did(hint).filter(|row| !row.standing.erased).cloned());
    row.map_or_else(|| hint.to_owned(), |row| row.handle.to_string())
}

/// The page for a request that can give no further code. The app has usually logged the person in by now.
fn already_approved() -> Response {
    let notice =
        "This request was already approved. Return to the app, and start again there if you are not logged in.";
    page::render(StatusCode::BAD_REQUEST, &json!({ "title": "Already approved", "notice": notice }))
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

async fn form(
    call: &Received,
    uri: &str,
    request: &Pushed,
    form: Form,
    attempt: Option<(&Query, &Incomplete)>,
) -> Outcome {
    let typed = |name| attempt.and_then(|(fields, _)| fields.all(name).next()).unwrap_or_default();
    let (zone, services) = (call.context.host.zone(), &call.context.services);
    let permissions = sets::describe(call, &request.scope).await?;
    let drawn = || format!("{:032x}", u128::from_be_bytes(call.context.random_16_bytes()));
    let secret = cookie(call).map_or_else(drawn, str::to_owned);
    let hint = request.login_hint.as_deref().map(|hint| shown_hint(call, hint));
    let mut values = json!({
        "title": format!("Log in to {}", zone.host()),
        "error": attempt.map(|(_, why)| why.error.message()),
        "password_ticket": attempt.and_then(|(_, why)| why.password_ticket.as_ref()),
        "client_id": request.client_id,
        "permissions": permissions,
        "action": "/oauth/authorize",
        "hidden": [["request_uri", uri], ["csrf", jose::digest(&format!("{secret} {uri}"))]],
        "identifier": hint.as_deref().unwrap_or(typed("identifier")),
        "remember": typed("remember"),
        "fixed": request.login_hint.is_some(),
    });
    match form {
        Form::LogIn => {}
        Form::SignedIn(row) => values["account"] = json!({ "did": row.did.as_str(), "handle": row.handle.as_str() }),
        Form::SignUp => {
            values["title"] = format!("Create an account at {}", zone.host()).into();
            values["sign_up"] = json!({
                "domain": zone.offered_domains().first(),
                "needs_invite": services.invite_required,
                "links": services.links,
                "handle": typed("handle"),
                "email": typed("email"),
                "invite_code": typed("invite_code"),
            });
        }
    }
    let mut response = page::render(if attempt.is_some() { StatusCode::FORBIDDEN } else { StatusCode::OK }, &values);
    let secure = if browser::is_secure(&call.context) { "; Secure" } else { "" };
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
    if request.was_granted(&call.context) {
        return Ok(already_approved());
    }
    if call.query.required("client_id")? != request.client_id {
        return Err(failure("invalid_request", "This request belongs to another app."));
    }
    if request.is_silent {
        return redirect(&call, &request, "error", "login_required");
    }
    let first = match signed_in(&call, &request) {
        _ if request.is_sign_up => Form::SignUp,
        Some((_, row)) => Form::SignedIn(Box::new(row)),
        None => Form::LogIn,
    };
    form(&call, uri, &request, first, None).await
}

/// Checks that the form came from the page of this request in this browser, and returns its CSRF token.
fn verify_form<'a>(call: &Received, uri: &str, fields: &'a Query) -> Outcome<&'a str> {
    let expected = cookie(call).map(|secret| jose::digest(&format!("{secret} {uri}")));
    let origin = call.head.headers.get(header::ORIGIN);
    let is_same_origin = origin.is_none_or(|origin| *origin == call.context.options.public_url);
    let token = fields.optional("csrf")?.filter(|token| is_same_origin && Some(*token) == expected.as_deref());
    token.ok_or_else(|| {
        failure("invalid_request", "This form did not come from the login page. Allow cookies and start again.")
    })
}

/// `POST /oauth/authorize`
pub(super) async fn decide(mut call: Call) -> Outcome {
    let fields = call.form().await?;
    let call = call.received();
    let uri = fields.required("request_uri")?;
    let request = Pushed::open(&call.context, uri)?;
    let csrf = verify_form(&call, uri, &fields)?;
    let decision = fields.optional("decision")?.unwrap_or_default();
    let is_repeat = request.was_granted(&call.context);
    let is_spent = || request.was_granted(&call.context) && !approval::is_repeatable(&call.context, &request, csrf);
    if is_spent() || is_repeat && !matches!(decision, "allow" | "create") {
        return Ok(already_approved());
    }
    let (shown, caller) = match decision {
        "allow" => (Form::LogIn, log_in(&call, &request, &fields, csrf).await),
        "create" if is_repeat => (Form::SignUp, repeat_sign_up(&call, &fields).await.map_err(Incomplete::from)),
        "create" => (Form::SignUp, sign_up(&call, &fields, csrf).await.map_err(Incomplete::from)),
        "show-sign-up" => return form(&call, uri, &request, Form::SignUp, None).await,
        "show-login" => return form(&call, uri, &request, Form::LogIn, None).await,
        "sign-out" => {
            browser::sign_out(&call).await?;
            return form(&call, uri, &request, Form::LogIn, None).await;
        }
        _ => return redirect(&call, &request, "error", "access_denied"),
    };
    let caller = match caller {
        Ok(caller) => caller,
        Err(incomplete) => return form(&call, uri, &request, shown, Some((&fields, &incomplete))).await,
    };
    let mut response = match grant(&call, &request, caller.clone(), csrf).await {
        Ok(code) => redirect(&call, &request, "code", &code)?,
        // The app redeemed an earlier code while the password was being checked.
        Err(_) if is_spent() => return Ok(already_approved()),
        Err(error) => return form(&call, uri, &request, Form::LogIn, Some((&fields, &error.into()))).await,
    };
    // Only the password starts a sign-in, so that a cookie cannot renew itself.
    if fields.optional("remember")?.is_some() && fields.optional("account")?.is_none() {
        response.headers_mut().append(header::SET_COOKIE, browser::sign_in(&call, &caller, csrf).await?);
    }
    Ok(response)
}

async fn log_in(
    call: &Received,
    request: &Pushed,
    fields: &Query,
    csrf: &str,
) -> std::result::Result<Caller, Incomplete> {
    let Some(shown) = fields.optional("account")? else {
        let identifier = request.login_hint.as_deref().or(fields.optional("identifier")?).unwrap_or_default();
        return login::submit(call, identifier, fields, Some(csrf)).await;
    };
    // Another tab may have signed in to another account since the page was shown.
    let current = signed_in(call, request).filter(|(_, row)| row.did.as_str() == shown);
    let (caller, row) = current.ok_or_else(|| Error::invalid("You are no longer signed in. Log in again."))?;
    call.context.limits.session(call.peer, Requester::Account(row.id), call.context.clock.wall())?;
    Ok(caller)
}

fn chosen_handle(call: &Received, fields: &Query) -> Result<String> {
    let name = fields.required("handle")?.trim().trim_start_matches('@').to_lowercase();
    Ok(match call.context.host.zone().offered_domains().first() {
        Some(domain) if !name.contains('.') => format!("{name}.{domain}"),
        _ => name,
    })
}

async fn sign_up(call: &Received, fields: &Query, csrf: &str) -> Result<Caller> {
    let filled = |name| fields.all(name).map(str::trim).find(|value| !value.is_empty()).map(str::to_owned);
    let password = fields.required("password")?;
    let new = server::New {
        handle: chosen_handle(call, fields)?,
        password: Some(password.to_owned()),
        email: filled("email"),
        invite_code: filled("invite_code"),
        form: Some(csrf.to_owned()),
        ..server::New::default()
    };
    let row = server::register(call, new, false).await?;
    call.verify_password(row.did.as_str(), password).await
}

/// A granted request creates no further account. [`approval::grant`] checks that this is the one that approved it.
async fn repeat_sign_up(call: &Received, fields: &Query) -> Result<Caller> {
    let caller = call.verify_password(&chosen_handle(call, fields)?, fields.required("password")?).await?;
    if two_factor::is_on(&call.context, caller.account) {
        return Err(Error::invalid("This account exists, and needs a login code. Start again in the app."));
    }
    Ok(caller)
}

/// Stores an authorization code.
async fn grant(call: &Received, request: &Pushed, caller: Caller, csrf: &str) -> Result<String> {
    let password = login::stamp(&call.context, caller.account, login::password_hash(&caller)?);
    let code = Code { request: request.clone(), password };
    let csrf = csrf.to_owned();
    call.context.exclusively(move |context| approval::grant(context, caller, &csrf, &code)).await
}
