//! Translates the JSON output of an SQS action into the XML response of the Query protocol.

use highwater_queue::Content;
use quick_xml::Writer;
use quick_xml::escape::escape;
use quick_xml::events::{BytesDecl, BytesText, Event};
use serde_json::{Value, json};
use std::io;

const NAMESPACE: &str = "http://queue.amazonaws.com/doc/2012-11-05/";

/// Whether XML 1.0 can carry a character. SQS allows no others.
pub(super) fn is_allowed(character: char) -> bool {
    matches!(character, '\t' | '\n' | '\r' | ' '..='\u{fffd}' | '\u{10000}'..)
}

fn replace_forbidden(text: &str) -> String {
    text.replace(|character| !is_allowed(character), "\u{fffd}")
}

/// Adapts a message that the native API has stored, before its digests are computed. A body that XML cannot carry is
/// then delivered in base64.
pub(super) fn adapt(content: &mut Content) {
    content.binary |= str::from_utf8(&content.body).is_ok_and(|text| !text.chars().all(is_allowed));
    let attributes = content.attributes.iter().map(|(name, value)| (replace_forbidden(name), replace_forbidden(value)));
    content.attributes = attributes.collect();
}

pub(super) fn response(action: &str, output: Value, request_id: u64) -> Vec<u8> {
    let mut members = json!({ "ResponseMetadata": { "RequestId": request_id } });
    members[format!("{action}Result")] = output;
    document(action, &members)
}

/// A document whose root is `action`, followed by `Response`.
pub(super) fn document(action: &str, members: &Value) -> Vec<u8> {
    let mut writer = Writer::new(Vec::new());
    let written = writer.write_event(Event::Decl(BytesDecl::new("1.0", Some("UTF-8"), None))).and_then(|()| {
        let root = writer.create_element(format!("{action}Response")).with_attribute(("xmlns", NAMESPACE));
        root.write_inner_content(|writer| write_members(writer, action, members)).map(drop)
    });
    written.expect("a vector takes any bytes");
    writer.into_inner()
}

/// Lists and maps have no element of their own, only one for each entry.
fn write_members(writer: &mut Writer<Vec<u8>>, action: &str, object: &Value) -> io::Result<()> {
    for (member, value) in object.as_object().into_iter().flatten() {
        match (member.as_str(), value) {
            ("Attributes" | "MessageAttributes" | "Tags", Value::Object(map)) => {
                let key = if member == "Tags" { "Key" } else { "Name" };
                for (name, value) in map {
                    write_element(writer, action, member.trim_end_matches('s'), &json!({ key: name, "Value": value }))?;
                }
            }
            (_, Value::Array(items)) => {
                let name = match member.as_str() {
                    "Messages" => "Message",
                    "QueueUrls" | "queueUrls" => "QueueUrl",
                    "Failed" => "BatchResultErrorEntry",
                    _ => &format!("{action}ResultEntry"),
                };
                for item in items {
                    write_element(writer, action, name, item)?;
                }
            }
            (_, Value::Null) => {}
            _ => write_element(writer, action, member, value)?,
        }
    }
    Ok(())
}

fn write_element(writer: &mut Writer<Vec<u8>>, action: &str, name: &str, value: &Value) -> io::Result<()> {
    let element = writer.create_element(name);
    let text = match value {
        Value::Object(_) => {
            return element.write_inner_content(|writer| write_members(writer, action, value)).map(drop);
        }
        // This also escapes a carriage return, which a parser would turn into a line feed.
        Value::String(text) => escape(replace_forbidden(text)).into_owned(),
        other => other.to_string(),
    };
    element.write_text_content(BytesText::from_escaped(text)).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn carriage_return_and_markup_in_a_body_are_escaped() {
        let xml = String::from_utf8(document("Test", &json!({ "Body": "a\r\n<b>&#13;" }))).expect("UTF-8");
        assert!(xml.contains("<Body>a&#13;\n&lt;b&gt;&amp;#13;</Body>"), "{xml}");
    }
}
