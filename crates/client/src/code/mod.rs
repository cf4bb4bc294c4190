//! The codes of databases' errors and conditions (`docs/reference/database-codes.md`).
//!
//! Decisions match on a [`Code`] or its [`Class`]. A code is text only in messages, in stored files, and in the released
//! fields that hold a string.

mod row;
mod table;
#[cfg(test)]
mod tests;

pub use row::{Class, Exit, Row};
pub use table::Code;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use table::TABLE;

/// An error or a condition that has a [`Code`].
pub trait Coded {
    /// The code to match on.
    fn kind(&self) -> Code;

    /// The class of that code.
    fn class(&self) -> Class {
        self.kind().row().class
    }
}

impl Code {
    /// The code's row of the table.
    #[must_use]
    pub fn row(self) -> &'static Row {
        &TABLE[self as usize].1
    }

    /// The code as text.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.row().name
    }

    /// The code with this name. A name that only a later release knows gives [`Self::Other`].
    #[must_use]
    pub fn named(name: &str) -> Self {
        TABLE.iter().find(|(_, row)| row.name == name).map_or(Self::Other, |(code, _)| *code)
    }

    /// The code with which a stored message begins.
    #[must_use]
    pub fn of_message(message: &str) -> Self {
        message.split_once(':').map_or(Self::Other, |(name, _)| Self::named(name))
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl Serialize for Code {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

impl<'de> Deserialize<'de> for Code {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self::named(&String::deserialize(deserializer)?))
    }
}
