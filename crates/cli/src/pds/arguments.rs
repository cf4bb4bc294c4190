//! The arguments of `highwater pds`.

use crate::manage::arguments::Target;
use clap::{Args, Subcommand};
use std::path::PathBuf;

/// The subcommands of `highwater pds`.
#[derive(Debug, Subcommand)]
pub enum PdsCommand {
    /// Manage PDS accounts
    #[command(subcommand)]
    Account(PdsAccountCommand),
    /// Copy a stopped Bluesky reference PDS, to serve its accounts at the same address
    ///
    /// The reference's files are only read. Run the command again to resume it. Exit status: 0 if every account was
    /// copied, 4 if one is corrupt or lacks blobs, 5 if the reference is running, 6 if something was skipped on request.
    Takeover(TakeoverArguments),
    /// Create an invite code, with which a person can sign up or move here
    Invite {
        /// How many accounts the code can create
        #[arg(long, default_value_t = 1)]
        uses: u64,
        /// Which server.
        #[command(flatten)]
        target: Target,
    },
    /// Show firehose sequence numbers, subscribers and pending announcements
    Status {
        /// Which server.
        #[command(flatten)]
        target: Target,
    },
    /// Ask the relays in pds.relays whether they have each account's latest commit and status
    ///
    /// It changes nothing. Exit status: 0 if every relay is current, 4 if one differs, otherwise 5 if one did not
    /// respond or an account waits for the PLC directory, 3 if there is no such account, 2 if no relays are configured.
    CheckRelay {
        /// Handle or DID; all accounts by default
        account: Option<String>,
        /// Which server.
        #[command(flatten)]
        target: Target,
    },
    /// Compare every did:plc account with its DID document, and repair the differences
    ///
    /// It is safe to repeat. Exit status: 0 if all accounts agree with their documents afterwards, 6 if some do not.
    Repair {
        /// This server's previous public URL. Documents that name it get the current one
        #[arg(long, value_name = "URL")]
        from: Option<String>,
        /// Only list the differences
        #[arg(long)]
        dry_run: bool,
        /// Which server.
        #[command(flatten)]
        target: Target,
    },
    /// Request a crawl from the relays in pds.relays
    ///
    /// Run this after first setup, a restore or an outage. It is safe to repeat; each relay is contacted at most once
    /// in 20 minutes. Exit status: 0 if every relay accepted now or recently, 5 if one did not respond, 1 if one
    /// rejected the request, 2 if a public PDS has no relays configured.
    Announce {
        /// Announce every active account again, for new relays. Sends two or three events per account, which count
        /// toward relay rate limits
        #[arg(long)]
        resync: bool,
        /// Also contact relays contacted in the last 20 minutes
        #[arg(long)]
        force: bool,
        /// Skip the confirmation prompt for --resync
        #[arg(long)]
        yes: bool,
        /// Which server.
        #[command(flatten)]
        target: Target,
    },
    /// Mark a stopped server's PDS data as restored from a snapshot or file copy
    ///
    /// The next start raises the firehose sequence numbers and announces every account again. Streams are not affected.
    /// If you restored the whole data directory, use `highwater mark-restored` instead.
    MarkRestored {
        /// Data directory
        #[arg(long, value_name = "DIR")]
        data: PathBuf,
        /// Latest revision issued before the restore; new revisions will be later, even if the clock is behind
        #[arg(long, value_name = "TID")]
        min_rev: Option<String>,
        /// Highest sequence number issued before the restore, such as `seq` from a relay's getHostStatus. Numbers
        /// recorded in pds.witness_path and `pds.known` always apply
        #[arg(long, value_name = "NUMBER")]
        min_seq: Option<u64>,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Abandon lost PDS accounts so that the server can start with an empty PDS
    ///
    /// Sequence numbers continue above the recorded ones. The lost handles are no longer reserved; do not reuse them.
    Forget {
        /// Data directory; its `pds` subdirectory must be empty or absent
        #[arg(long, value_name = "DIR")]
        data: PathBuf,
        /// Highest sequence number known to have been issued
        #[arg(long, value_name = "NUMBER")]
        min_seq: Option<u64>,
        /// Skip the confirmation prompt
        #[arg(long)]
        yes: bool,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Back up a running PDS to a directory on the server's machine
    Backup {
        /// Backup directory; must be empty or absent
        to: PathBuf,
        /// Which server.
        #[command(flatten)]
        target: Target,
    },
    /// Restore a PDS backup into a stopped server's data directory
    ///
    /// The `pds` subdirectory must be empty or absent. The backup is verified before anything is written.
    Restore {
        /// Backup directory
        backup: PathBuf,
        /// Data directory
        #[arg(long, value_name = "DIR")]
        data: PathBuf,
        /// Latest revision issued before the restore
        #[arg(long, value_name = "TID")]
        min_rev: Option<String>,
        /// Highest sequence number issued before the restore
        #[arg(long, value_name = "NUMBER")]
        min_seq: Option<u64>,
        /// Encryption key file, to verify encrypted secrets too
        #[arg(long, value_name = "FILE", env = "HIGHWATER_PDS_ENCRYPTION_FILE")]
        encryption_file: Option<PathBuf>,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Verify a PDS backup or a stopped server's PDS data
    ///
    /// Works on read-only storage. Encrypted keys and secrets are checked only with --encryption-file.
    Verify {
        /// Backup directory or data directory
        directory: PathBuf,
        /// Encryption key file, to verify encrypted secrets too
        #[arg(long, value_name = "FILE", env = "HIGHWATER_PDS_ENCRYPTION_FILE")]
        encryption_file: Option<PathBuf>,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Create a key file for encrypting a new PDS's signing keys and secrets
    NewKey {
        /// File to create; must not exist
        file: PathBuf,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Follow a firehose, verifying and printing each event
    ///
    /// Exit status: 0 if every event was verified, 4 for a protocol violation, 5 if the server was unreachable, 6 if a
    /// key or repository needed for verification was unavailable.
    Follow(FollowArguments),
}

/// What is followed, and how.
#[derive(Debug, Args)]
pub struct FollowArguments {
    /// URL of any PDS
    #[arg(env = "HIGHWATER_URL", default_value = "http://127.0.0.1:4437")]
    pub url: String,
    /// Start after this sequence number; 0 replays all retained events. Defaults to new events only
    #[arg(long)]
    pub cursor: Option<u64>,
    /// Exit on reaching this sequence number
    #[arg(long, value_name = "NUMBER")]
    pub until: Option<u64>,
    /// Exit after the server is unreachable for this many seconds; 0 retries indefinitely
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    pub timeout_s: u64,
    /// Print one JSON object per event, then a summary
    #[arg(long)]
    pub json: bool,
}

/// What can be done with accounts.
#[derive(Debug, Subcommand)]
pub enum PdsAccountCommand {
    /// Create an account and print its DID, handle and password; the password is shown only once
    Create {
        /// Full handle, or its first label; random by default. A handle on your own domain is verified by `activate`
        #[arg(long)]
        handle: Option<String>,
        /// Read the password from standard input instead of generating one
        #[arg(long)]
        password_stdin: bool,
        /// Create it inactive: no logins or announcements until `activate`
        #[arg(long)]
        inactive: bool,
        /// Which server.
        #[command(flatten)]
        target: Target,
    },
    /// Move a did:plc account here from another PDS. Reads its password from standard input; run it again to resume
    Import(ImportArguments),
    /// Create an empty account for a lost did:plc that still names this server, and print its new password
    Recover(RecoverArguments),
    /// Change an account's handle. One on another domain must name the account's DID first
    SetHandle {
        /// Which account.
        #[command(flatten)]
        one: AccountArguments,
        /// The new handle, or its first label
        handle: String,
    },
    /// Copy an account that `pds takeover` skipped from the stopped reference PDS to this server
    ///
    /// It is verified in a temporary directory first. Run the command again if it is interrupted. Exit status: 0 if
    /// the account was copied, 6 if something was skipped on request, and another if it was not copied.
    Takeover(AccountTakeoverArguments),
    /// Give a did:plc account a new signing key, and publish it
    RotateKey(AccountArguments),
    /// Print a token that the account's owner would otherwise get by email; it lasts 15 minutes
    Token {
        /// Which account.
        #[command(flatten)]
        one: AccountArguments,
        /// What the token permits
        #[arg(value_parser = ["confirm-email", "update-email", "reset-password", "delete-account", "plc-operation", "login"])]
        purpose: String,
    },
    /// Turn off two-factor login for an owner who cannot get the emailed code
    #[command(name = "disable-2fa")]
    DisableTwoFactor(AccountArguments),
    /// List an account's OAuth and password sessions
    Sessions(AccountArguments),
    /// End one of an account's sessions
    Revoke {
        /// Which account.
        #[command(flatten)]
        one: AccountArguments,
        /// The session's ID, from `sessions`
        session: String,
    },
    /// List accounts with their current and last announced status
    List {
        /// Which server.
        #[command(flatten)]
        target: Target,
    },
    /// Show an account's current and last announced status, and its latest commit
    Show(AccountArguments),
    /// Activate a new account, or a deactivated did:plc whose document names this server
    Activate(AccountArguments),
    /// Block an account's reads and writes immediately, including existing sessions
    Lock(AccountArguments),
    /// Unlock an account
    Lift(AccountArguments),
    /// Take an account down for moderation
    Takedown(AccountArguments),
    /// Reverse a takedown
    Untakedown(AccountArguments),
    /// Permanently stop serving an account
    Decommission {
        /// Which account.
        #[command(flatten)]
        one: AccountArguments,
        /// Skip the confirmation prompt
        #[arg(long)]
        yes: bool,
    },
    /// Permanently delete an account's records, blobs and key; a did:web and its handle are never reused
    Erase {
        /// Which account.
        #[command(flatten)]
        one: AccountArguments,
        /// Skip the confirmation prompt
        #[arg(long)]
        yes: bool,
    },
}

/// One account.
#[derive(Debug, Args)]
pub struct AccountArguments {
    /// DID, handle, or first label of the handle
    pub account: String,
    /// Which server.
    #[command(flatten)]
    pub target: Target,
}

/// The arguments of `highwater pds account import`.
#[derive(Debug, Args)]
pub struct ImportArguments {
    /// The account's handle, DID or email address at the old server
    pub account: String,
    /// The old server, such as bsky.social
    #[arg(long, value_name = "URL")]
    pub from: String,
    /// The handle here, or its first label. By default a handle on the owner's domain is kept, or else its first label
    #[arg(long)]
    pub handle: Option<String>,
    /// The code that the old server emailed to permit the move
    #[arg(long, value_name = "CODE")]
    pub token: Option<String>,
    /// The code that the old server emailed to permit the login, if it asks for one
    #[arg(long, value_name = "CODE")]
    pub login_code: Option<String>,
    /// Move even if the old server has lost blobs
    #[arg(long)]
    pub skip_missing_blobs: bool,
    /// Which server.
    #[command(flatten)]
    pub target: Target,
}

/// The arguments of `highwater pds account recover`.
#[derive(Debug, Args)]
pub struct RecoverArguments {
    /// The account's DID
    pub did: String,
    /// The handle, or its first label. Defaults to the one in the DID document
    #[arg(long)]
    pub handle: Option<String>,
    /// The owner's email address
    #[arg(long)]
    pub email: Option<String>,
    /// Go on even if the account moved here, and `import` might get records from its old server
    #[arg(long)]
    pub empty: bool,
    /// Which server.
    #[command(flatten)]
    pub target: Target,
}

/// The arguments of `highwater pds takeover`.
#[derive(Debug, Args)]
pub struct TakeoverArguments {
    /// The reference's data directory, such as /pds
    #[arg(value_name = "REFERENCE_DIR")]
    pub reference: PathBuf,
    /// New data directory
    #[arg(long, value_name = "DIR")]
    pub data: PathBuf,
    /// Verify everything in a temporary directory, and keep nothing
    #[arg(long)]
    pub dry_run: bool,
    /// The reference's settings; defaults to pds.env in its directory
    #[arg(long, value_name = "FILE")]
    pub env_file: Option<PathBuf>,
    /// Where to write highwater.toml and its secrets; defaults to the data directory's path followed by -config
    #[arg(long, value_name = "DIR")]
    pub config_dir: Option<PathBuf>,
    /// Key file from `highwater pds new-key`, to encrypt the signing keys
    #[arg(long, value_name = "FILE")]
    pub encryption_file: Option<PathBuf>,
    /// Leave out an account; can be repeated
    #[arg(long, value_name = "DID")]
    pub skip_account: Vec<String>,
    /// What else may be left out.
    #[command(flatten)]
    pub skip: SkipArguments,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}

/// The arguments of `highwater pds account takeover`.
#[derive(Debug, Args)]
pub struct AccountTakeoverArguments {
    /// The reference's data directory, such as /pds
    #[arg(value_name = "REFERENCE_DIR")]
    pub reference: PathBuf,
    /// The account's DID
    pub did: String,
    /// The reference's settings; defaults to pds.env in its directory
    #[arg(long, value_name = "FILE")]
    pub env_file: Option<PathBuf>,
    /// What may be left out.
    #[command(flatten)]
    pub skip: SkipArguments,
    /// Which server.
    #[command(flatten)]
    pub target: Target,
}

/// The losses that a takeover may accept.
#[derive(Debug, Clone, Copy, Args)]
pub struct SkipArguments {
    /// Continue without blobs that the reference has lost
    #[arg(long)]
    pub skip_missing_blobs: bool,
    /// Continue without records, preferences and events that are lost or unreadable; each is named
    #[arg(long)]
    pub skip_bad_records: bool,
}
