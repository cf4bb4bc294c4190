//! The `com.atproto.server` methods: sessions, app passwords and account management.

mod account;
mod app_password;
mod service_auth;
mod session;
mod sign_up;

pub use account::{activate_account, check_account_status, deactivate_account};
pub(crate) use app_password::add_app_password;
pub use app_password::{create_app_password, list_app_passwords, revoke_app_password};
pub use service_auth::get_service_auth;
pub(crate) use service_auth::{is_audience, may_call, service_token};
pub use session::{create_session, delete_session, get_session, refresh_session};

pub(crate) use sign_up::{New, register};
pub use sign_up::{check_signup_queue, create_account};

pub(crate) use crate::response::nothing;
