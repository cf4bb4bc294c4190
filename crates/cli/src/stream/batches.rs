//! Splits the input of `stream append` into request bodies as it arrives.

use anyhow::{Result, anyhow};
use serde_json::Deserializer;
use serde_json::value::RawValue;
use std::cell::Cell;
use std::io::{self, BufReader, Read};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::{Duration, Instant};

/// A body ends at this size, or with the JSON message that crosses it.
const BODY_BYTES: usize = 4 << 20;

/// The limit on one JSON value, which is parsed in memory. No request could hold a larger one.
const VALUE_BYTES_MAX: usize = highwater_base::limits::REQUEST_BYTES_MAX as usize;

/// Input is passed on in chunks of this size, which bounds what waits for a slow server.
const CHUNK_BYTES: usize = 64 << 10;

/// How long piped input waits for more, so that the output of a quick command is one atomic append.
pub const PIPE_LINGER: Duration = Duration::from_millis(100);

struct Chunk {
    bytes: Vec<u8>,
    /// Whether the next chunk has more of the same JSON value.
    continues: bool,
}

pub struct Batches {
    chunks: Receiver<Result<Chunk>>,
    json: bool,
    linger: Duration,
    /// Whether the last body returned reached the end of the input.
    pub ended: bool,
}

impl Batches {
    pub fn new(input: impl Read + Send + 'static, json: bool, linger: Duration) -> Self {
        let (sender, chunks) = sync_channel(64);
        std::thread::spawn(move || {
            if let Err(error) = if json { read_messages(input, &sender) } else { read_bytes(input, &sender) } {
                drop(sender.send(Err(error)));
            }
        });
        Self { chunks, json, linger, ended: false }
    }

    /// The next body. It is empty only at the end of the input.
    pub fn next(&mut self) -> Result<Vec<u8>> {
        let (mut body, mut begun) = (Vec::new(), None::<Instant>);
        while body.len() < BODY_BYTES && !self.ended {
            let wait = begun.map_or(Duration::MAX, |begun| self.linger.saturating_sub(begun.elapsed()));
            match self.chunks.recv_timeout(wait) {
                Ok(chunk) => {
                    if self.json {
                        body.push(if begun.is_none() { b'[' } else { b',' });
                    }
                    let mut chunk = chunk?;
                    body.append(&mut chunk.bytes);
                    while chunk.continues {
                        chunk = self.chunks.recv()??;
                        body.append(&mut chunk.bytes);
                    }
                    begun.get_or_insert_with(Instant::now);
                }
                Err(RecvTimeoutError::Timeout) => break,
                Err(RecvTimeoutError::Disconnected) => self.ended = true,
            }
        }
        if self.json && begun.is_some() {
            body.push(b']');
        }
        Ok(body)
    }
}

fn read_bytes(mut input: impl Read, chunks: &SyncSender<Result<Chunk>>) -> Result<()> {
    let mut buffer = vec![0; CHUNK_BYTES];
    while let length @ 1.. = input.read(&mut buffer)? {
        chunks.send(Ok(Chunk { bytes: buffer[..length].to_vec(), continues: false }))?;
    }
    Ok(())
}

/// Fails once too much has been read since the count was last reset.
struct ValueLimit<'a, R> {
    input: R,
    count: &'a Cell<usize>,
}

impl<R: Read> Read for ValueLimit<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        // One byte past the limit would double the parser's buffer.
        let length = buffer.len().min(VALUE_BYTES_MAX - self.count.get());
        if length == 0 {
            return Err(io::Error::other("a JSON value exceeds the limit of 32 MiB; write one message per line"));
        }
        let count = self.input.read(&mut buffer[..length])?;
        self.count.set(self.count.get() + count);
        Ok(count)
    }
}

/// An array stands for its elements, as it does in the body of an append.
fn read_messages(input: impl Read + 'static, chunks: &SyncSender<Result<Chunk>>) -> Result<()> {
    let count = Cell::new(0);
    let input = ValueLimit { input: crate::input::text(input)?, count: &count };
    let texts = Deserializer::from_reader(BufReader::new(input)).into_iter::<Box<RawValue>>();
    let mut has_array = false;
    let mut warned = false;
    for (index, text) in texts.enumerate() {
        let text = match text {
            Ok(text) => text,
            Err(error) if error.is_io() => return Err(io::Error::from(error).into()),
            Err(error) => return Err(anyhow!(error).context("this is a JSON stream, but the input is not valid JSON")),
        };
        count.set(0);
        let text = text.get().trim();
        has_array |= text.starts_with('[');
        // One array is a batch. Among other values it may be a message, as in the output of `stream read`.
        if has_array && index > 0 && !warned {
            warned = true;
            eprintln!(
                "highwater: each array's elements become separate messages; `highwater stream copy` keeps arrays whole"
            );
        }
        let inner = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')).unwrap_or(text).trim();
        let mut parts = inner.as_bytes().chunks(CHUNK_BYTES);
        while let Some(part) = parts.next() {
            chunks.send(Ok(Chunk { bytes: part.to_vec(), continues: parts.len() > 0 }))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batches(input: &str) -> Batches {
        Batches::new(std::io::Cursor::new(input.to_owned()), true, Duration::MAX)
    }

    #[test]
    fn texts_become_arrays_of_messages() {
        for (input, body) in [
            ("", ""),
            (" [] \n [ ]", ""),
            ("\u{feff}1 \"a\" {\"b\": 1.0}\r\n", "[1,\"a\",{\"b\": 1.0}]"),
            ("[1, [2]]\n[]\n3", "[1, [2],3]"),
        ] {
            assert_eq!(batches(input).next().expect("JSON"), body.as_bytes(), "{input}");
        }
        assert!(batches("1 x").next().is_err());
    }

    #[test]
    fn a_long_input_becomes_several_appends() {
        let mut batches = batches(&format!("\"{}\"\n", "x".repeat(1 << 20)).repeat(6));
        assert_eq!(
            [(); 2].map(|()| (batches.next().expect("JSON").len() >> 20, batches.ended)),
            [(4, false), (2, true)]
        );
    }
}
