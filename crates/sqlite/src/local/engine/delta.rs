//! Stores a file as its difference from another one. See `docs/formats/commit-log.md`.

use highwater_disk::File;
use std::io;

const MAGIC: &[u8; 8] = b"HWDELTA1";
/// The magic, the file's length and its digest.
const HEADER_BYTES: usize = 48;
const BLOCK_BYTES: usize = 1 << 20;

/// Equal bytes become zeros, which compress to almost nothing.
fn xor_with(base: &dyn File, block: &mut [u8], offset: u64) -> io::Result<()> {
    let mut other = vec![0; base.length()?.saturating_sub(offset).min(block.len() as u64) as usize];
    base.read_exact_at(&mut other, offset)?;
    block.iter_mut().zip(other).for_each(|(byte, other)| *byte ^= other);
    Ok(())
}

pub(super) fn encode(base: &dyn File, file: &dyn File, delta: &dyn File) -> io::Result<()> {
    let length = file.length()?;
    let mut hasher = blake3::Hasher::new();
    let mut end = HEADER_BYTES as u64;
    for offset in (0..length).step_by(BLOCK_BYTES) {
        let mut block = vec![0; (length - offset).min(BLOCK_BYTES as u64) as usize];
        file.read_exact_at(&mut block, offset)?;
        hasher.update(&block);
        xor_with(base, &mut block, offset)?;
        let frame = zstd::bulk::compress(&block, 1)?;
        delta.write_at(&[&(frame.len() as u32).to_le_bytes(), &frame[..]].concat(), end)?;
        end += 4 + frame.len() as u64;
    }
    delta.write_at(&[MAGIC, &length.to_le_bytes(), &hasher.finalize().as_bytes()[..]].concat(), 0)?;
    delta.set_length(end)
}

/// Passes each block of the original file to `write`, with its offset.
/// # Errors
/// `InvalidData` if the result is not the original file, or any I/O error.
pub fn decode(
    base: &dyn File,
    delta: &dyn File,
    write: &mut dyn FnMut(&[u8], u64) -> io::Result<()>,
) -> io::Result<()> {
    let invalid = || io::Error::new(io::ErrorKind::InvalidData, "the delta in lost/, or its base, is corrupt");
    let mut header = [0; HEADER_BYTES];
    delta.read_exact_at(&mut header, 0)?;
    let (length, digest) = header.strip_prefix(MAGIC).and_then(<[u8]>::split_first_chunk).ok_or_else(invalid)?;
    let mut hasher = blake3::Hasher::new();
    let mut at = HEADER_BYTES as u64;
    for offset in (0..u64::from_le_bytes(*length)).step_by(BLOCK_BYTES) {
        let mut frame_bytes = [0; 4];
        delta.read_exact_at(&mut frame_bytes, at)?;
        let mut frame = vec![0; (u32::from_le_bytes(frame_bytes) as usize).min(2 * BLOCK_BYTES)];
        delta.read_exact_at(&mut frame, at + 4)?;
        at += 4 + frame.len() as u64;
        let mut block = zstd::bulk::decompress(&frame, BLOCK_BYTES).map_err(|_| invalid())?;
        xor_with(base, &mut block, offset)?;
        hasher.update(&block);
        write(&block, offset)?;
    }
    if hasher.finalize() == *digest { Ok(()) } else { Err(invalid()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_disk::{Disk as _, OpenMode, SimDisk};
    use std::path::Path;

    #[test]
    fn version_1_decodes_only_with_its_base() {
        let disk = SimDisk::new(0);
        let file = |path: &str, bytes: &[u8]| {
            let file = disk.open(Path::new(path), OpenMode::Create).expect("a file");
            file.write_at(bytes, 0).expect("a write");
            file
        };
        let (base, original) = (file("/base", b"the base"), b"the base, extended");
        let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("golden/lost-1.delta");
        if std::env::var_os("HIGHWATER_WRITE_GOLDEN").is_some() && !fixture.exists() {
            let delta = file("/new", b"");
            encode(&*base, &*file("/original", original), &*delta).expect("it encodes");
            let mut bytes = vec![0; delta.length().expect("a length") as usize];
            delta.read_exact_at(&mut bytes, 0).expect("a read");
            std::fs::write(&fixture, bytes).expect("a write");
        }
        let delta = file("/delta", &std::fs::read(fixture).expect("the fixture exists"));
        let mut decoded = Vec::new();
        decode(&*base, &*delta, &mut |block, _| io::Write::write_all(&mut decoded, block)).expect("it decodes");
        assert_eq!(decoded, original);
        assert!(decode(&*file("/other", b"another"), &*delta, &mut |_, _| Ok(())).is_err());
    }
}
