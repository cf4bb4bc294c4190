//! Part of the simulator's oracle (its model of the expected state): parses the stream to which a SQLite database
//! replicates, and checks each commit in it against the model of the process that wrote it.
//!
//! The stream is a sequence of batches. A *claim* makes a process the stream's owner under a new epoch; the other
//! batches carry that owner's commits.

use crate::database::model::{Image, Model, Page};
use crate::invariants::{Checked, Invariant, hold, violated};
use bytes::Bytes;
use highwater_sqlite::batch::{Batch, Body, Claim, Fault, HEADER_BYTES, Header};
use highwater_sqlite::record::{Decoder, Event};
use std::collections::BTreeMap;
use std::{fmt, io};

/// The ID of a database's local commit log.
pub type Lineage = [u8; 16];

/// The commit history of every local log.
pub type Databases = BTreeMap<Lineage, Model>;

/// A claim in the stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Claimed {
    /// Its offset.
    pub offset: u64,
    /// The epoch.
    pub epoch: u64,
    /// The claimant's local log.
    pub lineage: Lineage,
}

/// The part of a record that has arrived.
#[derive(Debug, Clone, Default)]
struct Partial {
    /// The raw bytes, so that a clone can rebuild the decoder's state.
    raw: Vec<u8>,
    pages: Vec<(u32, Page)>,
}

/// The state parsed from a database's stream so far.
#[derive(Default)]
pub struct Batches {
    claims: Vec<Claimed>,
    decoder: Option<Decoder>,
    partial: Partial,
    image: Image,
    lsn: u64,
    /// For each commit, who owned the stream, and the database after it.
    commits: Vec<(Lineage, Image)>,
}

impl Clone for Batches {
    fn clone(&self) -> Self {
        let mut decoder = self.decoder.as_ref().and_then(|_| Decoder::new().ok());
        let mut rest = &self.partial.raw[..];
        while let Some(decoder) = decoder.as_mut().filter(|_| !rest.is_empty()) {
            // These bytes were decoded before, so the output is discarded.
            if decoder.next_onto(&mut rest, &mut |_, _| Ok(())).is_err() {
                break;
            }
        }
        Self {
            claims: self.claims.clone(),
            decoder,
            partial: self.partial.clone(),
            image: self.image.clone(),
            lsn: self.lsn,
            commits: self.commits.clone(),
        }
    }
}

impl fmt::Debug for Batches {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Batches").field("lsn", &self.lsn).field("claims", &self.claims).finish_non_exhaustive()
    }
}

impl Batches {
    /// The length of the batch at the start of `bytes`; `None` while its header is incomplete.
    /// # Errors
    /// If the header is invalid.
    pub fn length(bytes: &[u8]) -> Result<Option<usize>, Fault> {
        bytes.first_chunk::<HEADER_BYTES>().map(|header| Header::decode(header).map(|h| h.batch_bytes())).transpose()
    }

    /// The LSN of the last complete commit.
    #[must_use]
    pub fn lsn(&self) -> u64 {
        self.lsn
    }

    /// The database after the last complete commit.
    #[must_use]
    pub fn image(&self) -> &Image {
        &self.image
    }

    /// The claims, in order.
    #[must_use]
    pub fn claims(&self) -> &[Claimed] {
        &self.claims
    }

    /// The stream's owner when a commit was completed.
    #[must_use]
    pub fn owner_of(&self, lsn: u64) -> Option<Lineage> {
        let index = usize::try_from(lsn.checked_sub(1)?).ok()?;
        self.commits.get(index).map(|(lineage, _)| *lineage)
    }

    /// The database after a commit.
    #[must_use]
    pub fn image_after(&self, lsn: u64) -> Option<Image> {
        let index = usize::try_from(lsn.checked_sub(1)?).ok()?;
        self.commits.get(index).map(|(_, image)| image.clone())
    }

    /// Parses one complete batch.
    /// # Errors
    /// `StreamIsLogPrefix` and `EpochsInOrder`.
    pub fn push(&mut self, offset: u64, bytes: &[u8], databases: &Databases) -> Checked {
        match Batch::decode(&Bytes::copy_from_slice(bytes)).ok() {
            Some(Batch { body: Body::Claim(claim), .. }) => self.claim(offset, &claim),
            Some(Batch { body: Body::Data(payload), header }) => self.data(offset, &header, &payload, databases),
            None => violated(Invariant::StreamIsLogPrefix, format!("the bytes at {offset} are not a batch")),
        }
    }

    fn claim(&mut self, offset: u64, claim: &Claim) -> Checked {
        let before = self.claims.last().map_or(0, |claimed| claimed.epoch);
        hold(Invariant::EpochsInOrder, claim.epoch > before, || {
            format!("the claim at {offset} has epoch {}, after {before}", claim.epoch)
        })?;
        hold(Invariant::StreamIsLogPrefix, claim.base_lsn <= self.lsn, || {
            format!("the claim at {offset} knows commit {}, and the stream ends at {}", claim.base_lsn, self.lsn)
        })?;
        self.claims.push(Claimed { offset, epoch: claim.epoch, lineage: claim.lineage });
        self.partial = Partial::default();
        self.decoder = None;
        Ok(())
    }

    fn data(&mut self, offset: u64, header: &Header, payload: &[u8], databases: &Databases) -> Checked {
        let owner = self.claims.last().copied();
        let Some(owner) = owner.filter(|owner| owner.epoch == header.epoch) else {
            let seen = format!("the batch at {offset} has epoch {}, the owner's is {owner:?}", header.epoch);
            return violated(Invariant::EpochsInOrder, seen);
        };
        let expected = (self.lsn + 1, self.partial.raw.len() as u64);
        hold(Invariant::StreamIsLogPrefix, (header.lsn, header.offset) == expected, || {
            let found = (header.lsn, header.offset);
            format!("the batch at {offset} starts at (commit, byte) {found:?}, expected {expected:?}")
        })?;
        let mut rest = payload;
        while !rest.is_empty() {
            self.record(offset, &mut rest, owner.lineage, databases)?;
        }
        Ok(())
    }

    /// Takes the next chunk of a record.
    fn record(&mut self, offset: u64, rest: &mut &[u8], owner: Lineage, databases: &Databases) -> Checked {
        let expected = self.lsn + 1;
        let broken = |what: String| violated(Invariant::StreamIsLogPrefix, format!("in the batch at {offset}: {what}"));
        let mut decoder = match self.decoder.take() {
            Some(decoder) => decoder,
            None => match Decoder::new() {
                Ok(decoder) => decoder,
                Err(error) => return broken(error.to_string()),
            },
        };
        let before = *rest;
        let mut previous = |number: u32, page: &mut [u8]| {
            let image = self.image.get(number as usize - 1).ok_or(io::ErrorKind::NotFound)?;
            page.copy_from_slice(image);
            Ok(())
        };
        let event = match decoder.next_onto(rest, &mut previous) {
            Ok(event) => event,
            Err(error) => return broken(format!("commit {expected}: {error}")),
        };
        self.partial.raw.extend_from_slice(&before[..before.len() - rest.len()]);
        match event {
            None => {}
            Some(Event::Begin(header)) if header.lsn != expected => {
                return broken(format!("commit {} instead of {expected}", header.lsn));
            }
            Some(Event::Begin(_)) => {}
            Some(Event::Pages { numbers, images }) => {
                let size = images.len() / numbers.len().max(1);
                let pages = images.chunks(size.max(1)).map(Page::from);
                self.partial.pages.extend(numbers.iter().copied().zip(pages));
            }
            Some(Event::Commit { header, .. }) => {
                let pages_after = header.pages_after;
                let mut image = self.image.as_ref().clone();
                let blank: Page = vec![0; header.page_size as usize].into();
                image.resize(pages_after as usize, blank);
                for (number, page) in std::mem::take(&mut self.partial).pages {
                    image[number as usize - 1] = page;
                }
                self.committed(offset, Image::new(image), owner, databases)?;
            }
        }
        self.decoder = Some(decoder);
        Ok(())
    }

    /// Checks a complete commit against its owner's history.
    fn committed(&mut self, offset: u64, image: Image, owner: Lineage, databases: &Databases) -> Checked {
        let lsn = self.lsn + 1;
        let differs = databases
            .get(&owner)
            .map_or_else(|| Some("no database wrote this log".to_owned()), |m| m.differs(lsn, &image));
        if let Some(differs) = differs {
            let seen = format!("in the batch at {offset}: commit {lsn} is not its owner's: {differs}");
            return violated(Invariant::StreamIsLogPrefix, seen);
        }
        self.commits.push((owner, image.clone()));
        self.image = image;
        self.lsn = lsn;
        Ok(())
    }
}
