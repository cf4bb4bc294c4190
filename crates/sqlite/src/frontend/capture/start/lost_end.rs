//! Finds the last batches that a bucket has lost before their writer has recorded them.
//!
//! A writer records the stream's end up to a minute after a commit, and not at all after a claim alone. Until then, only its
//! mirror knows of that batch, and the loss looks like the end of the stream.

use super::stream::remote;
use crate::formats::batch::{Body, CLAIM_BYTES, Splitter};
use crate::formats::meta::Meta;
use crate::frontend::capture::context::{Context, Result};
use crate::frontend::capture::gaps::Gap;
use crate::frontend::capture::mirror::state::State;
use crate::remote::replicator::connect::RemoteStream;
use crate::remote::restore::source::READ_BYTES;
use highwater_client::backend::Owner;
use highwater_client::{Head, Outcome};

/// Records the mirror's end in the stream, if that has lost it. Every reader then finds the damage, and this start
/// repairs it like any other. Returns whether it did.
pub(super) fn record(context: &Context, mirror: &Meta) -> Result<bool> {
    let remote = remote(context, &mirror.binding.url)?;
    let Some(bucket) = remote.stream.backend().filter(|_| mirror.stop.is_none()) else { return Ok(false) };
    let is_short = |head: &Head| head.incarnation == mirror.binding.incarnation && head.next < mirror.stream_end;
    let Some(head) = remote.find()?.map(|found| found.head).filter(is_short) else { return Ok(false) };
    // An orderly end has recorded its commits. Without those, the bucket was taken back, perhaps on purpose.
    let was_killed = State::load(context)?.open_in_boot.is_some();
    let lacks_only_claim = mirror.stream_end.since(head.next) <= CLAIM_BYTES;
    if !(was_killed || lacks_only_claim) || may_have_other_owner(&remote, &head, mirror) {
        return Ok(false);
    }
    // The bucket refuses it unless the epoch is still the mirror's.
    let owner = Owner { incarnation: head.incarnation, epoch: Some(mirror.epoch) };
    Ok(matches!(bucket.record_end(owner, mirror.stream_end).outcome, Outcome::Done(())))
}

/// In a bucket that was taken back, another machine can have claimed the mirror's epoch again.
fn may_have_other_owner(remote: &RemoteStream, head: &Head, mirror: &Meta) -> bool {
    let (mut splitter, mut at) = (Splitter::at(head.retained.0), head.retained);
    while at < head.next {
        let read = match remote.read_unless_corrupt(at, READ_BYTES, head.incarnation, 1) {
            Ok(Some(read)) if read.next > at => read,
            // A last object that was cut short is a loss of the same kind. Damage before it could hide a claim.
            Ok(None) => return !Gap::find(remote, head, at.0, READ_BYTES).is_ok_and(|gap| gap.end == head.next.0),
            Ok(Some(_)) | Err(_) => return true,
        };
        let mut bytes = &read.body[..];
        while let Some(batch) = splitter.next(&mut bytes).transpose() {
            match batch.map(|batch| batch.body) {
                Ok(Body::Claim(claim)) if claim.epoch < mirror.epoch || claim.lineage == mirror.binding.lineage => {}
                Ok(Body::Data(_)) => {}
                Ok(Body::Claim(_)) | Err(_) => return true,
            }
        }
        at = read.next;
    }
    false
}
