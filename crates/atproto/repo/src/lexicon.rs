//! Lexicon schemas, and validation of records against them.
//!
//! Source: atproto Lexicon specification.

mod schema;
mod validate;

pub use schema::Document;
pub use validate::Invalid;

use crate::Value;
use schema::{Definitions, Schema};

/// A set of lexicons.
#[derive(Debug, Clone, Default)]
pub struct Catalog(Definitions);

impl Catalog {
    /// Adds a lexicon, replacing definitions of the same names.
    pub fn add(&mut self, document: Document) {
        self.0.extend(document.definitions);
    }

    /// The first reference that a record type needs and no lexicon defines, with the definition that contains it.
    #[must_use]
    pub fn unresolved(&self) -> Option<(&str, &str)> {
        let mut open: Vec<_> = self.0.iter().filter(|(_, schema)| matches!(schema, Schema::Record { .. })).collect();
        let mut seen = std::collections::BTreeSet::new();
        while let Some((name, schema)) = open.pop() {
            for target in schema.references().into_iter().filter(|target| seen.insert(*target)) {
                match self.0.get_key_value(target) {
                    Some(definition) => open.push(definition),
                    None => return Some((target, name)),
                }
            }
        }
        None
    }

    /// Validates a record, or returns `None` if the collection has no schema. An absent `rkey` stands for a new TID.
    #[must_use]
    pub fn validate(&self, collection: &str, rkey: Option<&str>, value: &Value) -> Option<Result<(), Invalid>> {
        let Schema::Record { key, record } = self.0.get(collection)? else { return None };
        Some(validate::key(key, rkey).and_then(|()| validate::value(&self.0, record, value)))
    }
}
