//! Translates the form of an SQS Query request into the JSON request of the same action.
//!
//! A form spells out nesting in its names, as in `SendMessageBatchRequestEntry.1.MessageAttribute.2.Value.DataType`.

use super::action::Action;
use super::error::{ErrorCode, SqsError};
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// A full batch with every attribute has about 400 parameters, and six levels.
const PARAMETERS_MAX: usize = 1_024;
const LEVELS_MAX: usize = 8;

const INTEGERS: [&str; 6] = [
    "DelaySeconds",
    "MaxNumberOfMessages",
    "MaxNumberOfMessagesPerSecond",
    "MaxResults",
    "VisibilityTimeout",
    "WaitTimeSeconds",
];

#[derive(Default)]
struct Node {
    text: Option<String>,
    children: BTreeMap<String, Node>,
}

pub(super) fn action(form: &[u8]) -> Result<Action, SqsError> {
    let mut parameters = form_urlencoded::parse(form).take(PARAMETERS_MAX);
    let (_, name) = parameters.find(|(name, _)| name == "Action").ok_or_else(|| SqsError::missing("Action"))?;
    Action::named(&name)
}

pub(super) fn to_json(form: &[u8]) -> Result<Vec<u8>, SqsError> {
    // The form parser would replace such bytes, and so change a message silently.
    if percent_encoding::percent_decode(form).decode_utf8().is_err() {
        return Err(SqsError::new(ErrorCode::InvalidMessageContents, "the request must be encoded in UTF-8"));
    }
    let mut root = Node::default();
    for (index, (name, value)) in form_urlencoded::parse(form).enumerate() {
        if index == PARAMETERS_MAX {
            return Err(SqsError::invalid(format!("a request has at most {PARAMETERS_MAX} parameters")));
        }
        let mut node = &mut root;
        for level in name.splitn(LEVELS_MAX, '.') {
            node = node.children.entry(level.to_owned()).or_default();
        }
        if node.text.replace(value.into_owned()).is_some() {
            return Err(SqsError::invalid(format!("the parameter {name:.80} is repeated")));
        }
    }
    serde_json::to_vec(&root.into_value()?).map_err(|_| SqsError::unexpected())
}

impl Node {
    /// SDKs send an empty list as a parameter without a value.
    fn is_empty(&self) -> bool {
        self.children.is_empty() && self.text.as_ref().is_none_or(String::is_empty)
    }

    fn into_value(self) -> Result<Value, SqsError> {
        if let Some(text) = self.text {
            return Ok(text.into());
        }
        let mut members = Map::new();
        for (name, child) in self.children {
            let singular = name.strip_suffix('s').unwrap_or(&name);
            let (member, value) = match singular {
                "Attribute" | "MessageAttribute" | "MessageSystemAttribute" => {
                    (format!("{singular}s"), child.into_map("Name")?)
                }
                "Tag" | "tag" => ("Tags".to_owned(), child.into_map("Key")?),
                "AttributeName" | "MessageAttributeName" | "MessageSystemAttributeName" | "TagKey" => {
                    (format!("{singular}s"), child.into_list()?)
                }
                _ if name.ends_with("BatchRequestEntry") || name == "Entries" => {
                    ("Entries".to_owned(), child.into_list()?)
                }
                _ if INTEGERS.contains(&name.as_str()) => {
                    let number = child.text.and_then(|text| text.trim().parse::<i64>().ok());
                    let number = number.ok_or_else(|| SqsError::invalid(format!("{name} must be an integer")))?;
                    (name, number.into())
                }
                _ => (name, child.into_value()?),
            };
            members.insert(member, value);
        }
        Ok(members.into())
    }

    /// The items in the order of their numbers. A single item needs no number.
    fn into_items(self) -> Vec<Self> {
        let is_numbered = !self.children.is_empty() && self.children.keys().all(|name| name.parse::<u32>().is_ok());
        if !is_numbered && !self.is_empty() {
            return vec![self];
        }
        let mut items = Vec::from_iter(self.children);
        items.sort_by_key(|(number, _)| number.parse::<u32>().ok());
        items.into_iter().map(|(_, item)| item).collect()
    }

    fn into_list(self) -> Result<Value, SqsError> {
        self.into_items().into_iter().map(Self::into_value).collect()
    }

    fn into_map(self, key: &str) -> Result<Value, SqsError> {
        let mut map = Map::new();
        for mut entry in self.into_items() {
            let name = entry.children.remove(key).and_then(|name| name.text).ok_or_else(|| SqsError::missing(key))?;
            let value = entry.children.remove("Value").ok_or_else(|| SqsError::missing("Value"))?;
            if map.insert(name, value.into_value()?).is_some() {
                return Err(SqsError::invalid(format!("two entries have the same {key}")));
            }
        }
        Ok(map.into())
    }
}
