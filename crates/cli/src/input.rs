//! Text input that may start with a byte-order mark.

use std::io::{self, BufRead as _, BufReader, Cursor, Read};

/// UTF-16 is converted in memory.
const UTF16_BYTES_MAX: u64 = 256 << 20;

/// The input as UTF-8, without a mark. Blocks until the first byte arrives.
pub fn text(input: impl Read + 'static) -> io::Result<Box<dyn Read>> {
    let (mut input, mut start) = (BufReader::new(input), Vec::new());
    if matches!(input.fill_buf()?, [0xef | 0xfe | 0xff, ..]) {
        input.by_ref().take(3).read_to_end(&mut start)?;
    }
    if matches!(start[..], [0xff, 0xfe, ..] | [0xfe, 0xff, ..])
        && input.by_ref().take(UTF16_BYTES_MAX).read_to_end(&mut start)? as u64 == UTF16_BYTES_MAX
    {
        return Err(io::Error::other("UTF-16 input is limited to 256 MiB; convert it to UTF-8"));
    }
    Ok(Box::new(Cursor::new(highwater_base::text::without_bom(start)).chain(input)))
}
