//! Reads text input in bounded memory.

use std::io::{self, BufRead, BufReader, Cursor, Read};

/// The limit on a confirmation, a code or a password.
pub const LINE_BYTES_MAX: usize = 64 << 10;

/// One line of standard input, trimmed.
pub fn line() -> io::Result<String> {
    let mut line = String::new();
    io::stdin().lock().take(LINE_BYTES_MAX as u64 + 1).read_line(&mut line)?;
    check_line(&line)?;
    Ok(line.trim().to_owned())
}

pub fn check_line(line: &str) -> io::Result<()> {
    if line.len() > LINE_BYTES_MAX {
        return Err(io::Error::other("the line on standard input exceeds the limit of 64 KiB"));
    }
    Ok(())
}

/// The input as UTF-8, without a byte-order mark. Blocks until the first byte arrives.
pub fn text(input: impl Read + 'static) -> io::Result<Box<dyn Read>> {
    let (mut input, mut start) = (BufReader::new(input), Vec::new());
    let mark_bytes = match input.fill_buf()? {
        [0xef, ..] => 3,
        [0xfe | 0xff, ..] => 2,
        _ => 0,
    };
    input.by_ref().take(mark_bytes).read_to_end(&mut start)?;
    let unit = match start[..] {
        [0xff, 0xfe] => u16::from_le_bytes,
        [0xfe, 0xff] => u16::from_be_bytes,
        _ => return Ok(Box::new(Cursor::new(highwater_base::text::without_bom(start)).chain(input))),
    };
    Ok(Box::new(Utf16 { input, unit, undecoded: Vec::new(), decoded: Cursor::default() }))
}

/// Converts UTF-16 to UTF-8 as it arrives.
struct Utf16<R> {
    input: R,
    unit: fn([u8; 2]) -> u16,
    /// The start of an incomplete character.
    undecoded: Vec<u8>,
    decoded: Cursor<String>,
}

impl<R: BufRead> Read for Utf16<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let invalid =
            || io::Error::new(io::ErrorKind::InvalidData, "the input is marked as UTF-16, but is not valid UTF-16");
        while self.decoded.fill_buf()?.is_empty() {
            let arrived = self.input.fill_buf()?;
            let count = arrived.len();
            if count == 0 {
                return if self.undecoded.is_empty() { Ok(0) } else { Err(invalid()) };
            }
            self.undecoded.extend_from_slice(arrived);
            self.input.consume(count);
            let mut units = Vec::from_iter(self.undecoded.as_chunks().0.iter().copied().map(self.unit));
            // A high surrogate waits for its pair.
            units.pop_if(|unit| (0xd800..0xdc00).contains(unit));
            self.undecoded.drain(..2 * units.len());
            self.decoded = Cursor::new(String::from_utf16(&units).map_err(|_| invalid())?);
        }
        self.decoded.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utf16_is_decoded_wherever_reads_split_it() {
        let bytes = Vec::from_iter("\u{feff}a😀é".encode_utf16().flat_map(u16::to_le_bytes));
        let part = |bytes: &[u8]| Cursor::new(bytes.to_vec());
        for cut in 0..bytes.len() {
            let input = part(&bytes[..cut]).chain(part(&bytes[cut..]));
            assert_eq!(text(input).and_then(io::read_to_string).expect("text"), "a😀é");
        }
        assert!(text(part(&bytes[..6])).and_then(io::read_to_string).is_err());
    }
}
