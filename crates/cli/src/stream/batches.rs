//! Splits the input of `stream append` into request bodies as it arrives.

use anyhow::{Context as _, Result};
use serde_json::Deserializer;
use serde_json::value::RawValue;
use std::io::{BufReader, Read};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::{Duration, Instant};

/// A body ends at this size, or with the JSON message that crosses it.
const BODY_BYTES: usize = 4 << 20;

/// How long piped input waits for more, so that the output of a quick command is one atomic append.
pub const PIPE_LINGER: Duration = Duration::from_millis(100);

pub struct Batches {
    chunks: Receiver<Result<Vec<u8>>>,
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
                    body.append(&mut chunk?);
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

fn read_bytes(mut input: impl Read, chunks: &SyncSender<Result<Vec<u8>>>) -> Result<()> {
    let mut buffer = vec![0; 64 << 10];
    while let length @ 1.. = input.read(&mut buffer)? {
        chunks.send(Ok(buffer[..length].to_vec()))?;
    }
    Ok(())
}

/// An array stands for its elements, as it does in the body of an append.
fn read_messages(input: impl Read + 'static, chunks: &SyncSender<Result<Vec<u8>>>) -> Result<()> {
    let texts = Deserializer::from_reader(BufReader::new(crate::input::text(input)?)).into_iter::<Box<RawValue>>();
    let mut has_array = false;
    let mut warned = false;
    for (index, text) in texts.enumerate() {
        let text = text.context("this is a JSON stream, but the input is not valid JSON")?;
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
        if !inner.is_empty() {
            chunks.send(Ok(inner.into()))?;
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
