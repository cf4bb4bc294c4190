//! The top-level command line of `highwater`, as clap definitions.

use crate::cluster::arguments::ClusterCommand;
use crate::db::arguments::DbCommand;
use crate::db::bucket::WithBucket;
use crate::lab::arguments::LabArguments;
use crate::manage::arguments::{AccountCommand, KeyCommand, PlanCommand, Target};
use crate::nodes::WithNodes;
use crate::offsite::arguments::{KeyArguments, PointArguments};
use crate::pds::arguments::PdsCommand;
use crate::queue::arguments::{Connection, QueueCommand, SpoolCommand};
use crate::{addresses, config, confirm, help, values, verbs};
use clap::{Arg, ArgMatches, Args, Command, CommandFactory as _, FromArgMatches, Parser, Subcommand};
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::PathBuf;

const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (", env!("BUILD_COMMIT"), ")");

/// The whole command line, with what all commands share.
pub fn command() -> Command {
    extend(verbs::add_flags(Arguments::command()))
}

/// As [`command`], for a command line that starts with `first_word`. If that names a tool, the other tools are left
/// empty: preparing their arguments would take most of a short command's time.
pub fn command_for(first_word: &OsStr) -> Command {
    let whole = verbs::add_flags(Arguments::command());
    let Some(wanted) = whole.find_subcommand(first_word).map(|tool| tool.get_name().to_owned()) else {
        return extend(whole);
    };
    let only_wanted =
        |tool: Command| if tool.get_name() == wanted { tool } else { Command::new(tool.get_name().to_owned()) };
    extend(whole.mut_subcommands(only_wanted))
}

fn extend(command: Command) -> Command {
    [values::apply, addresses::add_flag, confirm::add_flag, help::extend]
        .into_iter()
        .fold(command, |command, extend| extend(command))
}

/// Keeps the SQLite writes of an unchanged application, and runs queues, streams and an AT Protocol PDS
#[derive(Debug, Parser)]
#[command(name = "highwater", version = VERSION, propagate_version = true)]
pub struct Arguments {
    /// What to do.
    #[command(subcommand)]
    pub tool: Tool,
}

/// The tools.
#[derive(Debug, Subcommand)]
pub enum Tool {
    /// Run an unchanged program, and replicate its SQLite databases and files to a bucket or a server
    ///
    /// It restores what is missing first. With --gate, no response leaves before the commits that precede it are
    /// replicated. It exits with the program's status, or with 100 after another machine has taken over.
    Protect(WithBucket<crate::db::protect::Arguments>),
    /// Run the server
    Serve {
        /// Mark the data directory, a copy of another, as a rehearsal: from now on its server calls nothing outside
        #[arg(long)]
        rehearsal: bool,
        #[command(flatten)]
        settings: ServeArguments,
    },
    /// Check the server settings without starting it
    ///
    /// A port or data directory in use is only a warning, so you can run this beside a live server. Stored data is not
    /// checked.
    CheckConfig {
        /// The settings, as `serve` takes them.
        #[command(flatten)]
        settings: ServeArguments,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Check whether a server is ready
    Health {
        /// Server URL, in place of --url
        #[arg(env = "HIGHWATER_URL", default_value = "http://127.0.0.1:4437")]
        url: String,
        /// Wait this long for a server that is starting
        #[arg(long, value_name = "SECONDS", default_value_t = 0)]
        wait: u64,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// List what is stored for a directory, with sizes and a total
    Ls(WithBucket<crate::db::ls::Arguments>),
    /// Show whether a database or a directory is protected, or a server's state and its problems
    ///
    /// With a path, or the URL of a database or directory, this is `highwater db status`. Otherwise it asks a server, and
    /// exits with status 5 if that has a problem.
    Status {
        /// Database file, directory, the URL of either, or a server's URL [default: the server of --url]
        #[arg(value_name = "PATH_OR_URL")]
        server: Option<String>,
        #[command(flatten)]
        target: Target,
    },
    /// Write and read a stream
    Stream(WithNodes<StreamCommand>),
    /// Manage subscriptions, which notify a webhook or workers of new stream data
    Subscription(WithNodes<crate::subscription::Command>),
    /// Verify, roll back, move and manage databases and directories, and show their history
    Db(WithBucket<WithNodes<DbCommand>>),
    /// Create queues, and send, receive and process messages
    Queue(Connection<QueueCommand>),
    /// Manage spools, which store and replicate queues
    Spool(Connection<SpoolCommand>),
    /// Manage API keys
    Key(WithNodes<KeyCommand>),
    /// Manage tenant accounts
    Account(WithNodes<AccountCommand>),
    /// Manage plans (quotas and rate limits)
    Plan(WithNodes<PlanCommand>),
    /// Manage the AT Protocol PDS: accounts, relays and backups
    #[command(subcommand)]
    Pds(PdsCommand),
    /// Create a cluster, change its nodes and show its status
    Cluster(WithNodes<ClusterCommand>),
    /// Accept a jump of a server's system clock
    #[command(subcommand)]
    Clock(crate::clock::Command),
    /// Run a cluster on this machine and inject faults
    Lab(LabArguments),
    /// Back up a running or stopped server, or verify a backup
    #[command(args_conflicts_with_subcommands = true)]
    Backup(BackupArguments),
    /// Restore a protected directory, database or file, or a server's backup
    ///
    /// With PATH, this is `highwater db restore`. Otherwise it restores a server's backup into an empty data directory, or
    /// one database, stream or queue from it. At that server's next start every stream gets a new incarnation ID, so
    /// clients can detect lost writes.
    Restore(Box<crate::restore::arguments::RestoreArguments>),
    /// Mark a data directory as restored from a snapshot or file copy
    ///
    /// Run this once after each restore, before starting the server. Every stream gets a new incarnation ID, so clients
    /// can detect lost writes, and every PDS account is announced to relays again.
    MarkRestored(MarkRestoredArguments),
    /// Locate the SQLite extension
    #[command(subcommand)]
    Extension(ExtensionCommand),
    /// Print a shell completion script
    Completions { shell: clap_complete::Shell },
    /// Write the man pages into a directory
    Man { directory: PathBuf },
}

#[derive(Debug, Subcommand)]
pub enum ExtensionCommand {
    /// Print the path of the loadable library
    Path {
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
}

/// What a backup is taken of, and where it goes.
#[derive(Debug, Args)]
pub struct BackupArguments {
    /// A subcommand, instead of taking a backup.
    #[command(subcommand)]
    pub command: Option<BackupCommand>,
    /// Optionally the server's URL, then the directory, or the s3://, gs://, az:// or file:// URL, to write the backup to
    #[arg(value_names = ["URL", "TO"], num_args = 1..=2, required = true)]
    pub url_and_directory: Vec<String>,
    /// Data directory of a stopped server
    #[arg(long)]
    pub data: Option<PathBuf>,
    /// With --data, the server's object store; offloaded data is included in the backup
    #[arg(long, value_name = "PLACE", env = "HIGHWATER_OBJECT_STORE")]
    pub object_store: Option<String>,
    /// Hard-link unchanged files from this earlier backup instead of copying them
    #[arg(long, value_name = "BACKUP")]
    pub since: Option<PathBuf>,
    #[command(flatten)]
    pub key: KeyArguments,
    /// Write to a URL without a key
    #[arg(long)]
    pub offsite_unencrypted: bool,
    /// Skip corrupt or unavailable groups instead of failing, and exit with status 6
    #[arg(long)]
    pub except_damaged: bool,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}

/// What else can be done with a backup.
#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Verify every file, index and block of a backup
    Verify {
        /// Backup directory, or the URL of an off-site backup, which is downloaded to TMPDIR
        backup: PathBuf,
        #[command(flatten)]
        point: PointArguments,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Make a running server or cluster the one that its off-site backup restores; the last point of any other is kept
    TakeOver {
        #[command(flatten)]
        target: crate::manage::arguments::Target,
    },
    /// List the restore points of an off-site backup
    List {
        /// Its s3://, gs://, az:// or file:// URL
        backup: String,
        #[command(flatten)]
        key: KeyArguments,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
}

/// The flags of `mark-restored`.
#[derive(Debug, Args)]
pub struct MarkRestoredArguments {
    /// Data directory
    #[arg(long, value_name = "DIR")]
    pub data: PathBuf,
    /// The directory was moved with all its current data: only record the new location
    #[arg(long)]
    pub moved: bool,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}

/// The flags of `serve`, made from the table of settings.
#[derive(Debug, Default)]
pub struct ServeArguments {
    /// A TOML file with settings.
    pub config: Option<PathBuf>,
    /// Print the settings with their origins and end.
    pub print_config: bool,
    /// Settings given as flags, by name.
    pub flags: BTreeMap<String, String>,
}

impl ServeArguments {
    /// The settings of the flags, the environment and the file.
    pub fn settings(&self) -> anyhow::Result<config::Settings> {
        highwater_server::serve::settings(self.config.as_deref(), &self.flags)
    }
}

impl Args for ServeArguments {
    fn augment_args(command: Command) -> Command {
        let file = Arg::new("config").long("config").value_name("FILE").help("TOML configuration file");
        let print = Arg::new("print_config")
            .long("print-config")
            .action(clap::ArgAction::SetTrue)
            .help("Print every setting with its source and exit");
        config::keys().fold(command.arg(file).arg(print), |command, key| {
            let default = if key.default.is_empty() { "none" } else { key.default };
            let help = format!("{} [default: {default}] [env: {}]", key.help, key.variable());
            let arg =
                Arg::new(key.name).long(key.flag()).value_name(key.flag().replace('-', "_").to_uppercase()).help(help);
            command.arg(if key.is_boolean() { arg.num_args(0..=1).default_missing_value("true") } else { arg })
        })
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for ServeArguments {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let flag = |name: &str| matches.get_one::<String>(name).map(|value| (name.to_owned(), value.clone()));
        Ok(Self {
            config: matches.get_one::<String>("config").map(PathBuf::from),
            print_config: matches.get_flag("print_config"),
            flags: config::keys().filter_map(|key| flag(key.name)).collect(),
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

fn offset(text: &str) -> Result<highwater_client::From, &'static str> {
    use highwater_client::{From, Offset};
    match text.trim() {
        "-1" => Ok(From::Start),
        "now" => Ok(From::Now),
        number => number.parse().map(|at| From::At(Offset(at))).map_err(|_| "expected a whole number, -1 or now"),
    }
}

/// What can be done with a stream.
#[derive(Debug, Subcommand)]
pub enum StreamCommand {
    /// List streams; needs the admin scope
    List {
        /// Only paths that start with this; may be a URL
        prefix: Option<String>,
        #[command(flatten)]
        target: Target,
    },
    /// Create a stream
    Create {
        /// Stream URL or path
        url: String,
        /// Content type; cannot be changed later
        #[arg(long, default_value = "application/octet-stream")]
        content_type: String,
        /// Delete the stream after this many seconds without a read or write
        #[arg(long, value_name = "SECONDS", conflicts_with = "expires_at")]
        ttl: Option<u64>,
        /// Delete the stream at this time, such as 2027-01-31T18:30:00Z
        #[arg(long, value_name = "TIME")]
        expires_at: Option<String>,
        /// Create it closed
        #[arg(long)]
        closed: bool,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Create a stream that begins with the data of another, without copying it
    Fork {
        /// URL or path of the stream to fork
        source: String,
        /// URL of the new stream, or its path on the same server
        fork: String,
        /// Inherit only the data before this offset; defaults to the source's end
        #[arg(long)]
        offset: Option<u64>,
        /// Also inherit this many JSON messages, or bytes, after --offset
        #[arg(long, value_name = "COUNT", requires = "offset")]
        sub_offset: Option<u64>,
        /// Delete the fork after this long without a read or write; defaults to the source's expiry
        #[arg(long, value_name = "SECONDS", conflicts_with = "expires_at")]
        ttl: Option<u64>,
        /// Delete the fork at this time, such as 2027-01-31T18:30:00Z
        #[arg(long, value_name = "TIME")]
        expires_at: Option<String>,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// List a stream's direct forks and its source, also after it was deleted; needs the admin scope
    Forks {
        /// Stream URL or path
        url: String,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Copy a stream's data unchanged, also to another server; run it again to continue or update the copy
    Copy {
        /// URL or path of the stream to copy
        source: String,
        /// URL or path of the copy; created if missing. The same API key is used for both
        destination: String,
        /// Source offset at which the copy begins; defaults to 0, or for a new copy to the first retained byte
        #[arg(long)]
        offset: Option<u64>,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Append standard input or a file to a stream; for a JSON stream, a sequence of JSON values
    ///
    /// Piped input is appended as it arrives. A file of up to 4 MiB is appended atomically. A JSON array stands for
    /// its elements.
    Append {
        /// Stream URL or path
        url: String,
        /// File to append; defaults to standard input
        file: Option<PathBuf>,
        /// Content type of the data; defaults to the stream's
        #[arg(long)]
        content_type: Option<String>,
        /// Close the stream with this append
        #[arg(long)]
        close: bool,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Print a stream's contents; for a JSON stream, one message per line
    Read {
        /// Stream URL or path
        url: String,
        /// Start offset, -1 or now; defaults to the first retained byte
        #[arg(long, allow_negative_numbers = true, value_parser = offset)]
        offset: Option<highwater_client::From>,
        /// Make the read linearizable by confirming leadership first
        #[arg(long)]
        leader: bool,
        /// Print one JSON object per chunk, with offsets and either hex data or messages
        #[arg(long)]
        json: bool,
    },
    /// Follow a stream until it is closed; for a JSON stream, one message per line
    Tail {
        /// Stream URL or path
        url: String,
        /// Start offset, or -1 for the first retained byte; defaults to now
        #[arg(long, allow_negative_numbers = true, value_parser = offset)]
        offset: Option<highwater_client::From>,
        /// Start with the last COUNT messages, or lines of a stream that is not JSON
        #[arg(short = 'n', long, value_name = "COUNT", conflicts_with = "offset")]
        last: Option<usize>,
        /// Print one JSON object per chunk, with offsets and either hex data or messages
        #[arg(long)]
        json: bool,
    },
    /// Show a stream's incarnation ID, end offset and settings
    Head {
        /// Stream URL or path
        url: String,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Show or replace the policy that drops a stream's old data
    Retention {
        /// Stream URL or path
        url: String,
        /// Drop data that is older than this, such as 7d
        #[arg(long = "max-age", value_name = "DURATION")]
        max_age_s: Option<u64>,
        /// Keep about this much of the newest data, such as 1GiB
        #[arg(long, value_name = "SIZE")]
        max_bytes: Option<u64>,
        /// Remove the policy
        #[arg(long, conflicts_with_all = ["max_age_s", "max_bytes"])]
        off: bool,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Derive a short-lived token for a browser from your API key
    Token {
        /// Stream URL or path
        url: String,
        /// Also cover the streams below this path
        #[arg(long)]
        prefix: bool,
        /// Comma-separated scopes: read, append, create, snapshot, delete
        #[arg(long, value_delimiter = ',', default_value = "read")]
        scopes: Vec<String>,
        /// Expire after this duration, at most 24h
        #[arg(long = "expires-in", value_name = "DURATION", default_value = "15m")]
        expires_in_s: u64,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Close a stream to further appends
    Close {
        /// Stream URL or path
        url: String,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Delete a stream and its data
    Delete {
        /// Stream URL or path
        url: String,
        /// Skip the confirmation prompt
        #[arg(long)]
        yes: bool,
    },
}
