//! Advice for a user who has only a bucket, and whose command line has named a server.

use crate::addresses::{DEFAULT_SERVER, Operand, is_server};
use clap::ArgMatches;
use std::io::ErrorKind;
use std::net::TcpStream;
use std::time::Duration;

const CONNECT_TIMEOUT: Duration = Duration::from_millis(200);

/// The name of a command that a bucket's user may try, and the URL at which it works.
fn target(matches: &ArgMatches) -> Option<(&str, &str)> {
    let (name, own) = match matches.subcommand()? {
        ("db", db) => db.subcommand()?,
        tool @ ("protect" | "status" | "ls", _) => tool,
        _ => return None,
    };
    let text = |id| own.try_get_one::<String>(id).ok().flatten();
    let operand = |id| own.try_get_one::<Operand>(id).ok().flatten();
    let operand = operand("url")
        .or(operand("file"))
        .filter(|it| name == "protect" || (name == "ls" && !it.path.exists()) || it.is_whole_url());
    Some((name, text("server").or(text("url")).or(operand.map(|it| &it.url))?))
}

/// The command still waits for the server, which may be starting.
pub(crate) fn before_waiting(matches: &ArgMatches) {
    let Some((name, _)) = target(matches).filter(|(_, url)| url.starts_with(DEFAULT_SERVER)) else { return };
    let advice = match name {
        "status" | "list" => {
            "Without a server, use `highwater status PATH`, `highwater db status URL` or `highwater ls URL`"
        }
        "protect" | "restore" | "ls" => "A bucket's URL begins with s3://, gs://, az:// or file:///",
        _ => return,
    };
    let address = DEFAULT_SERVER.trim_start_matches("http://").parse().expect("the default has an IP address");
    if TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).is_err_and(|it| it.kind() == ErrorKind::ConnectionRefused)
    {
        eprintln!("highwater: waiting for a server at {DEFAULT_SERVER}. {advice}");
    }
}

pub(crate) fn after_failure(matches: &ArgMatches) {
    let Some((name, url)) = target(matches).filter(|(_, url)| is_server(url)) else { return };
    let origin = Vec::from_iter(url.split('/').take(3)).join("/");
    let is_expected = matches!(name, "status" | "list" | "ls") && url.trim_end_matches('/') == origin;
    if !is_expected {
        eprintln!(
            "highwater: an HTTP URL names a Highwater server. For a bucket, give s3://BUCKET/PATH, and set its \
             endpoint, such as AWS_ENDPOINT_URL={origin}"
        );
    }
}
