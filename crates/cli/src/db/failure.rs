//! The exit status for an error of the `protect` crate.

use crate::exit::{self, Status};
use highwater_protect::Error;

pub(super) fn failure(error: Error) -> anyhow::Error {
    match error {
        Error::Usage(_) => exit::with(Status::Wrong, error.to_string()),
        _ => exit::of(error),
    }
}
