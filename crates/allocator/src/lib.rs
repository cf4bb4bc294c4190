//! # Purpose
//! The global allocator of the `highwater` binary: mimalloc for small blocks, the system's for large ones.
//!
//! A request makes dozens of small allocations and frees some on another thread, which glibc handles slowly. mimalloc
//! keeps freed memory for a while, so large buffers would push the process past its memory budgets.
//!
//! It is a crate of its own so that it is optimized for speed, which the command line is not.
//!
//! # Modules
//! None.
//!
//! # Invariants
//! A block's size alone decides which allocator owns it.
//!
//! # Must not depend on
//! Any other crate of the workspace. Only the binary may depend on this one, because linking it replaces the allocator.

use libmimalloc_sys as mi;
use std::alloc::{GlobalAlloc, Layout, System};

const SMALL_BYTES_MAX: usize = 64 << 10;

struct BySize;

/// mimalloc aligns every block to a word. Its calls that take an alignment are slower.
const WORD_BYTES: usize = align_of::<usize>();

#[global_allocator]
static ALLOCATOR: BySize = BySize;

/// Disables transparent huge pages for this process. Where they are always on, they would multiply the memory of
/// mimalloc's sparse arenas.
pub fn disable_huge_pages() {
    #[cfg(target_os = "linux")]
    // SAFETY: the call takes only integers. If it fails, nothing changes.
    unsafe {
        libc::prctl(libc::PR_SET_THP_DISABLE, 1usize, 0usize, 0usize, 0usize);
    }
}

/// Makes all threads share glibc's freed blocks. By default each has an arena, which keeps the most that its thread
/// ever held. Only large blocks go there, so its lock is rarely taken.
pub fn share_large_blocks() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    // SAFETY: the call takes only integers. If it fails, nothing changes.
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, 1);
    }
}

/// Makes glibc unmap each freed block of 1 MiB or more. Otherwise it keeps blocks of up to 32 MiB in its heap, which is
/// faster, but fragments under large requests.
pub fn release_large_blocks() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    // SAFETY: the calls take only integers. If they fail, nothing changes.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, 1 << 20);
        libc::mallopt(libc::M_TRIM_THRESHOLD, 8 << 20);
    }
}

/// Gives mimalloc's free pages back to the system. It does so by itself only during later allocations, so an idle
/// process would keep its peak.
pub fn release_free_pages() {
    // SAFETY: the call has no precondition, and frees no block that is in use.
    unsafe { mi::mi_collect(true) }
}

// SAFETY: callers pass a block's own layout, so every block goes back to the allocator that it came from.
unsafe impl GlobalAlloc for BySize {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's contract is passed on.
        unsafe {
            match (layout.size(), layout.align()) {
                (size @ ..=SMALL_BYTES_MAX, ..=WORD_BYTES) => mi::mi_malloc(size).cast(),
                (size @ ..=SMALL_BYTES_MAX, align) => mi::mi_malloc_aligned(size, align).cast(),
                _ => System.alloc(layout),
            }
        }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as above.
        unsafe {
            match layout.size() {
                size @ ..=SMALL_BYTES_MAX => mi::mi_zalloc_aligned(size, layout.align()).cast(),
                _ => System.alloc_zeroed(layout),
            }
        }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: as above.
        unsafe {
            if layout.size() <= SMALL_BYTES_MAX { mi::mi_free(block.cast()) } else { System.dealloc(block, layout) }
        }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: as above. The caller guarantees that `size` is valid for the alignment, and a new block is disjoint.
        unsafe {
            match (layout.size() <= SMALL_BYTES_MAX, size <= SMALL_BYTES_MAX) {
                (true, true) => mi::mi_realloc_aligned(block.cast(), size, layout.align()).cast(),
                (false, false) => System.realloc(block, layout, size),
                _ => {
                    let moved = self.alloc(Layout::from_size_align_unchecked(size, layout.align()));
                    if !moved.is_null() {
                        moved.copy_from_nonoverlapping(block, layout.size().min(size));
                        self.dealloc(block, layout);
                    }
                    moved
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_have_the_requested_alignment() {
        for (size, align) in [1, 8, 24, 1_000].into_iter().flat_map(|size| [1, 8, 16, 128].map(|align| (size, align))) {
            let layout = Layout::from_size_align(size, align).expect("a layout");
            // SAFETY: the size is not zero, and each block is freed once with its layout.
            unsafe {
                for block in [(); 8].map(|()| BySize.alloc(layout)) {
                    assert!(!block.is_null() && block.addr().is_multiple_of(align), "{layout:?}");
                    BySize.dealloc(block, layout);
                }
            }
        }
    }

    #[test]
    fn a_block_keeps_its_bytes_when_it_changes_allocator() {
        let mut bytes = Vec::new();
        for size in [1, SMALL_BYTES_MAX, SMALL_BYTES_MAX + 1, 1 << 20, SMALL_BYTES_MAX, 7] {
            bytes.reserve_exact(size.saturating_sub(bytes.len()));
            bytes.extend((bytes.len()..size).map(|at| (at % 251) as u8));
            bytes.truncate(size);
            bytes.shrink_to_fit();
            assert!(bytes.iter().copied().eq((0..size).map(|at| (at % 251) as u8)), "{size}");
        }
    }
}
