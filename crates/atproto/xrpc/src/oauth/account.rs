//! The `/account` page, where a person manages sessions, passwords and the email address, and downloads the repository.

use super::login::{self, Incomplete};
use super::{Failure, Outcome, browser, page, sessions};
use crate::auth::{Access, Scope};
use crate::call::{Call, Received};
use crate::context::Context;
use crate::email::{self, EmailUpdate};
use crate::error::{Error, Result};
use crate::limits::Points;
use crate::query::Query;
use crate::request::values::{EMAIL, EMAIL_CONFIRMED};
use crate::resubmissions::{Owner, Repeatable};
use crate::tokens::Purpose;
use crate::{directory, handles, response, server, sync, two_factor};
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use highwater_pds::credentials::Change;
use highwater_pds::{Authority, Caller, Fact, lifecycle};
use serde_json::json;

const TICKET: &str = "account";

/// The person who has logged in, and the proof of it that each form carries.
struct Visitor {
    caller: Caller,
    ticket: String,
}

impl Visitor {
    fn new(context: &Context, caller: Caller) -> Result<Self> {
        Ok(Self { ticket: login::issue_ticket(context, TICKET, &caller)?, caller })
    }
}

/// `GET /account`
pub(super) async fn show(call: Call) -> Outcome {
    Ok(login_form(&call.received(), "", None))
}

/// `POST /account`
pub(super) async fn submit(mut call: Call) -> Outcome {
    let form = call.form().await?;
    let call = call.received();
    // A download is streamed, and changes nothing.
    if form.optional("action")? == Some("download") {
        return handle(call, form).await;
    }
    page::submit_once(call, form, handle).await
}

async fn handle(call: Received, form: Query) -> Outcome {
    let identifier = form.optional("identifier")?.unwrap_or_default();
    let mut visitor = match authenticate(&call, identifier, &form).await {
        Ok(visitor) => visitor,
        Err(incomplete) => return Ok(login_form(&call, identifier, Some(&incomplete))),
    };
    let outcome = match (form.optional("action")?, form.optional("revoke")?) {
        (Some("download"), _) => return Ok(download(&call, &visitor.caller).await?),
        (Some("revoke-all"), _) => end_all_sessions(&call, &mut visitor).await,
        (Some("change-password"), _) => change_password(&call, &mut visitor, &form).await,
        (Some(action @ ("log-out" | "delete-account")), _) => match leave(&call, &visitor, action, &form).await {
            Ok(response) => return Ok(response),
            Err(error) => Err(error),
        },
        (Some(action), _) => act(&call, visitor.caller.clone(), action, &form).await,
        (None, Some(session)) => {
            let revoked = sessions::revoke(&call.context, visitor.caller.clone(), session).await;
            revoked.map(|()| "The session has ended.".into())
        }
        (None, None) if form.optional("code")?.is_none() => {
            let mut page = overview(&call.context, &visitor, Ok(String::new()))?;
            page.extensions_mut().insert(Repeatable);
            return Ok(page);
        }
        (None, None) => Ok(String::new()),
    };
    overview(&call.context, &visitor, outcome.map_err(Failure::from))
}

async fn authenticate(call: &Received, identifier: &str, form: &Query) -> std::result::Result<Visitor, Incomplete> {
    match form.optional("ticket")? {
        Some(ticket) => {
            Ok(Visitor { caller: login::verify_ticket(&call.context, TICKET, ticket)?, ticket: ticket.to_owned() })
        }
        None => Ok(Visitor::new(&call.context, login::submit(call, identifier, form, None).await?)?),
    }
}

fn login_form(call: &Received, identifier: &str, attempt: Option<&Incomplete>) -> Response {
    let values = json!({
        "title": format!("Your account at {}", call.context.host.zone().host()),
        "action": call.head.uri.path(),
        "page_id": page::new_id(&call.context),
        "identifier": identifier,
        "error": attempt.map(|why| why.error.message()),
        "password_ticket": attempt.and_then(|why| why.password_ticket.as_ref()),
    });
    page::render(if attempt.is_some() { StatusCode::FORBIDDEN } else { StatusCode::OK }, &values)
}

fn overview(context: &Context, visitor: &Visitor, outcome: Outcome<String>) -> Outcome {
    let row = context.account(visitor.caller.account)?;
    let mut sessions = sessions::list(context, &row);
    sessions.sort_by(|a, b| b.refreshed.cmp(&a.refreshed));
    let app_passwords = row.credentials.app_passwords.iter();
    let app_passwords =
        Vec::from_iter(app_passwords.map(|(name, kept)| json!({ "name": name, "privileged": kept.privileged })));
    let failure = outcome.as_ref().err();
    let values = json!({
        "title": format!("@{}", row.handle),
        "notice": outcome.as_ref().ok(),
        "error": failure.map(|failure| &failure.description),
        "ticket": visitor.ticket,
        "page_id": page::new_id(context),
        "domain": context.host.zone().offered_domains().first(),
        "did": row.did.as_str(),
        "deactivated": row.standing.deactivated && !context.is_active_after_wait(&row),
        "sessions": sessions,
        "app_passwords": app_passwords,
        "email": context.private_text(row.id, EMAIL),
        "confirmed": context.private_text(row.id, EMAIL_CONFIRMED).is_some(),
        "two_factor": two_factor::is_on(context, row.id),
    });
    let mut page = page::account(failure.map_or(StatusCode::OK, |failure| failure.status), &values);
    page.extensions_mut().insert(Owner(row.id));
    Ok(page)
}

/// Applies a form, and returns the notice to show.
async fn act(call: &Received, caller: Caller, action: &str, form: &Query) -> Result<String> {
    let (context, id) = (&call.context, caller.account);
    let address = context.private_text(id, EMAIL).unwrap_or_default();
    let token = form.optional("code")?.map(str::to_owned);
    Ok(match action {
        "create-app-password" => {
            let (name, is_privileged) = (form.required("name")?.trim(), form.optional("privileged")?.is_some());
            let created = server::add_app_password(context, caller, name.to_owned(), is_privileged).await?;
            format!(
                "Copy the app password now. It is not shown again: {}",
                created["password"].as_str().unwrap_or_default()
            )
        }
        "delete-app-password" => {
            context.commit_credentials(caller, [Change::AppPasswordRevoked(form.required("name")?.to_owned())]).await?;
            "The app password is deleted, and its sessions have ended.".into()
        }
        "change-handle" => {
            charge(context, &caller)?;
            let _permit = context.lookups.take(call.party, 1)?;
            directory::change_handle(context, caller, form.required("handle")?).await?;
            let row = context.account(id)?;
            if handles::has_own_document(context, &row) {
                format!("The handle is changed. It is valid once your DID document names at://{}.", row.handle)
            } else {
                "The handle is changed.".into()
            }
        }
        "reactivate" => {
            charge(context, &caller)?;
            directory::change_status(context, caller, lifecycle::Change::Reactivate).await?;
            "The account is active.".into()
        }
        "send-code" | "request-deletion" => {
            let purpose = match context.private_text(id, EMAIL_CONFIRMED) {
                _ if action == "request-deletion" => Purpose::DeleteAccount,
                Some(_) => Purpose::UpdateEmail,
                None => Purpose::ConfirmEmail,
            };
            email::request(context, caller, purpose).await?;
            match context.services.mailer {
                Some(_) if address.is_empty() => "Add an email address first.".into(),
                Some(_) => format!("A code was sent to {address}. Enter it below."),
                None => "This server sends no email. Ask its operator for the code.".into(),
            }
        }
        "confirm-email" => {
            email::confirm(context, caller, address, token.unwrap_or_default()).await?;
            "The address is confirmed.".into()
        }
        "change-email" => {
            let email = form.required("email")?.trim().to_lowercase();
            if email == address {
                return Err(Error::invalid("That is already your address."));
            }
            email::update(context, caller, EmailUpdate { email, email_auth_factor: None, token }).await?;
            "The address is changed. Two-factor login is off until you confirm the address and turn it on.".into()
        }
        "enable-two-factor" | "disable-two-factor" => {
            let is_on = action == "enable-two-factor";
            email::update(context, caller, EmailUpdate { email: address, email_auth_factor: Some(is_on), token })
                .await?;
            format!("Two-factor login is {}.", if is_on { "on" } else { "off" })
        }
        _ => return Err(Error::invalid("unknown action")),
    })
}

/// Counts a change that sends firehose events against the account's write rate limit.
fn charge(context: &Context, caller: &Caller) -> Result<()> {
    let access = Access { account: caller.account, scope: Scope::Full, authority: caller.authority.clone() };
    context.charge(&access, [Points::Stand]).map(drop)
}

/// Logs out or deletes the account, and shows the login form.
async fn leave(call: &Received, visitor: &Visitor, action: &str, form: &Query) -> Result {
    let notice = if action == "log-out" {
        browser::sign_out(call).await?;
        login::revoke_ticket(&call.context, &visitor.ticket).await?;
        "You are logged out."
    } else {
        let did = call.context.account(visitor.caller.account)?.did;
        email::erase(call, did.as_str(), form.required("password")?, form.required("code")?).await?;
        "The account is deleted."
    };
    // The browser's history can submit earlier forms again, whose responses show secrets.
    call.context.resubmissions.forget_finished(visitor.caller.account);
    let title = format!("Your account at {}", call.context.host.zone().host());
    let page_id = page::new_id(&call.context);
    Ok(page::render(
        StatusCode::OK,
        &json!({ "title": title, "action": "/account", "page_id": page_id, "notice": notice }),
    ))
}

/// Also voids whatever could open a session without the password. It is one transaction, so nothing slips between.
async fn end_all_sessions(call: &Received, visitor: &mut Visitor) -> Result<String> {
    let (caller, id) = (visitor.caller.clone(), visitor.caller.account);
    let ending = call.context.exclusively(move |context| {
        let voided = [login::void_stamps(context, id), two_factor::forget_receipt(id)];
        let storing = context.host.facts_from(caller, |row| {
            let closed = row.credentials.sessions.keys().map(|one| Fact::Credentials(id, Change::SessionClosed(*one)));
            closed.chain(voided).chain(browser::sign_out_everywhere(id)).collect()
        });
        Ok(storing.wait()?)
    });
    ending.await?;
    call.context.resubmissions.forget_finished(visitor.caller.account);
    *visitor = Visitor::new(&call.context, visitor.caller.clone())?;
    Ok("All sessions have ended. App passwords can still log in.".into())
}

async fn change_password(call: &Received, visitor: &mut Visitor, form: &Query) -> Result<String> {
    let context = &call.context;
    let row = context.account(visitor.caller.account)?;
    let caller = call.verify_password(row.did.as_str(), form.required("password")?).await?;
    let hash =
        context.auth()?.passwords.hash(call.party, form.required("new_password")?, context.random_16_bytes()).await?;
    context.commit_credentials(caller, [Change::Password(hash.clone())]).await?;
    *visitor = Visitor::new(context, Caller { account: row.id, authority: Authority::Password(hash) })?;
    Ok("The password is changed, and all sessions have ended. App passwords can still log in.".into())
}

async fn download(call: &Received, caller: &Caller) -> Result {
    let row = call.context.account(caller.account)?;
    let disposition = HeaderValue::try_from(format!("attachment; filename=\"{}.car\"", row.handle));
    let disposition = disposition.map_err(|error| response::internal(&error))?;
    let mut response = sync::export_repository(call, call.context.host.for_owner(), row.id, None).await?;
    response.headers_mut().insert(header::CONTENT_DISPOSITION, disposition);
    Ok(response)
}
