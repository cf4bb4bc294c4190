//! The Lexicon schema language.

use crate::syntax::{is_nsid, is_record_key};
use serde::Deserialize;
use std::collections::BTreeMap;

/// Schemas by full name: `nsid` for a main definition, otherwise `nsid#name`.
pub(super) type Definitions = BTreeMap<String, Schema>;

/// One well-formed lexicon file. Create it by deserializing.
#[derive(Debug, Clone, Deserialize)]
#[serde(try_from = "File")]
pub struct Document {
    id: String,
    pub(super) definitions: Definitions,
}

impl Document {
    /// Its NSID.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }
}

#[derive(Deserialize)]
struct File {
    lexicon: u32,
    id: String,
    defs: Definitions,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(tag = "type", rename_all = "kebab-case", rename_all_fields = "camelCase")]
pub(super) enum Schema {
    Null,
    Boolean {
        r#const: Option<bool>,
    },
    Integer {
        minimum: Option<i64>,
        maximum: Option<i64>,
        r#enum: Option<Vec<i64>>,
        r#const: Option<i64>,
    },
    String(Text),
    Bytes {
        min_length: Option<usize>,
        max_length: Option<usize>,
    },
    CidLink,
    Blob {
        accept: Option<Vec<String>>,
        max_size: Option<i64>,
    },
    Array {
        items: Box<Schema>,
        min_length: Option<usize>,
        max_length: Option<usize>,
    },
    Object(Object),
    Ref {
        r#ref: String,
    },
    Union {
        refs: Vec<String>,
        closed: Option<bool>,
    },
    Unknown,
    Token,
    Record {
        key: String,
        record: Box<Schema>,
    },
    /// A primary type that describes no stored data.
    #[serde(rename = "query", alias = "procedure", alias = "subscription", alias = "permission-set")]
    Endpoint,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Text {
    pub format: Option<Format>,
    pub min_length: Option<usize>,
    pub max_length: Option<usize>,
    pub min_graphemes: Option<usize>,
    pub max_graphemes: Option<usize>,
    pub r#enum: Option<Vec<String>>,
    pub r#const: Option<String>,
}

#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Format {
    AtIdentifier,
    AtUri,
    Cid,
    Datetime,
    Did,
    Handle,
    Language,
    Nsid,
    RecordKey,
    Tid,
    Uri,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct Object {
    pub properties: BTreeMap<String, Schema>,
    pub required: Vec<String>,
    pub nullable: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
enum Malformed {
    #[error("lexicon version {0} is not supported")]
    Version(u32),
    #[error("the id {0:?} is not an NSID")]
    Id(String),
    #[error("definition {0}: {1}")]
    Definition(String, Box<Self>),
    #[error("{0:?} is not a valid reference")]
    Reference(String),
    #[error("the key {0:?} must be tid, nsid, any or literal:<key>")]
    Key(String),
    #[error("ref, union and unknown are field types")]
    FieldType,
    #[error("a primary type must be named main")]
    NotMain,
    #[error("a record must be an object")]
    RecordType,
    #[error("a field cannot be a token or a primary type")]
    NotFieldType,
}

impl TryFrom<File> for Document {
    type Error = Malformed;

    fn try_from(File { lexicon, id, defs }: File) -> Result<Self, Malformed> {
        if lexicon != 1 {
            return Err(Malformed::Version(lexicon));
        }
        if !is_nsid(&id) {
            return Err(Malformed::Id(id));
        }
        let mut definitions = Definitions::new();
        for (name, mut schema) in defs {
            schema.link_definition(&id, &name).map_err(|why| Malformed::Definition(name.clone(), Box::new(why)))?;
            definitions.insert(full_name(&id, &format!("#{name}"))?, schema);
        }
        Ok(Self { id, definitions })
    }
}

fn full_name(id: &str, reference: &str) -> Result<String, Malformed> {
    let (nsid, name) = reference.split_once('#').unwrap_or((reference, "main"));
    let nsid = if reference.starts_with('#') { id } else { nsid };
    if !is_nsid(nsid) || name.is_empty() || name.contains('#') {
        return Err(Malformed::Reference(reference.to_owned()));
    }
    Ok(if name == "main" { nsid.to_owned() } else { format!("{nsid}#{name}") })
}

impl Schema {
    fn link_definition(&mut self, id: &str, name: &str) -> Result<(), Malformed> {
        match self {
            // This also means that every reference descends into the value, so validation terminates.
            Self::Ref { .. } | Self::Union { .. } | Self::Unknown => Err(Malformed::FieldType),
            Self::Record { .. } | Self::Endpoint if name != "main" => Err(Malformed::NotMain),
            Self::Record { key, record } => {
                if !["tid", "nsid", "any"].contains(&key.as_str())
                    && !key.strip_prefix("literal:").is_some_and(is_record_key)
                {
                    return Err(Malformed::Key(key.clone()));
                }
                if matches!(**record, Self::Object(_)) { record.link(id) } else { Err(Malformed::RecordType) }
            }
            Self::Endpoint | Self::Token => Ok(()),
            field => field.link(id),
        }
    }

    /// Checks a field type and makes its references absolute.
    fn link(&mut self, id: &str) -> Result<(), Malformed> {
        let absolute = |target: &mut String| full_name(id, target).map(|name| *target = name);
        match self {
            Self::Ref { r#ref } => absolute(r#ref),
            Self::Union { refs, .. } => refs.iter_mut().try_for_each(absolute),
            Self::Array { items, .. } => items.link(id),
            Self::Object(object) => object.properties.values_mut().try_for_each(|field| field.link(id)),
            Self::Record { .. } | Self::Endpoint | Self::Token => Err(Malformed::NotFieldType),
            _ => Ok(()),
        }
    }

    pub fn references(&self) -> Vec<&String> {
        match self {
            Self::Ref { r#ref } => vec![r#ref],
            Self::Union { refs, .. } => refs.iter().collect(),
            Self::Array { items: inner, .. } | Self::Record { record: inner, .. } => inner.references(),
            Self::Object(object) => object.properties.values().flat_map(Self::references).collect(),
            _ => Vec::new(),
        }
    }
}
