//! How the operator's API names an account and its status.

use crate::manage::{segment, text};
use highwater_api::pds::Position;

/// Formats an account's status (`position` in the API): `active`, or why it is not.
pub fn position(position: &Option<Position>) -> String {
    match position {
        Some(position) if position.active => "active".to_owned(),
        Some(position) => text(&position.status),
        None => "-".to_owned(),
    }
}

/// The API path of an account.
pub fn account_path(account: &str) -> String {
    format!("/v1/pds/accounts/{}", segment(account.strip_prefix('@').unwrap_or(account)))
}

/// The API path of an action on an account.
pub fn path(account: &str, what: &str) -> String {
    format!("{}/{what}", account_path(account))
}
