//! Property tests: no decoder panics on random bytes, and every encoding round-trips.

use super::batch::{BatchHeader, BatchKind, FrameHeader, Range, Table};
use super::segment::{DecodedHeader, SegmentHeader, segment_name, segment_number};
use super::state::{LogOffset, OwnerState, RunState, State};
use super::{SegmentId, sector};
use crate::Location;
use crate::recovered::Verdict;
use highwater_base::OwnerId;
use highwater_base::codec::{Reader, Writer};
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;

const SEGMENT_ID: SegmentId = SegmentId { identity: 0x1234_5678_9abc_def0, segment: 7 };

/// Strips the 4-byte trailer from each 512-byte sector.
fn data_of(bytes: &[u8]) -> Vec<u8> {
    bytes.chunks(512).flat_map(|sector| &sector[..508]).copied().collect()
}

fn range() -> impl Strategy<Value = Range> {
    any::<[u64; 4]>().prop_map(|[position_min, position_max, sequence_first, sequence_last]| Range {
        position_min,
        position_max,
        sequence_first,
        sequence_last,
    })
}

fn verdict() -> impl Strategy<Value = Verdict> {
    (0..3, any::<u64>(), any::<u64>()).prop_map(|(kind, segment, offset)| match kind {
        0 => Verdict::Whole,
        1 => Verdict::Recovering { segment, offset },
        _ => Verdict::Damaged { segment, offset },
    })
}

/// The state of an owner (a writer that shares the log). Its `Verdict` says whether it may have lost frames.
fn owner_state() -> impl Strategy<Value = OwnerState> {
    (any::<[u64; 4]>(), verdict()).prop_map(|([first_needed, segment, offset, base_sequence], verdict)| OwnerState {
        first_needed,
        base: LogOffset { segment, offset },
        base_sequence,
        mark: verdict,
    })
}

fn state() -> impl Strategy<Value = State> {
    let run_state =
        prop_oneof![Just(RunState::Open), Just(RunState::Clean), "[a-z ]{0,40}".prop_map(RunState::Poisoned)];
    let owners = btree_map(any::<u64>().prop_map(OwnerId), owner_state(), 0..20);
    (any::<[u64; 4]>(), run_state, "[a-z0-9-]{0,64}", verdict(), owners).prop_map(
        |([identity, first_segment, segment, offset], run_state, boot_id, default_verdict, owners)| State {
            identity,
            run_state,
            boot_id,
            first_segment,
            synced: LogOffset { segment, offset },
            // Applies to owners that are not in `owners`.
            unlisted: default_verdict,
            owners,
        },
    )
}

proptest! {
    #[test]
    fn decoders_do_not_panic_on_random_bytes(bytes in vec(any::<u8>(), 0..600), offset in any::<u64>()) {
        // The result counts how many of the eight decoders accepted the bytes. No input is valid for all of them.
        prop_assert!(crate::decode_anything(&bytes, offset) <= 7);
    }

    #[test]
    fn frame_header_decodes_only_at_its_own_offset(
        fields in any::<[u64; 3]>(), crc in any::<u32>(), length in any::<u32>(), kind in any::<u8>(), bit in 0usize..320,
    ) {
        let [owner, position, sequence] = fields;
        let header = FrameHeader { payload_crc: crc, length, kind, owner: OwnerId(owner), position, sequence };
        let bytes = header.encode(SEGMENT_ID, 4128);
        prop_assert_eq!(FrameHeader::decode(&bytes, SEGMENT_ID, 4128), Some(header));
        prop_assert_eq!(FrameHeader::decode(&bytes, SEGMENT_ID, 4129), None);
        prop_assert_eq!(FrameHeader::decode(&bytes, SegmentId { segment: 8, ..SEGMENT_ID }, 4128), None);
        prop_assert_eq!(FrameHeader::decode(&bytes, SegmentId { identity: 1, ..SEGMENT_ID }, 4128), None);
        let mut flipped = bytes;
        flipped[bit / 8] ^= 1 << (bit % 8);
        prop_assert_eq!(FrameHeader::decode(&flipped, SEGMENT_ID, 4128), None);
        prop_assert_eq!(FrameHeader::decode_with_bit_flip(&flipped, SEGMENT_ID, 4128), Some(header));
    }

    #[test]
    fn batch_header_round_trips(count in any::<u32>(), length in 32u64.., synced in any::<u64>(), table in any::<bool>()) {
        let kind = if table { BatchKind::Table } else { BatchKind::Frames };
        let header = BatchHeader { kind, count, length, synced };
        let bytes = header.encode(SEGMENT_ID, 8192);
        prop_assert_eq!(BatchHeader::decode(&bytes, SEGMENT_ID, 8192), Some(header));
        prop_assert_eq!(BatchHeader::decode(&bytes, SEGMENT_ID, 4096), None);
    }

    #[test]
    fn table_round_trips(frames_end in any::<u64>(), owners in btree_map(any::<u64>().prop_map(OwnerId), range(), 0..300)) {
        let table = Table { frames_end, owners };
        let mut bytes = Vec::new();
        table.encode(SEGMENT_ID, 8192, &mut bytes);
        prop_assert_eq!(bytes.len() as u64, Table::file_bytes(table.owners.len()));
        let data = data_of(&bytes);
        let header = BatchHeader::decode(&data, SEGMENT_ID, 8192).expect("a header");
        prop_assert_eq!(Table::decode(&header, &data, SEGMENT_ID, 8192), Some(table));
    }

    #[test]
    fn state_round_trips_and_detects_bit_flip(state in state(), bit in any::<prop::sample::Index>()) {
        let bytes = state.encode();
        prop_assert_eq!(State::decode(bytes.clone()), Ok(state));
        let mut flipped = bytes;
        let bit = bit.index(flipped.len() * 8);
        flipped[bit / 8] ^= 1 << (bit % 8);
        let error = State::decode(flipped).expect_err("damaged");
        prop_assert!(!matches!(error, highwater_base::codec::DecodeError::Version(_)), "corruption must not look like a newer version");
    }

    #[test]
    fn segment_header_round_trips_and_detects_bit_flip(fields in any::<[u64; 5]>(), bit in 0usize..512) {
        let [identity, segment, bytes, previous_end, previous_table] = fields;
        let header = SegmentHeader { segment_id: SegmentId { identity, segment }, bytes, previous_end, previous_table };
        let mut encoded = header.encode();
        prop_assert_eq!(SegmentHeader::decode(&encoded), DecodedHeader::Valid(header));
        encoded[bit / 8] ^= 1 << (bit % 8);
        prop_assert_eq!(SegmentHeader::decode(&encoded), DecodedHeader::Damaged);
        prop_assert_eq!(segment_number(&segment_name(segment)), Some(segment));
    }

    #[test]
    fn location_round_trips(segment in any::<u64>(), offset in any::<u64>(), length in any::<u32>()) {
        let location = Location { segment, offset, length };
        let mut writer = Writer::new();
        location.encode(&mut writer);
        prop_assert_eq!(writer.len(), Location::ENCODED_BYTES);
        let mut reader = Reader::new(writer.into_vec().into());
        prop_assert_eq!(Location::decode(&mut reader), Ok(location));
    }

    /// Segment files are recycled, so a sector with an earlier segment's trailer (`sector::mark`) counts as unwritten.
    #[test]
    fn sector_trailer_identifies_its_segment(segment in 1u64..1_000_000, other in 1u64..1_000_000, sector in 8u64..1_000_000) {
        let segment_id = SegmentId { segment, ..SEGMENT_ID };
        let mut bytes = [0x5a; 512];
        bytes[508..].copy_from_slice(&sector::mark(SegmentId { segment: other, ..SEGMENT_ID }, sector).to_le_bytes());
        let expected = match other.cmp(&segment) {
            std::cmp::Ordering::Equal => sector::SectorState::Written,
            std::cmp::Ordering::Less => sector::SectorState::Unwritten,
            // A later segment's trailer cannot occur, and may by chance be one bit away from an earlier one.
            std::cmp::Ordering::Greater => return Ok(()),
        };
        prop_assert_eq!(sector::classify(segment_id, sector, &bytes), expected);
    }
}
