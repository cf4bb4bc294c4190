//! Parses the sizes, durations and addresses in command-line arguments.

use clap::{Arg, Command};
use highwater_client::Nodes;
use std::any::TypeId;
use std::net::SocketAddr;

/// Chooses every argument's parser from its name and type, so that all commands accept the same units.
pub fn apply(command: Command) -> Command {
    command.mut_args(parser).mut_subcommands(apply)
}

/// Changes every command. `change` gets its name, such as `queue create`.
pub fn map_commands(command: Command, change: &dyn Fn(&str, Command) -> Command) -> Command {
    fn visit(parent: &str, command: Command, change: &dyn Fn(&str, Command) -> Command) -> Command {
        let name = format!("{parent}{}", command.get_name());
        change(&name, command).mut_subcommands(|child| visit(&format!("{name} "), child, change))
    }
    command.mut_subcommands(|child| visit("", child, change))
}

fn parser(arg: Arg) -> Arg {
    let (name, kind) = (arg.get_id().to_string(), arg.get_value_parser().type_id());
    match name.as_str() {
        "url" if kind == TypeId::of::<String>() => arg.value_parser(|text: &str| Ok::<_, String>(url(text))),
        _ if kind == TypeId::of::<Nodes>() => {
            arg.value_parser(|text: &str| Vec::from_iter(text.split(',').map(url)).join(",").parse::<Nodes>())
        }
        _ if kind == TypeId::of::<u64>() && (name.contains("bytes") || time_unit(&name).is_some()) => {
            arg.value_parser(move |text: &str| number(&name, text))
        }
        "page_size" if kind == TypeId::of::<u32>() => {
            arg.value_parser(|text: &str| u32::try_from(size(text)?).map_err(|error| error.to_string()))
        }
        _ => arg,
    }
}

/// A whole number, or a size or duration if `name` has such a unit.
pub fn number(name: &str, text: &str) -> Result<u64, String> {
    text.trim().parse().or_else(|_| match time_unit(name) {
        _ if name.contains("bytes") => size(text),
        Some(unit) => duration(text, unit),
        None => Err("expected a whole number".to_owned()),
    })
}

/// A unit's name and its milliseconds.
type Unit = (&'static str, u128);

pub const SECONDS: Unit = ("seconds", 1_000);

fn time_unit(name: &str) -> Option<Unit> {
    match name.rsplit('_').next()? {
        "ms" => Some(("milliseconds", 1)),
        "seconds" | "s" | "ttl" | "wait" => Some(SECONDS),
        "hours" => Some(("hours", 3_600_000)),
        "days" => Some(("days", 86_400_000)),
        _ => None,
    }
}

pub fn duration(text: &str, (unit, unit_ms): Unit) -> Result<u64, String> {
    // The library reads M as months, where people may mean minutes.
    let parsed = humantime::parse_duration(text.trim()).ok().filter(|_| !text.contains('M'));
    let (ns, unit_ns) =
        (parsed.ok_or("expected a duration such as 45s, 1h30m or 90d")?.as_nanos(), unit_ms * 1_000_000);
    u64::try_from(ns / unit_ns).ok().filter(|_| ns % unit_ns == 0).ok_or(format!("expected a whole number of {unit}"))
}

fn size(text: &str) -> Result<u64, String> {
    // "1.000" may mean a thousand, and would be read as one byte.
    let ambiguous = text.contains('.') && !text.contains(char::is_alphabetic);
    let parsed = parse_size::parse_size(text.trim()).ok().filter(|_| !ambiguous);
    parsed.ok_or_else(|| "expected a size such as 65536, 64MB or 64 MiB".to_owned())
}

/// Completes `:4437` and `localhost:4437`. Another host needs its scheme, so that no key is sent in clear by a guess.
pub fn url(text: &str) -> String {
    let text = text.trim();
    match text.split('/').next().unwrap_or_default() {
        host if host.strip_prefix(':').is_some_and(|port| port.parse::<u16>().is_ok()) => {
            format!("http://127.0.0.1{text}")
        }
        host if host
            .replace("localhost:", "127.0.0.1:")
            .parse::<SocketAddr>()
            .is_ok_and(|to| to.ip().is_loopback()) =>
        {
            format!("http://{text}")
        }
        _ => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_takes_the_units_of_its_name() {
        for (name, text, expected) in [
            ("log_bytes_max", "64MB", Some(64_000_000)),
            ("log_bytes_max", " 1.5 gib", Some(3 << 29)),
            ("log_bytes_max", "1.000", None),
            ("log_bytes_max", "1,5GB", None),
            ("log_bytes_max", "99EiB", None),
            ("lease_seconds", "1h30m", Some(5_400)),
            ("timeout_s", "30", Some(30)),
            ("ttl", "500ms", None),
            ("ttl", "5M", None),
            ("pds.events_hours", "3 days", Some(72)),
            ("pds.events_hours", "90m", None),
            ("groups", "1k", None),
        ] {
            assert_eq!(number(name, text).ok(), expected, "{name} = {text}");
        }
    }

    #[test]
    fn only_a_loopback_address_gets_a_scheme() {
        let completed = [":1/a", "localhost:1", "[::1]:1", "example.com:1", ":1@example.com"].map(url);
        assert_eq!(
            completed,
            ["http://127.0.0.1:1/a", "http://localhost:1", "http://[::1]:1", "example.com:1", ":1@example.com"]
        );
    }
}
