//! Prints queue and spool responses as tables.

use crate::{manage, output};
use anyhow::Result;
use serde_json::{Value, json};

const CELL_CHARS_MAX: usize = 200;

fn cell(value: &Value) -> String {
    let text = manage::text(value);
    match text.char_indices().nth(CELL_CHARS_MAX) {
        Some((end, _)) => format!("{}... (see --json)", &text[..end]),
        None => text,
    }
}

/// The fields of an object, then those of its `stats`. Lists are left to [`list`].
pub fn fields(value: &Value, json: bool) -> Result<()> {
    if json {
        return output::json(value);
    }
    let all = [value, &value["stats"]].into_iter().filter_map(Value::as_object).flatten();
    let shown = all.filter(|(name, value)| *name != "stats" && !value.is_array());
    output::table(&Vec::from_iter(shown.map(|(name, value)| (name.as_str(), cell(value)))))
}

/// One row per item. A column is a path into the item, such as `stats/ready`.
pub fn list(name: &str, items: &Value, columns: &[&str], json: bool) -> Result<()> {
    if json {
        return output::json(&json!({name: items}));
    }
    let mut columns = columns.to_vec();
    let has_binary = items.as_array().into_iter().flatten().any(|item| item["encoding"] == "base64");
    if let Some(body) = columns.iter().position(|path| *path == "body").filter(|_| has_binary) {
        columns.insert(body, "encoding");
    }
    let row =
        |item: &Value| columns.iter().map(|path| cell(path.split('/').fold(item, |at, name| &at[name]))).collect();
    let heading = Vec::from_iter(columns.iter().filter_map(|path| path.rsplit('/').next()));
    manage::columns(&heading, &Vec::from_iter(items.as_array().into_iter().flatten().map(row)))
}
