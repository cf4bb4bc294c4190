//! A pool of read buffers.
//!
//! A fresh buffer costs a page fault per 4 KiB, which is as much as copying data into it. So buffers of common sizes
//! return to the pool when their last reference is dropped.

use bytes::Bytes;
use highwater_base::Lock as _;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard};

/// The largest pooled buffer: one chunk of a long response, which may end with a whole WAL frame.
pub(crate) const BUFFER_BYTES_MAX: usize = 2 << 20;

/// The allocator already caches smaller buffers.
const BUFFER_BYTES_MIN: usize = 64 << 10;

/// The pool's capacity: enough for eight readers at full speed.
const IDLE_BYTES_MAX: usize = 16 << 20;

/// Idle buffers.
#[derive(Debug, Default)]
pub(crate) struct Buffers(Mutex<FreeList>);

/// All stores of the process share one pool.
static SHARED: LazyLock<Arc<Buffers>> = LazyLock::new(Arc::default);

/// The process-wide pool.
pub(crate) fn shared() -> &'static Arc<Buffers> {
    &SHARED
}

#[derive(Debug, Default)]
struct FreeList {
    buffers: Vec<Vec<u8>>,
    bytes: usize,
}

impl Buffers {
    fn idle(&self) -> MutexGuard<'_, FreeList> {
        self.0.locked()
    }

    /// An empty buffer with room for `bytes`.
    pub(crate) fn empty(&self, bytes: usize) -> Vec<u8> {
        let mut buffer = self.take(bytes);
        buffer.clear();
        buffer
    }

    /// A buffer of at least `bytes`, with arbitrary contents.
    pub(crate) fn filled(&self, bytes: usize) -> Vec<u8> {
        let mut buffer = self.take(bytes);
        if buffer.len() < bytes {
            buffer.resize(bytes, 0);
        }
        buffer
    }

    fn take(&self, bytes: usize) -> Vec<u8> {
        if (BUFFER_BYTES_MIN..=BUFFER_BYTES_MAX).contains(&bytes) {
            let mut idle = self.idle();
            // The most recently returned buffer is the most likely to be in the CPU cache.
            if let Some(at) = idle.buffers.iter().rposition(|buffer| buffer.capacity() >= bytes) {
                let buffer = idle.buffers.remove(at);
                idle.bytes -= buffer.capacity();
                return buffer;
            }
        }
        Vec::with_capacity(bytes)
    }

    /// Returns a buffer to the pool, if its size qualifies and the pool is not full.
    pub(crate) fn recycle(&self, buffer: Vec<u8>) {
        let bytes = buffer.capacity();
        if !(BUFFER_BYTES_MIN..=BUFFER_BYTES_MAX).contains(&bytes) {
            return;
        }
        let mut idle = self.idle();
        if idle.bytes + bytes <= IDLE_BYTES_MAX {
            idle.bytes += bytes;
            idle.buffers.push(buffer);
        }
    }

    /// Wraps a buffer so that it returns to the pool when its last reference is dropped.
    pub(crate) fn lend(self: &Arc<Self>, buffer: Vec<u8>) -> Bytes {
        if buffer.capacity() < BUFFER_BYTES_MIN || buffer.capacity() > BUFFER_BYTES_MAX {
            return buffer.into();
        }
        Bytes::from_owner(PooledBuffer { buffer, pool: Arc::clone(self) })
    }
}

/// A buffer in use.
struct PooledBuffer {
    buffer: Vec<u8>,
    pool: Arc<Buffers>,
}

impl AsRef<[u8]> for PooledBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.buffer
    }
}

impl Drop for PooledBuffer {
    fn drop(&mut self) {
        self.pool.recycle(std::mem::take(&mut self.buffer));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffer_is_reused_after_its_last_reference_drops() {
        let buffers = Arc::new(Buffers::default());
        let mut buffer = buffers.empty(100 << 10);
        buffer.extend_from_slice(&[7; 100 << 10]);
        let address = buffer.as_ptr();
        let bytes = buffers.lend(buffer);
        let part = bytes.slice(5..10);
        drop(bytes);
        assert_eq!((buffers.idle().buffers.len(), &part[..]), (0, &[7; 5][..]));
        drop(part);
        let again = buffers.empty(100 << 10);
        assert_eq!((again.as_ptr(), again.len()), (address, 0));
    }

    #[test]
    fn pool_size_is_bounded() {
        let buffers = Arc::new(Buffers::default());
        let taken: Vec<_> = (0..40).map(|_| buffers.empty(BUFFER_BYTES_MAX)).collect();
        taken.into_iter().for_each(|buffer| drop(buffers.lend(buffer)));
        drop(buffers.lend(buffers.empty(BUFFER_BYTES_MAX * 2)));
        drop(buffers.lend(buffers.empty(10)));
        assert_eq!(buffers.idle().bytes, IDLE_BYTES_MAX);
        assert_eq!(buffers.idle().buffers.iter().map(Vec::capacity).sum::<usize>(), IDLE_BYTES_MAX);
    }
}
