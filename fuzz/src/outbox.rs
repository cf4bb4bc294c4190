//! A fuzz target for the parsers of a database's outbox, the table whose rows are sent as queue messages.

use highwater_disk::{Disk as _, OpenMode};
use highwater_sqlite::ffi::SqlValue;
use highwater_sqlite::outbox::machine::View;
use highwater_sqlite::outbox::message::Message;
use highwater_sqlite::outbox::schema::Stamp;
use highwater_sqlite::outbox::{detect, state};
use std::path::Path;

/// The input as a database file, as the relay's state, and as a row whose columns are separated by `|`.
pub fn sqlite_outbox(data: &[u8]) {
    let file = crate::disk_with("/fuzz/app.db", data).open(Path::new("/fuzz/app.db"), OpenMode::Read);
    drop(detect::may_have_outbox(&*file.expect("it was written"), 512));

    let source = Stamp::source_of([1; 16]);
    let json = data.get(9..).unwrap_or_default().trim_ascii_end();
    let with_checksum = [format!("{:08x} ", crc32fast::hash(json)).as_bytes(), json].concat();
    for machine in [data, &with_checksum].into_iter().filter_map(|bytes| state::decode(&source, bytes)) {
        assert_eq!(state::decode(&source, &state::encode(&source, &machine)).as_ref(), Some(&machine));
        drop(machine.next(View { now_ms: 0, changed_commit: 9, acknowledged_commit: 5, standby: false }));
    }

    let mut columns = data.split(|byte| *byte == b'|').map(column);
    drop(Message::parse(std::array::from_fn(|_| columns.next().unwrap_or(SqlValue::Null))));
    if let Some(stamp) = str::from_utf8(data).ok().and_then(Stamp::parse) {
        assert_eq!(Stamp::parse(&stamp.to_string()), Some(stamp));
    }
}

fn column(bytes: &[u8]) -> SqlValue<'_> {
    let text = str::from_utf8(bytes).unwrap_or_default();
    match (bytes, text.parse(), text.parse()) {
        ([], ..) => SqlValue::Null,
        ([0, blob @ ..], ..) => SqlValue::Blob(blob),
        (_, Ok(integer), _) => SqlValue::Integer(integer),
        (_, _, Ok(real)) => SqlValue::Real(real),
        _ => SqlValue::Text(bytes),
    }
}
