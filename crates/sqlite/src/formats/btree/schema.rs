//! Decodes a row of `sqlite_schema`.

use super::page::take_varint;
use crate::formats::types::PageNumber;

/// A table, index, view or trigger.
pub(super) struct Object {
    pub is_table: bool,
    /// The name of its table, in lower case.
    pub table: Vec<u8>,
    /// 0 if it has no b-tree.
    pub root: PageNumber,
    /// As an index, it may leave rows out.
    pub may_be_partial: bool,
}

impl Object {
    /// The row may be cut off in its last column.
    pub fn decode(row: &[u8]) -> Option<Self> {
        let mut types = row;
        let header_bytes = take_varint(&mut types)?;
        let mut values = row.get(usize::try_from(header_bytes).ok()?..)?;
        let mut take = || values.split_off(..value_bytes(take_varint(&mut types)?));
        let [kind, _name, table] = [take()?, take()?, take()?];
        let root = match take_varint(&mut types)? {
            // The constants 0 and 1 take no bytes.
            9 => 1,
            serial_type => {
                let bytes = values.split_off(..value_bytes(serial_type))?;
                bytes.iter().fold(0, |number: u32, byte| number << 8 | u32::from(*byte))
            }
        };
        let is_cut_off = values.len() < value_bytes(take_varint(&mut types)?);
        Some(Self {
            is_table: plain(kind) == b"table",
            table: table.to_ascii_lowercase(),
            root,
            may_be_partial: is_cut_off || memchr::memmem::find(&plain(values), b"where").is_some(),
        })
    }
}

fn value_bytes(serial_type: u64) -> usize {
    match serial_type {
        0..=4 => serial_type as usize,
        5 => 6,
        6 | 7 => 8,
        8..=11 => 0,
        _ => ((serial_type - 12) / 2) as usize,
    }
}

/// Text in lower case. Dropping zero bytes makes keywords in UTF-16 look as they do in UTF-8.
fn plain(text: &[u8]) -> Vec<u8> {
    text.iter().filter(|byte| **byte != 0).map(u8::to_ascii_lowercase).collect()
}
