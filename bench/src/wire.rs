//! A minimal HTTP/1.1 client for the load generator. Requests are prepared bytes, and responses are parsed only as far
//! as needed.

use anyhow::{Context as _, Result, bail, ensure};
use std::net::SocketAddr;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// The receive buffer's size. A 1 MiB catch-up read fills it sixteen times.
const BUFFER_BYTES: usize = 64 << 10;

/// The parsed head of a response.
#[derive(Debug, Clone, Copy, Default)]
pub struct Head {
    /// The status code.
    pub status: u16,
    /// `Stream-Next-Offset`, verbatim.
    pub next_offset: Option<NextOffset>,
    /// Whether the read reached the stream's end.
    pub up_to_date: bool,
    length: Option<usize>,
    chunked: bool,
}

/// An offset, as the server's opaque text.
#[derive(Debug, Clone, Copy)]
pub struct NextOffset {
    text: [u8; 64],
    length: usize,
}

impl NextOffset {
    fn of(value: &[u8]) -> Option<Self> {
        let mut text = [0; 64];
        text.get_mut(..value.len())?.copy_from_slice(value);
        Some(Self { text, length: value.len() })
    }

    /// Its text.
    pub fn text(&self) -> &str {
        std::str::from_utf8(&self.text[..self.length]).unwrap_or_default()
    }

    /// Its value, if it is numeric.
    pub fn number(&self) -> Option<u64> {
        self.text().parse().ok()
    }
}

/// One connection.
pub struct Wire {
    address: SocketAddr,
    stream: TcpStream,
    buffer: Vec<u8>,
    start: usize,
    end: usize,
}

impl Wire {
    /// Connects with `TCP_NODELAY`.
    pub async fn connect(address: SocketAddr) -> Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Self { address, stream, buffer: vec![0; BUFFER_BYTES], start: 0, end: 0 })
    }

    /// Connects with a small buffer, for benchmarks with many connections.
    pub async fn connect_small(address: SocketAddr) -> Result<Self> {
        let wire = Self::connect(address).await?;
        Ok(Self { buffer: vec![0; 2048], ..wire })
    }

    /// Replaces the connection with a new one.
    pub async fn reconnect(&mut self) -> Result<()> {
        *self = Self::connect(self.address).await?;
        Ok(())
    }

    /// Sends a request.
    pub async fn send(&mut self, request: &[u8]) -> Result<()> {
        self.stream.write_all(request).await?;
        Ok(())
    }

    /// Receives a response and passes its body to `sink` in chunks.
    pub async fn receive(&mut self, mut sink: impl FnMut(&[u8])) -> Result<Head> {
        let head = self.head().await?;
        if head.chunked {
            loop {
                let size = self.chunk_size().await?;
                self.take(size, &mut sink).await?;
                self.take(2, &mut |_| ()).await?;
                if size == 0 {
                    break;
                }
            }
        } else if !matches!(head.status, 204 | 304) {
            self.take(head.length.unwrap_or(0), &mut sink).await?;
        }
        Ok(head)
    }

    /// Sends a request and receives its response, which must be a success.
    pub async fn round_trip(&mut self, request: &[u8]) -> Result<Head> {
        self.send(request).await?;
        let mut body = Vec::new();
        let head = self.receive(|chunk| body.extend_from_slice(&chunk[..chunk.len().min(300)])).await?;
        ensure!((200..300).contains(&head.status), "{}: {}", head.status, String::from_utf8_lossy(&body));
        Ok(head)
    }

    /// Receives the head of a streaming response.
    pub async fn head(&mut self) -> Result<Head> {
        loop {
            let received = &self.buffer[self.start..self.end];
            if let Some(length) = received.windows(4).position(|window| window == b"\r\n\r\n") {
                let head = parse(&received[..length])?;
                self.start += length + 4;
                return Ok(head);
            }
            self.fill().await?;
        }
    }

    /// Receives the next chunk of a streaming response.
    pub async fn next_chunk(&mut self) -> Result<&[u8]> {
        if self.start == self.end {
            self.fill().await?;
        }
        let chunk = self.start..self.end;
        self.start = self.end;
        Ok(&self.buffer[chunk])
    }

    async fn take(&mut self, mut length: usize, sink: &mut impl FnMut(&[u8])) -> Result<()> {
        while length > 0 {
            if self.start == self.end {
                self.fill().await?;
            }
            let chunk = &self.buffer[self.start..self.end.min(self.start + length)];
            sink(chunk);
            length -= chunk.len();
            self.start += chunk.len();
        }
        Ok(())
    }

    async fn chunk_size(&mut self) -> Result<usize> {
        let digits = self.line().await?.split(';').next().unwrap_or_default();
        usize::from_str_radix(digits.trim(), 16).context("a chunk's size")
    }

    /// Receives a line, without its CRLF.
    pub async fn line(&mut self) -> Result<&str> {
        loop {
            let start = self.start;
            if let Some(length) = self.buffer[start..self.end].windows(2).position(|window| window == b"\r\n") {
                self.start += length + 2;
                return Ok(std::str::from_utf8(&self.buffer[start..start + length])?);
            }
            self.fill().await?;
        }
    }

    /// Receives exactly `length` bytes.
    pub async fn bytes(&mut self, length: usize) -> Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.take(length, &mut |chunk| bytes.extend_from_slice(chunk)).await?;
        Ok(bytes)
    }

    /// Sends a request that must succeed, and parses the response.
    pub async fn json<T: serde::de::DeserializeOwned>(&mut self, request: &[u8]) -> Result<T> {
        self.send(request).await?;
        let mut body = Vec::new();
        let head = self.receive(|chunk| body.extend_from_slice(chunk)).await?;
        ensure!((200..300).contains(&head.status), "{}: {}", head.status, String::from_utf8_lossy(&body));
        Ok(serde_json::from_slice(&body)?)
    }

    async fn fill(&mut self) -> Result<()> {
        if self.start == self.end {
            (self.start, self.end) = (0, 0);
        } else if self.end == self.buffer.len() {
            self.buffer.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, self.end - self.start);
        }
        let read = self.stream.read(&mut self.buffer[self.end..]).await?;
        if read == 0 {
            bail!("the server closed the connection");
        }
        self.end += read;
        Ok(())
    }
}

fn parse(head: &[u8]) -> Result<Head> {
    let mut lines = head.split(|byte| *byte == b'\n').map(|line| line.strip_suffix(b"\r").unwrap_or(line));
    let status = lines.next().and_then(|line| line.get(9..12)).context("a status line")?;
    let mut parsed = Head { status: std::str::from_utf8(status)?.parse()?, ..Head::default() };
    for line in lines {
        let Some(colon) = line.iter().position(|byte| *byte == b':') else { continue };
        let (name, value) = (&line[..colon], line[colon + 1..].trim_ascii());
        let number = || std::str::from_utf8(value).ok().and_then(|value| value.parse().ok());
        if name.eq_ignore_ascii_case(b"content-length") {
            parsed.length = number();
        } else if name.eq_ignore_ascii_case(b"transfer-encoding") {
            parsed.chunked = value.eq_ignore_ascii_case(b"chunked");
        } else if name.eq_ignore_ascii_case(b"stream-next-offset") {
            parsed.next_offset = NextOffset::of(value);
        } else if name.eq_ignore_ascii_case(b"stream-up-to-date") {
            parsed.up_to_date = true;
        }
    }
    Ok(parsed)
}
