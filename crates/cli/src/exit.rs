//! Exit statuses and error reporting.

use highwater_client::code::{Code, Coded, Exit};
use highwater_client::{SetupError, UrlError};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::fmt::Display;
use std::io::ErrorKind;
use std::process::ExitCode;

pub use highwater_server::exit::{Status, status_of, usage_error, with};

/// Gives a database's error the exit status of its code.
pub fn of(error: impl Coded + Display) -> anyhow::Error {
    with(status_for(error.kind()), error.to_string())
}

/// An error whose message is its code and `text`.
pub(crate) fn coded(code: Code, text: impl Display) -> anyhow::Error {
    with(status_for(code), format!("{code}: {text}"))
}

fn status_for(code: Code) -> Status {
    match code.row().exit {
        Exit::Usage => Status::Wrong,
        Exit::NotFound => Status::NotFound,
        Exit::Later => Status::Later,
        _ => Status::Failed,
    }
}

/// What a shell reports for SIGPIPE. The signal itself stays ignored, because sockets and child processes raise it too.
const OUTPUT_CLOSED: u8 = 141;

fn output_closed() -> bool {
    let out = std::io::stdout();
    let mut polled = [PollFd::new(&out, PollFlags::empty())];
    poll(&mut polled, Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
}

/// Makes `println!` exit quietly, instead of panicking, once the reader of standard output is gone.
pub fn quiet_on_closed_output() {
    let default = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if panic.payload_as_str().is_some_and(|text| text.starts_with("failed printing to")) && output_closed() {
            std::process::exit(OUTPUT_CLOSED.into());
        }
        default(panic);
    }));
}

/// Whether the cause is that the reader of standard output is gone.
pub(crate) fn is_closed_output(error: &anyhow::Error) -> bool {
    error.downcast_ref::<std::io::Error>().is_some_and(|error| error.kind() == ErrorKind::BrokenPipe) && output_closed()
}

/// Adds a sentence, and keeps the exit status.
pub(crate) fn with_advice(error: &anyhow::Error, advice: &str) -> anyhow::Error {
    with(status_of(error).unwrap_or(Status::Failed), format!("{}. {advice}", with_causes(error)))
}

/// Prints the error and its causes on standard error, and returns the exit status.
pub fn report(error: &anyhow::Error) -> ExitCode {
    if is_closed_output(error) {
        return ExitCode::from(OUTPUT_CLOSED);
    }
    eprintln!("highwater: {}", with_causes(error));
    let default = if error.is::<SetupError>() || error.is::<UrlError>() { Status::Wrong } else { Status::Failed };
    let status = status_of(error).unwrap_or(default);
    ExitCode::from(status as u8)
}

/// Leaves out each cause that the error above it has already quoted.
pub fn with_causes(error: &anyhow::Error) -> String {
    let mut text = error.to_string();
    for cause in error.chain().skip(1).map(|cause| format!(": {cause}")) {
        if !text.contains(&cause) {
            text += &cause;
        }
    }
    text
}

/// Whether an error ends the program with `status`.
pub fn is(error: &anyhow::Error, status: Status) -> bool {
    status_of(error) == Some(status)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cause_is_printed_once() {
        let error = SetupError::CaUnreadable { path: "ca.pem".into(), source: std::io::Error::other("gone") };
        assert_eq!(
            with_causes(&anyhow::Error::from(error).context("no client")),
            "no client: cannot read the certificates in ca.pem: gone; check HIGHWATER_CA_FILE"
        );
    }
}
