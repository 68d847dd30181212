//! Counts the allocations of a thread, so that tests can bound memory and work without a clock.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering};

/// What a thread has allocated since the start of a measurement.
#[derive(Clone, Copy, Debug)]
pub struct MemoryUse {
    live_bytes: isize,
    pub peak_bytes: isize,
    pub allocations: usize,
}

const UNUSED: MemoryUse = MemoryUse { live_bytes: 0, peak_bytes: 0, allocations: 0 };

thread_local! {
    static USE: Cell<MemoryUse> = const { Cell::new(UNUSED) };
}

/// Number of running measurements. Unoptimized, counting would take a fifth of the time of all other tests.
static MEASUREMENTS: AtomicUsize = AtomicUsize::new(0);

pub fn measured<T>(work: impl FnOnce() -> T) -> (T, MemoryUse) {
    USE.set(UNUSED);
    MEASUREMENTS.fetch_add(1, Ordering::Relaxed);
    let result = work();
    MEASUREMENTS.fetch_sub(1, Ordering::Relaxed);
    (result, USE.get())
}

fn count(growth: isize) {
    if MEASUREMENTS.load(Ordering::Relaxed) == 0 {
        return;
    }

    let MemoryUse { live_bytes, peak_bytes, allocations } = USE.get();
    let live_bytes = live_bytes.saturating_add(growth);
    USE.set(MemoryUse {
        live_bytes,
        peak_bytes: peak_bytes.max(live_bytes),
        allocations: allocations + usize::from(growth > 0),
    });
}

struct CountingAllocator;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

// SAFETY: every call is passed on unchanged to the system's allocator, and counting allocates nothing.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size() as isize);
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(layout.size() as isize);
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count(size as isize - layout.size() as isize);
        unsafe { System.realloc(pointer, layout, size) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        count(-(layout.size() as isize));
        unsafe { System.dealloc(pointer, layout) }
    }
}
