//! A stream whose methods return `Result`, and the iterator that follows it.

use crate::classify::{Answer, Written};
use crate::error::Error;
use crate::head::Head;
use crate::producer::Receipt;
use crate::stream::{Append, Create, From as Position, Key, Read, ReadResponse, Stream};
use highwater_base::{Incarnation, Offset};
use std::time::{Duration, Instant};

const RETRY_FOR: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
const LONG_POLL_MAX: Duration = Duration::from_secs(5);

/// An open stream.
///
/// It belongs to one history. If the stream is recreated or the server is restored, reads and writes fail with status
/// 412, because earlier offsets may mean other data. Open the stream again to continue.
#[derive(Debug, Clone)]
pub struct DurableStream {
    stream: Stream,
    incarnation: Incarnation,
    content_type: String,
}

fn result<T>(stream: &Stream, answer: Answer<T>) -> Result<T, Error> {
    answer.into_result().map_err(|error| match stream.client().mistake() {
        Some((_, message)) => Error::Setup(format!("{}: {message}", stream.url())),
        None => error,
    })
}

fn unexpected(written: &Written) -> Error {
    Error::Unknown(format!("unexpected response: {written:?}"))
}

impl DurableStream {
    pub(crate) fn create(stream: Stream, settings: &Create<'_>) -> Result<Self, Error> {
        match result(&stream, stream.create_with(settings).1)? {
            Written::Incarnation(incarnation) => {
                Ok(Self { stream, incarnation, content_type: settings.content_type.to_owned() })
            }
            other => Err(unexpected(&other)),
        }
    }

    pub(crate) fn open(stream: Stream) -> Result<Self, Error> {
        let Head { incarnation, content_type, .. } = result(&stream, stream.head().1.answer)?;
        Ok(Self { stream, incarnation, content_type })
    }

    /// The ID of its history. Store it with any offset that you keep.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// Appends durably, and returns the offset after the data.
    /// # Errors
    /// After [`Error::Unknown`], appending again can store the data twice. [`Self::append_keyed`] cannot.
    pub fn append(&self, body: impl AsRef<[u8]>) -> Result<Offset, Error> {
        match self.write(body.as_ref(), None, false)? {
            Written::Appended { next, .. } => Ok(next),
            other => Err(unexpected(&other)),
        }
    }

    /// Appends once, however often the call is repeated with the same key.
    /// # Errors
    /// Status 403 if a later epoch has fenced this producer, and 409 if the key skips a number.
    pub fn append_keyed(&self, body: impl AsRef<[u8]>, key: &Key) -> Result<Receipt, Error> {
        match self.write(body.as_ref(), Some(key.clone()), false)? {
            Written::Receipt(receipt) => Ok(receipt),
            other => Err(unexpected(&other)),
        }
    }

    /// Ends the stream for good. It stays readable.
    /// # Errors
    /// [`Error`]. The call is safe to repeat.
    pub fn close(&self) -> Result<(), Error> {
        self.write(&[], None, true).map(drop)
    }

    /// Deletes the stream and its data.
    /// # Errors
    /// [`Error`].
    pub fn delete(&self) -> Result<(), Error> {
        self.stream.delete(Some(self.incarnation)).1.into_result().map(drop)
    }

    /// The current state of the stream at this path.
    /// # Errors
    /// [`Error`].
    pub fn head(&self) -> Result<Head, Error> {
        self.stream.head().1.answer.into_result()
    }

    /// Reads one chunk, which reflects every acknowledged write. Continue at its `next` until it is `up_to_date`.
    /// # Errors
    /// Status 410 if retention has removed the data.
    pub fn read(&self, from: Position) -> Result<ReadResponse, Error> {
        self.read_chunk(Read { from: Position::At(self.resolve(from)?), leader: true, ..Read::default() })
    }

    /// Iterates over the stream's chunks, and waits for new ones until it is closed.
    /// # Errors
    /// [`Error`].
    pub fn follow(&self, from: Position) -> Result<Follow, Error> {
        Ok(Follow { stream: self.clone(), next: Some(self.resolve(from)?), retry_for: RETRY_FOR })
    }

    fn resolve(&self, position: Position) -> Result<Offset, Error> {
        Ok(match position {
            Position::Start => self.head()?.retained,
            Position::Now => self.head()?.next,
            Position::At(offset) => offset,
        })
    }

    fn read_chunk(&self, read: Read) -> Result<ReadResponse, Error> {
        let read = Read { incarnation: Some(self.incarnation), ..read };
        let answer = self.stream.read(&read).1;
        // The server checks the offset first, although another history would be the cause.
        if matches!(answer.status, 410 | 416) {
            let at_end = self.stream.read(&Read { from: Position::Now, wait_ms: None, ..read }).1;
            if at_end.status == 412 {
                return at_end.into_result();
            }
        }
        answer.into_result()
    }

    fn write(&self, body: &[u8], key: Option<Key>, close: bool) -> Result<Written, Error> {
        let append = Append { body, content_type: &self.content_type, incarnation: Some(self.incarnation), key, close };
        self.stream.append(&append).1.into_result()
    }
}

/// Yields each byte of a stream once, in order, in chunks that are never empty.
///
/// It retries through an outage for 30 seconds, and then yields the error. If that [is transient](Error::is_transient),
/// the next call continues at the same offset. Any other error ends the iteration.
#[derive(Debug)]
#[must_use]
pub struct Follow {
    stream: DurableStream,
    /// `None` once it has ended.
    next: Option<Offset>,
    retry_for: Duration,
}

impl Follow {
    /// Sets how long an outage may last before an error is yielded.
    pub fn retry_for(self, retry_for: Duration) -> Self {
        Self { retry_for, ..self }
    }

    fn poll(&self, offset: Offset) -> Result<ReadResponse, Error> {
        let wait = LONG_POLL_MAX.min(self.stream.stream.client().timeout() / 2);
        let read = Read { from: Position::At(offset), wait_ms: Some(wait.as_millis() as u64), ..Read::default() };
        let mut first_failure = None;
        loop {
            let error = match self.stream.read_chunk(read) {
                Err(error) if error.is_transient() => error,
                result => return result,
            };
            let left = self.retry_for.saturating_sub(first_failure.get_or_insert_with(Instant::now).elapsed());
            if left.is_zero() {
                return Err(error);
            }
            let pause = match error {
                Error::Rejected { retry_after: Some(asked), .. } => asked.max(RETRY_PAUSE),
                _ => RETRY_PAUSE,
            };
            std::thread::sleep(pause.min(left));
        }
    }
}

impl Iterator for Follow {
    type Item = Result<ReadResponse, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let offset = self.next?;
            match self.poll(offset) {
                Ok(chunk) => {
                    self.next = (!chunk.closed).then_some(chunk.next);
                    if chunk.next > offset {
                        return Some(Ok(chunk));
                    }
                }
                Err(error) => {
                    self.next = error.is_transient().then_some(offset);
                    return Some(Err(error));
                }
            }
        }
    }
}
