//! Tests the format of batches, the appends to a database's stream.
//!
//! A batch holds either commit log bytes or a *claim*, by which a writer takes ownership under a new epoch. A claim
//! *voids* (discards) a partly sent commit record before it.

use super::*;
use bytes::Bytes;
use proptest::prelude::*;

fn claim(epoch: u64) -> Claim {
    Claim { epoch, nonce: [epoch as u8; 16], lineage: [9; 16], base_lsn: 3 }
}

fn data(epoch: u64, lsn: u64, offset: u64, payload: &[u8]) -> Vec<u8> {
    let mut bytes = encode_data_header(epoch, lsn, offset, payload).to_vec();
    bytes.extend_from_slice(payload);
    bytes
}

fn split(bytes: &[u8], chunk: usize) -> Result<Vec<Batch>, Fault> {
    let (mut splitter, mut batches) = (Splitter::at(0), Vec::new());
    for mut chunk in bytes.chunks(chunk) {
        while let Some(batch) = splitter.next(&mut chunk)? {
            batches.push(batch);
        }
    }
    assert_eq!(splitter.offset() as usize + splitter.held_bytes(), bytes.len());
    Ok(batches)
}

#[test]
fn batches_decode_from_any_chunking() {
    let mut bytes = encode_claim(&claim(4));
    bytes.extend(data(4, 4, 0, b"first"));
    bytes.extend(data(4, 4, 5, b"second"));
    for chunk in [1, 7, 48, 80, 4096] {
        let batches = split(&bytes, chunk).expect("complete batches");
        assert_eq!(batches.len(), 3);
        assert_eq!(batches[0].body, Body::Claim(claim(4)));
        assert_eq!(batches[1].body, Body::Data(Bytes::from_static(b"first")));
        assert_eq!((batches[2].header.lsn, batches[2].header.offset), (4, 5));
    }
}

#[test]
fn stream_must_start_with_a_claim() {
    assert_eq!(opening(b""), Opening::Empty);
    assert_eq!(opening(&encode_claim(&claim(1))), Opening::Ours(claim(1)));
    assert_eq!(
        opening(b"SQLite format 3\0 and more bytes than a batch's header has, by far"),
        Opening::Foreign(Fault::Magic)
    );
    assert_eq!(opening(b"short"), Opening::Foreign(Fault::Magic));
    assert_eq!(opening(&data(1, 1, 0, b"x")), Opening::Foreign(Fault::Magic));
    let mut later = encode_claim(&claim(1));
    later[8] = 3;
    assert_eq!(opening(&later), Opening::Foreign(Fault::Version(3)));
}

#[test]
fn newer_batch_version_is_rejected() {
    let mut bytes = data(1, 1, 0, b"payload");
    bytes[8..10].copy_from_slice(&3u16.to_le_bytes());
    assert_eq!(split(&bytes, 64), Err(Fault::Version(3)));
}

#[test]
fn batch_is_compressed_only_if_smaller() {
    let compress = |records: &[u8]| encode_compressed_data(7, 3, 1, records).expect("a compressor");
    let text = b"order 1234 was shipped".repeat(100);
    let mut noise = vec![0; 2_000];
    blake3::Hasher::new().finalize_xof().fill(&mut noise);
    assert_eq!((compress(&text[..1_000]), compress(&noise)), (None, None));
    let bytes = compress(&text).expect("text compresses");
    assert!(bytes.len() < 200 && compress(&text).as_ref() == Some(&bytes));
    assert_eq!(Batch::decode(&bytes.into()).map(|batch| batch.body), Ok(Body::Data(text.into())));
}

#[test]
fn a_compressed_batch_with_the_wrong_length_is_rejected() {
    let frame = zstd::bulk::compress(&[1; 2_000], 1).expect("a compressor");
    for length in [0, 1_999, 2_001, u32::MAX] {
        let mut bytes = data(1, 1, 0, &[&length.to_le_bytes(), frame.as_slice()].concat());
        bytes[8] = VERSION_COMPRESSED as u8;
        let checksum = crc32c::crc32c(&bytes[..44]);
        bytes[44..48].copy_from_slice(&checksum.to_le_bytes());
        assert_eq!(split(&bytes, 64), Err(Fault::Field("compressed payload")), "{length}");
    }
}

proptest! {
    #[test]
    fn any_flipped_bit_is_found(payload in proptest::collection::vec(any::<u8>(), 1..200), at in any::<prop::sample::Index>(), bit in 0u8..8) {
        let mut bytes = data(7, 3, 1, &payload);
        let at = at.index(bytes.len());
        bytes[at] ^= 1 << bit;
        // A flip that increases the length must fail the header's checksum instead of waiting for more bytes.
        prop_assert!(split(&bytes, 64).is_err());
    }

    #[test]
    fn any_bytes_are_split_without_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300), start in any::<bool>()) {
        let mut all = if start { encode_claim(&claim(1)) } else { Vec::new() };
        all.extend(bytes);
        drop(split(&all, 50));
        drop(opening(&all));
    }
}

mod reading {
    use super::*;
    use crate::formats::record::{Encoder, Header as RecordHeader};
    use std::io;

    /// A record of `pages` pages that do not compress.
    fn record(lsn: u64, pages: u32) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut sink = |part: &[u8]| {
            bytes.extend_from_slice(part);
            Ok(())
        };
        let mut encoder = Encoder::take().expect("an encoder");
        encoder.begin(RecordHeader { lsn, synced: 0, page_size: 512, pages_after: pages, page_count: pages });
        let mut state = lsn;
        for number in 1..=pages {
            let mut fill = |page: &mut [u8]| {
                for byte in page {
                    state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                    *byte = (state >> 56) as u8;
                }
                Ok(())
            };
            encoder.page(number, &mut fill, &mut sink).expect("a page");
        }
        encoder.finish(lsn, &mut sink).expect("a record");
        bytes
    }

    #[derive(Default)]
    struct RecordingSink {
        partial: Vec<u8>,
        commits: Vec<(u64, Vec<u8>)>,
        voids: usize,
    }

    impl Sink for RecordingSink {
        fn record_bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
            self.partial.extend_from_slice(bytes);
            Ok(())
        }

        fn void(&mut self) {
            self.partial.clear();
            self.voids += 1;
        }

        fn committed(&mut self, lsn: u64) -> io::Result<()> {
            self.commits.push((lsn, std::mem::take(&mut self.partial)));
            Ok(())
        }
    }

    fn read(stream: &[u8], chunk: usize) -> Result<(StreamReader, RecordingSink), (u64, String)> {
        let (mut reader, mut seen) = (StreamReader::new(), RecordingSink::default());
        for chunk in stream.chunks(chunk) {
            reader.push(chunk, &mut seen).map_err(|fault| (reader.offset().0, fault.to_string()))?;
        }
        Ok((reader, seen))
    }

    fn claim_of(epoch: u64, base_lsn: u64) -> Vec<u8> {
        encode_claim(&Claim { epoch, nonce: [epoch as u8; 16], lineage: [9; 16], base_lsn })
    }

    /// A claim, a multipart record interrupted by a second claim, and the same record sent again.
    fn interrupted_record() -> Vec<u8> {
        let one = record(1, 4);
        let mut stream = claim_of(1, 0);
        stream.extend(data(1, 1, 0, &one[..700]));
        stream.extend(data(1, 1, 700, &one[700..1_000]));
        stream.extend(claim_of(2, 0));
        stream.extend(data(2, 1, 0, &one));
        stream
    }

    #[test]
    fn split_and_voided_records_decode() {
        let (one, two, three) = (record(1, 1), record(2, 40), record(3, 2));
        let both = [two.clone(), three.clone()].concat();
        let mut stream = claim_of(3, 0);
        stream.extend(data(3, 1, 0, &one));
        stream.extend(data(3, 2, 0, &both[..9_000]));
        stream.extend(claim_of(7, 1));
        // The record is sent again, and its last part includes the start of the next record.
        stream.extend(data(7, 2, 0, &both[..12_345]));
        stream.extend(data(7, 2, 12_345, &both[12_345..two.len() + 100]));
        stream.extend(data(7, 3, 100, &both[two.len() + 100..]));
        for chunk in [1, 100, 4_096, stream.len()] {
            let (reader, seen) = read(&stream, chunk).expect("a stream that follows its rules");
            assert_eq!((reader.lsn(), reader.epoch(), reader.offset().0), (3, 7, stream.len() as u64));
            assert_eq!(seen.voids, 1);
            assert_eq!(seen.commits, [(1, one.clone()), (2, two.clone()), (3, three.clone())]);
            assert!(seen.partial.is_empty());
        }
    }

    #[test]
    fn golden_stream_decodes() {
        let golden = include_bytes!("../../../golden/batch-v1.bin");
        let (reader, seen) = read(golden, 64).expect("version 1");
        assert_eq!((reader.lsn(), reader.epoch(), seen.voids), (1, 2, 1));
        let [(1, complete)] = seen.commits.as_slice() else { panic!("one commit") };
        assert!(golden.ends_with(complete), "the resent record");
        // The batches themselves are still written like this; the record inside depends on the compressor.
        let mut written = claim_of(1, 0);
        written.extend(data(1, 1, 0, &complete[..700]));
        written.extend(data(1, 1, 700, &complete[700..1_000]));
        written.extend(claim_of(2, 0));
        written.extend(data(2, 1, 0, complete));
        assert_eq!(written, golden);
    }

    #[test]
    fn format_violations_report_rule_and_offset() {
        let (one, two) = (record(1, 1), record(2, 1));
        let first = [claim_of(3, 0), data(3, 1, 0, &one)].concat();
        let end = first.len() as u64;
        let rows: [(Vec<u8>, &str); 8] = [
            (claim_of(3, 0), "a claim of epoch 3 follows epoch 3"),
            (claim_of(2, 0), "a claim of epoch 2 follows epoch 3"),
            (claim_of(4, 2), "a claim refers to commit 2, but follows commit 1"),
            (data(4, 2, 0, &two), "commits of epoch 4 follow a claim of epoch 3"),
            (
                data(3, 1, 0, &one),
                "commit 1 continues at byte 0 of its record, but the stream is at byte 0 of commit 2",
            ),
            (
                data(3, 2, 5, &two[5..]),
                "commit 2 continues at byte 5 of its record, but the stream is at byte 0 of commit 2",
            ),
            (data(3, 2, 0, &record(3, 1)), "commit 3 follows commit 1"),
            (data(3, 2, 0, b"not a record, though its batch is whole and long enough"), "missing record header"),
        ];
        for (next, text) in rows {
            let stream = [first.clone(), next.clone()].concat();
            let Err((at, found)) = read(&stream, 1_000) else { panic!("{text}") };
            assert!(found.starts_with(text), "{found}");
            // An error is detected once its batch is complete, and reported at the batch's start or end.
            assert!(at == end || at == end + next.len() as u64, "{at}");
        }
    }

    #[test]
    fn stream_without_a_leading_claim_is_foreign() {
        let (mut reader, mut seen) = (StreamReader::new(), RecordingSink::default());
        let stream = data(1, 1, 0, &record(1, 1));
        assert!(matches!(reader.push(&stream, &mut seen), Err(StreamFault::Foreign(_))));
        let mut reader = StreamReader::new();
        assert!(matches!(reader.push(&[b'x'; 60], &mut seen), Err(StreamFault::Foreign(_))));
    }

    proptest! {
        #[test]
        fn corrupt_stream_never_yields_a_wrong_commit(at in any::<prop::sample::Index>(), bit in 0u8..8) {
            let mut stream = interrupted_record();
            let at = at.index(stream.len());
            stream[at] ^= 1 << bit;
            let (mut reader, mut seen) = (StreamReader::new(), RecordingSink::default());
            prop_assert!(reader.push(&stream, &mut seen).is_err());
            prop_assert!(seen.commits.is_empty() || seen.commits == [(1, record(1, 4))]);
        }
    }
}

#[test]
fn golden_snapshot_restores_and_unknown_version_is_rejected() {
    use super::manifest::Manifest;
    let mut bytes = include_bytes!("../../../golden/snapshot-1.bin").to_vec();
    let manifest = Manifest::decode(&bytes).expect("version 1");
    assert!(bytes.starts_with(&manifest.encode()));
    assert_eq!(Vec::from_iter(manifest.images.iter().map(|image| image.boundary.lsn)), [3, 2]);
    for image in manifest.images {
        let record = &bytes[image.bytes.start as usize..image.bytes.end as usize];
        let mut decoder = crate::formats::record::Decoder::checking();
        decoder.next(&mut &*record).expect("record version 2");
        assert!(decoder.time().is_some() && decoder.time() == image.boundary.time);
        let disk: std::sync::Arc<dyn highwater_disk::Disk> = std::sync::Arc::new(highwater_disk::SimDisk::new(1));
        let mut restoring = crate::local::bind::Restoring::begin(&disk, "/a.db".as_ref()).expect("a free path");
        restoring.start_at(image.boundary.lsn);
        restoring.push(record).expect("an intact image");
        assert_eq!((restoring.lsn(), restoring.pages()), (image.boundary.lsn, 2));
    }
    bytes[8] = 3;
    let checksum = crc32c::crc32c(&bytes[..252]);
    bytes[252..256].copy_from_slice(&checksum.to_le_bytes());
    assert!(Manifest::decode(&bytes).is_err_and(|error| error.to_string().contains("version")));
}

#[test]
fn golden_chunked_snapshot_decodes_and_encodes_identically() {
    use super::chunks::{chunk_id, decode_index, encode_index};
    use super::manifest::Manifest;
    let golden =
        |name: &str| std::fs::read(format!("{}/golden/{name}.bin", env!("CARGO_MANIFEST_DIR"))).expect("a file");
    let pages = [[1; 512], [2; 512]].concat();
    let bytes = golden("snapshot-2");
    let manifest = Manifest::decode(&bytes).expect("version 2");
    assert_eq!((manifest.encode(), manifest.retention_ms), (bytes.clone(), Some(86_400_000)));
    let commits = manifest.images.iter().map(|image| (image.boundary.lsn, image.restorable().lsn));
    assert_eq!(Vec::from_iter(commits), [(7, 9), (3, 3)]);
    assert!((0..bytes.len()).all(|length| Manifest::decode(&bytes[..length]).is_err()));

    let index = golden("snapshot-index-1");
    assert_eq!(manifest.images[0].chunked.as_ref().expect("chunks").indexes, [chunk_id(&index)]);
    let chunks = decode_index(index.clone().into()).expect("version 1");
    assert_eq!(encode_index(&chunks), index);
    let stored = golden("snapshot-chunk-1");
    assert_eq!((chunks[0].id, chunks[0].unpack(&stored, pages.len())), (chunk_id(&stored), Some(pages)));
    let later = [&index[..8], &[2], &index[9..]].concat();
    assert!(decode_index(later.into()).is_err_and(|error| error.to_string().contains("version")));
}
