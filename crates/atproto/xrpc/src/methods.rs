//! The table of XRPC methods, which drives both the router and the reference page.

use crate::call::Call;
use crate::error::Result;
use axum::response::Response;
use std::future::Future;
use std::pin::Pin;

/// The type of an XRPC method.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verb {
    /// GET.
    Query,
    /// POST.
    Procedure,
    /// GET with a WebSocket.
    Subscription,
}

impl Verb {
    /// The value of the `Allow` header.
    #[must_use]
    pub fn allowed(self) -> &'static str {
        match self {
            Self::Query => "GET, HEAD, OPTIONS",
            Self::Procedure => "POST, OPTIONS",
            Self::Subscription => "GET, OPTIONS",
        }
    }
}

/// The future returned by a handler.
pub type ResponseFuture = Pin<Box<dyn Future<Output = Result<Response>> + Send>>;

/// A row of the table.
#[derive(Debug)]
pub struct Method {
    /// Its name.
    pub nsid: &'static str,
    /// Its type.
    pub verb: Verb,
    /// Who may call it.
    pub who: &'static str,
    /// What it does.
    pub about: &'static str,
    /// The handler.
    pub answer: fn(Call) -> ResponseFuture,
}

/// The `who` of operator methods.
const OPERATOR: &str = "the operator";

macro_rules! methods {
    ($($nsid:literal $verb:ident $who:literal $handler:path, $about:literal;)+) => {
        /// Every method.
        pub static METHODS: &[Method] = &[$(Method {
            nsid: $nsid,
            verb: Verb::$verb,
            who: $who,
            about: $about,
            answer: |call| Box::pin($handler(call)),
        },)+];
    };
}

methods! {
    "com.atproto.repo.applyWrites" Procedure "the account" crate::repo::apply_writes,
        "Creates, updates and deletes up to 200 records in one commit.";
    "com.atproto.repo.createRecord" Procedure "the account" crate::repo::create_record, "Creates a record.";
    "com.atproto.repo.deleteRecord" Procedure "the account" crate::repo::delete_record,
        "Deletes a record. A missing record is a no-op.";
    "com.atproto.repo.describeRepo" Query "anyone" crate::repo::describe_repo,
        "An account's handle, DID document and up to 1,000 collections.";
    "com.atproto.repo.getRecord" Query "anyone" crate::repo::get_record, "One record. Records of other servers come from the AppView.";
    "com.atproto.repo.listMissingBlobs" Query "the account" crate::blobs::list_missing_blobs,
        "Referenced blobs whose files are missing. Upload them again.";
    "com.atproto.repo.listRecords" Query "anyone" crate::repo::list_records,
        "Lists a collection in either key order, up to about 2 MiB per page.";
    "com.atproto.repo.putRecord" Procedure "the account" crate::repo::put_record,
        "Creates or replaces a record. Unchanged content is a no-op.";
    "com.atproto.sync.getBlocks" Query "anyone" crate::sync::get_blocks, "Repository blocks, up to 4 MiB.";
    "com.atproto.sync.getCheckout" Query "anyone" crate::sync::get_checkout, "Deprecated: as `getRepo`.";
    "com.atproto.sync.getHead" Query "anyone" crate::sync::get_head, "Deprecated: as `getLatestCommit`.";
    "com.atproto.sync.getLatestCommit" Query "anyone" crate::sync::get_latest_commit,
        "A repository's newest commit and its revision.";
    "com.atproto.sync.getRecord" Query "anyone" crate::sync::get_record,
        "A CAR file proving that a record exists or does not.";
    "com.atproto.sync.getRepo" Query "anyone" crate::sync::get_repo,
        "A repository, or its changes since a revision, as a CAR file. `ETag` is the commit.";
    "com.atproto.sync.getRepoStatus" Query "anyone" crate::sync::get_repo_status, "An account's status.";
    "com.atproto.sync.listRepos" Query "anyone" crate::sync::list_repos,
        "All announced accounts and their status.";
    "com.atproto.sync.subscribeRepos" Subscription "anyone" crate::firehose::subscribe_repos,
        "The firehose, over a WebSocket.";
    "com.atproto.identity.resolveHandle" Query "anyone" crate::names::resolve_handle, "Resolves a local or remote handle to its DID.";
    "com.atproto.identity.getRecommendedDidCredentials" Query "the account" crate::names::recommended_did_credentials,
        "Recommended contents of the account's DID document.";
    "com.atproto.server.describeServer" Query "anyone" crate::names::describe_server,
        "Server information and handle domains.";
    "com.atproto.repo.uploadBlob" Procedure "the account, or a service for it" crate::blobs::upload_blob,
        "Uploads a blob, which is public once a record refers to it.";
    "com.atproto.sync.getBlob" Query "anyone" crate::blobs::get_blob, "A blob that a record refers to.";
    "com.atproto.sync.listBlobs" Query "anyone" crate::blobs::list_blobs,
        "Lists referenced blobs, optionally since a revision.";
    "com.atproto.server.activateAccount" Procedure "the account's password" crate::server::activate_account,
        "Activates the account. A `did:plc` document must name this server.";
    "com.atproto.server.checkAccountStatus" Query "the account" crate::server::check_account_status,
        "The account's status and content counts.";
    "com.atproto.server.createAccount" Procedure "an invite code, or the operator" crate::server::create_account,
        "Creates an account. With `did`, it starts deactivated and needs a service token of that DID.";
    "com.atproto.server.reserveSigningKey" Procedure "anyone" crate::reserved_keys::reserve_signing_key,
        "Reserves the signing key of an account that will move here, for 24 hours.";
    "com.atproto.server.createAppPassword" Procedure "the account's password" crate::server::create_app_password,
        "Creates an app password, shown only once.";
    "com.atproto.server.createSession" Procedure "anyone" crate::server::create_session,
        "Logs in by handle, DID or email address, with the account's password or an app password.";
    "com.atproto.server.deactivateAccount" Procedure "the account's password" crate::server::deactivate_account,
        "Hides the account until it is activated again.";
    "com.atproto.server.deleteSession" Procedure "a refresh token" crate::server::delete_session,
        "Ends the session and invalidates its tokens.";
    "com.atproto.server.getServiceAuth" Query "the account" crate::server::get_service_auth,
        "A token for another service, valid for 60 seconds, or up to an hour with `lxm`.";
    "com.atproto.server.getSession" Query "the account" crate::server::get_session, "The session's account.";
    "com.atproto.server.listAppPasswords" Query "the account's password" crate::server::list_app_passwords,
        "Names of app passwords.";
    "com.atproto.server.refreshSession" Procedure "a refresh token" crate::server::refresh_session,
        "Rotates the tokens. A used refresh token returns the same successor for two hours.";
    "com.atproto.server.revokeAppPassword" Procedure "the account's password" crate::server::revoke_app_password,
        "Revokes an app password and its sessions.";
    "com.atproto.identity.updateHandle" Procedure "the account's password" crate::migration::update_handle,
        "Changes the handle. One on another domain must name the DID first.";
    "com.atproto.identity.requestPlcOperationSignature" Procedure "the account's password" crate::migration::request_plc_operation_signature,
        "Emails the token that `signPlcOperation` needs.";
    "com.atproto.identity.signPlcOperation" Procedure "the account's password" crate::migration::sign_plc_operation,
        "Signs a change of the DID document, without publishing it.";
    "com.atproto.identity.submitPlcOperation" Procedure "the account's password" crate::migration::submit_plc_operation,
        "Publishes an operation that keeps the account on this server.";
    "com.atproto.repo.importRepo" Procedure "the account's password" crate::migration::import_repo,
        "Replaces a deactivated account's repository with a CAR file of up to 2 GiB.";
    "com.atproto.server.requestEmailConfirmation" Procedure "the account" crate::email::request_email_confirmation,
        "Emails the token that `confirmEmail` needs.";
    "com.atproto.server.confirmEmail" Procedure "the account" crate::email::confirm_email, "Confirms the address.";
    "com.atproto.server.requestEmailUpdate" Procedure "the account" crate::email::request_email_update,
        "Emails the token that `updateEmail` needs, if the address is confirmed.";
    "com.atproto.server.updateEmail" Procedure "the account's password" crate::email::update_email, "Changes the address, or turns two-factor login on or off.";
    "com.atproto.server.requestPasswordReset" Procedure "anyone" crate::email::request_password_reset,
        "Emails the token that `resetPassword` needs.";
    "com.atproto.server.resetPassword" Procedure "an emailed token" crate::email::reset_password,
        "Sets the password and ends all sessions.";
    "com.atproto.server.requestAccountDelete" Procedure "the account's password" crate::email::request_account_delete,
        "Emails the token that `deleteAccount` needs.";
    "com.atproto.server.deleteAccount" Procedure "the password and an emailed token" crate::email::delete_account,
        "Erases the account permanently.";
    "com.atproto.server.createInviteCode" Procedure "the operator" crate::invites::create_invite_code, "Creates an invite code.";
    "com.atproto.server.createInviteCodes" Procedure "the operator" crate::invites::create_invite_codes,
        "Creates up to 1,000 invite codes.";
    "com.atproto.server.getAccountInviteCodes" Query "the account's password" crate::invites::get_account_invite_codes,
        "The invite codes that the operator created for the account.";
    "com.atproto.temp.checkSignupQueue" Query "the account" crate::server::check_signup_queue, "Always reports `activated`.";
    "com.atproto.admin.getInviteCodes" Query "the operator" crate::invites::get_invite_codes, "All invite codes and their uses.";
    "com.atproto.admin.disableInviteCodes" Procedure "the operator" crate::invites::disable_invite_codes, "Disables invite codes.";
    "com.atproto.admin.disableAccountInvites" Procedure "the operator" crate::invites::disable_account_invites,
        "Refuses new invite codes for an account. Its existing codes stay valid.";
    "com.atproto.admin.enableAccountInvites" Procedure "the operator" crate::invites::enable_account_invites,
        "Permits new invite codes for an account again.";
    "com.atproto.admin.sendEmail" Procedure "the operator" crate::email::send_email, "Emails an account. Content with a tag is sent as HTML.";
    "com.atproto.admin.updateAccountEmail" Procedure "the operator" crate::email::update_account_email, "Sets an account's address.";
    "com.atproto.admin.updateAccountHandle" Procedure "the operator" crate::migration::update_account_handle,
        "Changes an account's handle.";
    "com.atproto.admin.deleteAccount" Procedure "the operator" crate::admin::delete_account,
        "Erases an account permanently. A `did:web` and its handle are never reused.";
    "com.atproto.admin.getAccountInfo" Query "the operator" crate::admin::get_account_info, "An account's DID and handle.";
    "com.atproto.admin.getAccountInfos" Query "the operator" crate::admin::get_account_infos, "DIDs and handles of several accounts.";
    "com.atproto.admin.getSubjectStatus" Query "the operator" crate::admin::get_subject_status,
        "Whether an account, record or blob is taken down.";
    "com.atproto.admin.updateAccountPassword" Procedure "the operator" crate::admin::update_account_password,
        "Sets an account's password and ends its sessions.";
    "com.atproto.admin.updateSubjectStatus" Procedure "the operator" crate::admin::update_subject_status,
        "Takes down an account, record or blob, deactivates an account, or undoes that.";
    "app.bsky.actor.getPreferences" Query "the account" crate::bsky::get_preferences, "The account's private preferences.";
    "app.bsky.actor.putPreferences" Procedure "the account" crate::bsky::put_preferences, "Replaces the preferences, up to 256 KiB.";
    "app.bsky.actor.getProfile" Query "anyone" crate::bsky::get_profile, "Proxied. Without an AppView: a local account's profile record.";
    "app.bsky.notification.listNotifications" Query "the account" crate::bsky::list_notifications,
        "Proxied. Without an AppView: empty for `localhost` accounts.";
    "_health" Query "anyone" crate::pages::health, "Server health and version.";
}

impl Method {
    /// Whether this is an operator method. Authenticated operator requests have their own rate limit, so that a flood
    /// cannot lock the operator out.
    #[must_use]
    pub fn is_operators(&self) -> bool {
        self.who.ends_with(OPERATOR)
    }
}

/// Standard PDS methods that are not implemented, each with the reason.
pub static LEFT_OUT: &[(&str, &str)] = &[
    ("com.atproto.identity.refreshIdentity", "Cached identities expire after ten minutes."),
    ("com.atproto.identity.resolveDid", "Clients resolve DID documents directly."),
    ("com.atproto.identity.resolveIdentity", "As `resolveDid`."),
    (
        "com.atproto.moderation.createReport",
        "Proxied to the service in `atproto-proxy`, or else to `pds.report_service`.",
    ),
    ("com.atproto.sync.getHostStatus", "A relay's."),
    ("com.atproto.sync.listHosts", "A relay's."),
    ("com.atproto.sync.listReposByCollection", "A relay's."),
    ("com.atproto.sync.notifyOfUpdate", "A deprecated relay method."),
    ("com.atproto.sync.requestCrawl", "A relay's."),
];

/// Finds a method by NSID.
#[must_use]
pub fn find(nsid: &str) -> Option<&'static Method> {
    METHODS.iter().find(|method| method.nsid == nsid)
}

// Hidden aliases keep released names working.
#[doc(hidden)]
pub use self::ResponseFuture as Answering;
