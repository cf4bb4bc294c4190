//! Tests of version 3 commit records, which store only the byte ranges of a page that changed.

use super::*;
use proptest::prelude::*;

/// Bytes to overwrite: a position, a length and a value.
type Edit = (usize, usize, u8);

fn edits() -> impl Strategy<Value = Vec<Edit>> {
    let length = prop_oneof![4 => 1..40usize, 1 => 1..70_000usize];
    prop::collection::vec((any::<usize>(), length, prop_oneof![Just(0), any::<u8>()]), 0..6)
}

fn edited(page: &[u8], edits: &[Edit]) -> Vec<u8> {
    let mut page = page.to_vec();
    for &(at, length, value) in edits {
        let start = at % page.len();
        let end = page.len().min(start + length);
        page[start..end].fill(value);
    }
    page
}

fn record(previous: Option<&[u8]>, image: &[u8], compress_bytes_min: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut sink = |part: &[u8]| {
        bytes.extend_from_slice(part);
        Ok(())
    };
    let mut encoder = Encoder::take().expect("an encoder");
    let header = Header { lsn: 2, synced: 0, page_size: image.len() as u32, pages_after: 1, page_count: 1 };
    encoder.begin_ranges(header, None, compress_bytes_min);
    encoder.changed_page(1, previous, image, &mut sink).expect("a page");
    encoder.finish(0, &mut sink).expect("the end");
    encoder.release();
    bytes
}

fn replay(mut bytes: &[u8], onto: &[u8]) -> Vec<u8> {
    let mut decoder = Decoder::new().expect("a decoder");
    let mut page = Vec::new();
    let mut previous = |_, buffer: &mut [u8]| {
        buffer.copy_from_slice(onto);
        Ok(())
    };
    while let Some(event) = decoder.next_onto(&mut bytes, &mut previous).expect("a valid record") {
        if let Event::Pages { images, .. } = event {
            page = images.to_vec();
        }
    }
    page
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn replay_gives_the_last_image_from_any_mix_of_the_images(
        page_size in prop::sample::select(vec![512usize, 4_096, 65_536]),
        commits in prop::collection::vec(edits(), 1..5),
        compress_bytes_min in prop::sample::select(vec![0, usize::MAX]),
        tear in 1..600usize,
    ) {
        let mut images = vec![Vec::from_iter((0..page_size).map(|at| (at % 251) as u8))];
        for edits in &commits {
            images.push(edited(&images[images.len() - 1], edits));
        }
        let mut page = Vec::from_iter((0..page_size).map(|at| images[at / tear % images.len()][at]));
        for pair in images.windows(2) {
            page = replay(&record(Some(&pair[0]), &pair[1], compress_bytes_min), &page);
        }
        prop_assert!(Some(&page) == images.last());
    }

    #[test]
    fn a_new_page_replaces_whatever_the_file_held(edits in edits()) {
        let image = edited(&[0; 512], &edits);
        let bytes = record(None, &image, usize::MAX);
        prop_assert!(bytes.len() <= HEADER_BYTES + 17 + 512 + ranges::OVERHEAD_BYTES_MAX + TRAILER_BYTES);
        prop_assert_eq!(replay(&bytes, &[0xff; 512]), image);
    }
}

#[test]
fn ranges_are_not_decoded_without_the_previous_page() {
    let bytes = record(Some(&[1; 512]), &edited(&[1; 512], &[(7, 1, 2)]), usize::MAX);
    let mut input = bytes.as_slice();
    let mut decoder = Decoder::new().expect("a decoder");
    decoder.next(&mut input).expect("the header");
    assert_eq!(decoder.next(&mut input), Err(RecordError::Field("page ranges without the previous page")));
}

#[test]
fn ranges_that_overlap_leave_the_page_or_are_cut_short_are_rejected() {
    let cases: [&[u8]; 4] =
        [&[2, 0, 5, 0, 0, 0, 9, 5, 0, 0, 0, 9], &[1, 0, 255, 1, 1, 0, 9, 9], &[1, 0, 0, 0, 1, 0, 9], &[1]];
    for mut case in cases {
        assert_eq!(ranges::apply(&mut case, &mut [0; 512]), Err(RecordError::Field("page range")));
    }
}
