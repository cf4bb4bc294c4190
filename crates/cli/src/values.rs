//! Parses the sizes, durations and addresses in command-line arguments.

use clap::{Arg, Command};
use highwater_client::Nodes;
use std::any::TypeId;
use std::net::SocketAddr;

pub use highwater_server::units::{Invalid, SECONDS, duration, number, size, time_unit};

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
        "url" if kind == TypeId::of::<String>() => {
            arg.value_parser(|text: &str| Ok::<_, std::convert::Infallible>(url(text)))
        }
        _ if kind == TypeId::of::<Nodes>() => {
            arg.value_parser(|text: &str| Vec::from_iter(text.split(',').map(url)).join(",").parse::<Nodes>())
        }
        _ if kind == TypeId::of::<u64>() && (name.contains("bytes") || time_unit(&name).is_some()) => {
            arg.value_parser(move |text: &str| number(&name, text))
        }
        "page_size" if kind == TypeId::of::<u32>() => {
            arg.value_parser(|text: &str| u32::try_from(size(text)?).map_err(|_| Invalid::TooLarge))
        }
        _ => arg,
    }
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
    fn only_a_loopback_address_gets_a_scheme() {
        let completed = [":1/a", "localhost:1", "[::1]:1", "example.com:1", ":1@example.com"].map(url);
        assert_eq!(
            completed,
            ["http://127.0.0.1:1/a", "http://localhost:1", "http://[::1]:1", "example.com:1", ":1@example.com"]
        );
    }
}
