//! The memory that all simulated processes share, and the allocator of this library.
//!
//! Every process maps it at the same address, so ordinary collections work across processes. Code
//! is at a different address in each process: never store a function, a trait object or a
//! `&'static str` here. Only the holder of the turn touches this memory, so it needs no lock.

use crate::world::World;
use libc::{c_int, c_void};
use std::alloc::{GlobalAlloc, Layout};

/// Above the range of mimalloc, and below that of programs and libraries.
const ADDRESS: usize = 0x4000_0000_0000;
/// Pages cost memory only once they are used.
const BYTES: usize = 8 << 30;
const BLOCK_BYTES_MIN: usize = 16;

/// The start of the shared memory.
#[repr(C, align(16))]
struct Header {
    used_bytes: usize,
    /// For each power of two, the first free block of that size. It points to the next.
    free_blocks: [*mut u8; usize::BITS as usize],
    world: World,
}

const HEADER: *mut Header = ADDRESS as *mut Header;

/// Creates the memory, and returns a descriptor of it that child processes inherit.
pub(crate) fn create() -> c_int {
    // SAFETY: The header is written after it is mapped.
    unsafe {
        let fd = libc::memfd_create(c"simulation".as_ptr(), 0);
        libc::ftruncate(fd, BYTES as libc::off_t);
        attach(fd);
        (*HEADER).used_bytes = size_of::<Header>();
        fd
    }
}

pub(crate) fn attach(fd: c_int) {
    let protection = libc::PROT_READ | libc::PROT_WRITE;
    let flags = libc::MAP_SHARED | libc::MAP_FIXED_NOREPLACE | libc::MAP_NORESERVE;
    // SAFETY: The flags refuse to replace another mapping.
    let mapped = unsafe { libc::mmap(HEADER.cast::<c_void>(), BYTES, protection, flags, fd, 0) };
    assert!(mapped == HEADER.cast(), "cannot map the shared memory");
}

pub(crate) fn world() -> *mut World {
    // SAFETY: This computes an address, and reads nothing.
    unsafe { &raw mut (*HEADER).world }
}

struct SharedAllocator;

#[global_allocator]
static ALLOCATOR: SharedAllocator = SharedAllocator;

// SAFETY: Blocks are disjoint, and aligned to `BLOCK_BYTES_MIN`. Callers hold the turn.
unsafe impl GlobalAlloc for SharedAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if layout.align() > BLOCK_BYTES_MIN {
            return std::ptr::null_mut();
        }

        let class = size_class(layout);
        unsafe {
            let block = (*HEADER).free_blocks[class];
            if !block.is_null() {
                (*HEADER).free_blocks[class] = *block.cast();
                return block;
            }

            let start = (*HEADER).used_bytes;
            if BYTES - start < 1 << class {
                return std::ptr::null_mut();
            }
            (*HEADER).used_bytes += 1 << class;
            HEADER.cast::<u8>().add(start)
        }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        let class = size_class(layout);
        unsafe {
            *block.cast() = (*HEADER).free_blocks[class];
            (*HEADER).free_blocks[class] = block;
        }
    }
}

fn size_class(layout: Layout) -> usize {
    let bytes = layout.size().max(BLOCK_BYTES_MIN);
    bytes.next_power_of_two().ilog2() as usize
}
