//! Gives every client command the same way to name its server (`--url` or `HIGHWATER_URL`), and expands short stream
//! paths to URLs.
//!
//! A positional argument's parser cannot see `--url`, so the command line is parsed twice. The first pass finds the
//! server.

use crate::values;
use clap::builder::{OsStringValueParser, PathBufValueParser, TypedValueParser as _};
use clap::{Arg, ArgMatches, Command};
pub use highwater_protect::names::below;
use std::any::TypeId;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

const STREAM_ROOT: &str = "/v1/stream/";
pub(crate) const DEFAULT_SERVER: &str = "http://127.0.0.1:4437";
const SERVER: &str = "server_url";

/// The groups whose commands take stream URLs.
const STREAM_GROUPS: [&str; 2] = ["stream", "db"];
/// The commands whose positional argument is the server.
const SERVER_COMMANDS: [&str; 3] = ["health", "db list", "pds follow"];

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Swapped {
    #[error(
        "this looks like a file. A local folder as the bucket is file:///ABSOLUTE/PATH. Check the order of the arguments, or give the stream's whole URL"
    )]
    FileForStream,
    #[error("this is a URL, but a file belongs here. Check the order of the arguments")]
    UrlForFile,
}

/// An argument that may name a local path or a stream, read both ways.
#[derive(Debug, Clone)]
pub struct Operand {
    pub path: PathBuf,
    pub url: String,
}

impl From<OsString> for Operand {
    fn from(text: OsString) -> Self {
        Self { url: text.to_string_lossy().into_owned(), path: text.into() }
    }
}

impl Operand {
    /// Whether it cannot be meant as a path.
    pub fn is_whole_url(&self) -> bool {
        file(values::url(&self.path.to_string_lossy()).into()).is_err()
    }
}

fn is_operand(arg: &Arg) -> bool {
    arg.get_value_parser().type_id() == TypeId::of::<Operand>()
}

/// Adds `--url` to the commands that name their server in a positional argument.
pub fn add_flag(command: Command) -> Command {
    values::map_commands(command, &|name, command| {
        let has_flag = command.get_arguments().any(|arg| arg.get_long() == Some("url"));
        let takes_streams = command.get_positionals().any(|arg| is_stream(name, arg) || is_operand(arg));
        if has_flag || !(takes_streams || name == "backup" || SERVER_COMMANDS.contains(&name)) {
            return command;
        }
        let help = if takes_streams { "Server URL, for streams that are given as paths" } else { "Server URL" };
        let flag = Arg::new(SERVER).long("url").value_name("URL").env("HIGHWATER_URL").default_value(DEFAULT_SERVER);
        command.arg(flag.help(help))
    })
}

/// The server that the flag of [`add_flag`] names, if the command has that flag.
pub fn server(matches: &ArgMatches) -> Option<String> {
    match matches.subcommand() {
        Some((_, matches)) => server(matches),
        None => {
            let url = matches.try_get_one::<String>(SERVER).ok()??;
            Some(values::url(url).trim_end_matches('/').to_owned())
        }
    }
}

/// Makes the positional arguments of every command refer to `server`.
pub fn resolve(command: Command, server: &'static str) -> Command {
    values::map_commands(command, &|name, command| {
        let has_file = command.get_positionals().any(|arg| arg.get_id() == "file");
        command.mut_args(|arg| match arg.get_id().as_str() {
            id if is_operand(&arg) => {
                let beside_file = has_file && id != "file";
                let read = move |path: PathBuf| {
                    stream(&path.to_string_lossy(), server, beside_file).map(|url| Operand { path, url })
                };
                arg.value_parser(OsStringValueParser::new().map(PathBuf::from).try_map(read))
            }
            "url" if name == "db list" => {
                arg.env(None).default_value(server).value_parser(move |text: &str| prefix(text, server))
            }
            "url" if SERVER_COMMANDS.contains(&name) => arg.env(None).default_value(server),
            "file" if arg.is_positional() && is_stream_group(name) => {
                arg.value_parser(PathBufValueParser::new().try_map(file))
            }
            "also" => arg.value_parser(move |text: &str| {
                let (url, path) = stream_and_file(text)?;
                anyhow::Ok((stream(&url, server, true)?, file(path)?))
            }),
            _ if is_stream(name, &arg) => arg.value_parser(move |text: &str| stream(text, server, has_file)),
            _ => arg,
        })
    })
}

/// Splits `URL=FILE`.
pub fn stream_and_file(text: &str) -> anyhow::Result<(String, PathBuf)> {
    match text.split_once('=') {
        Some((url, file)) if !url.is_empty() && !file.is_empty() => Ok((url.to_owned(), file.into())),
        _ => anyhow::bail!("expected URL=FILE, such as shop/cache=cache.db"),
    }
}

fn is_stream_group(command: &str) -> bool {
    command == "protect" || command.split_once(' ').is_some_and(|(group, _)| STREAM_GROUPS.contains(&group))
}

fn is_stream(command: &str, arg: &Arg) -> bool {
    // The path of a new branch, like that of a fork, is resolved against its source's server.
    let is_branch = command == "db branch" && arg.get_id() == "url";
    let names_stream = ["url", "source", "destination"].contains(&arg.get_id().as_str());
    arg.is_positional() && names_stream && is_stream_group(command) && !SERVER_COMMANDS.contains(&command) && !is_branch
}

/// A stream's URL, from a URL or from a path as `stream list` prints it.
fn stream(text: &str, server: &str, beside_file: bool) -> Result<String, Swapped> {
    let text = values::url(text);
    if text.starts_with(STREAM_ROOT) {
        return Ok(format!("{server}{text}"));
    }
    let first = text.split('/').next().unwrap_or_default();
    // With one slash missing, a URL would pass for a path, and its password be sent as one.
    let has_password = first.ends_with(':') && highwater_client::redact::credentials(&text).is_some();
    if text.is_empty() || has_port(&text) || has_password || text.contains("://") || text.contains(STREAM_ROOT) {
        // The command checks it, and says what is wrong.
        return Ok(text);
    }
    if beside_file && is_file_name(&text) {
        return Err(Swapped::FileForStream);
    }
    Ok(stream_url(&text, server))
}

/// Whether it begins as `example.com:4437` does.
pub(crate) fn has_port(text: &str) -> bool {
    let first = text.split('/').next().unwrap_or_default();
    first.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok())
}

/// Whether it is an HTTP address that names no stream.
pub(crate) fn is_server(text: &str) -> bool {
    let url = values::url(text);
    (url.starts_with("http://") || url.starts_with("https://")) && !url.contains(STREAM_ROOT)
}

/// The URL of the stream at a path.
pub fn stream_url(path: &str, server: &str) -> String {
    below(&format!("{server}{STREAM_ROOT}"), path)
}

/// Like [`stream`], but a final slash limits the prefix to whole segments.
fn prefix(text: &str, server: &str) -> Result<String, Swapped> {
    let url = stream(text, server, false)?;
    Ok(if text.ends_with('/') && !url.ends_with('/') { url + "/" } else { url })
}

pub fn has_database_extension(text: &str) -> bool {
    [".db", ".sqlite", ".sqlite3"].iter().any(|extension| text.ends_with(extension))
}

fn is_file_name(text: &str) -> bool {
    let has_extension = has_database_extension(text);
    let is_local = text.starts_with("./") || text.starts_with("../");
    is_local || Path::new(text).is_file() || (has_extension && (text.starts_with('/') || !text.contains('/')))
}

fn file(path: PathBuf) -> Result<PathBuf, Swapped> {
    // Also a driver's URL, such as sqlite:///app.db, which would become a directory that no program uses.
    let has_scheme = path.to_string_lossy().split_once("://").is_some_and(|(scheme, _)| !scheme.contains('/'));
    if has_scheme || path.starts_with("http:") || path.starts_with("https:") {
        return Err(Swapped::UrlForFile);
    }
    Ok(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_is_expanded_and_never_confused_with_a_host() {
        let resolve = |text| stream(text, "http://server", true);
        for (text, url) in [
            ("shop/orders", "http://server/v1/stream/shop/orders"),
            ("/shop/a b?%/", "http://server/v1/stream/shop/a%20b%3F%25"),
            ("/v1/stream/shop/a%20b", "http://server/v1/stream/shop/a%20b"),
            ("apps/main.db", "http://server/v1/stream/apps/main.db"),
            (":1/v1/stream/a", "http://127.0.0.1:1/v1/stream/a"),
            ("example.com/v1/stream/a", "example.com/v1/stream/a"),
            ("example.com:1/a", "example.com:1/a"),
        ] {
            assert_eq!(resolve(text).as_deref(), Ok(url));
        }
        for text in ["app.db", "./app", "/data/app.sqlite3"] {
            assert!(resolve(text).is_err(), "{text}");
        }
    }
}
