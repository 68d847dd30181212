//! Reduces the resident memory of the binary's code. Startup touches much code that is never needed again, and those
//! pages would stay resident until the machine runs short of memory.

use std::ffi::{c_int, c_void};
use std::time::Duration;

/// The two delays after which the binary's code pages are released. The first is long enough for a small job to start,
/// the second for a service and its jobs.
const PAUSES: [Duration; 2] = [Duration::from_millis(200), Duration::from_secs(2)];

/// Releases the pages of code and constants that startup has touched. Pages that are still needed are reloaded from the
/// page cache. Only for EdgeFlow's own binaries: another application may have modified its code in memory.
pub fn release_after_start() {
    let work = || {
        for pause in PAUSES {
            std::thread::sleep(pause);
            release();
        }
    };
    // Ignore a failure to spawn the thread: the unused code pages then just stay in memory.
    let _ = std::thread::Builder::new().name("release".into()).spawn(work);
}

fn release() {
    // SAFETY: the callback only reads what the loader hands to it.
    unsafe { libc::dl_iterate_phdr(Some(release_file), std::ptr::null_mut()) };
}

/// The loader calls this for the executable and for each shared library.
unsafe extern "C" fn release_file(file: *mut libc::dl_phdr_info, _: usize, _: *mut c_void) -> c_int {
    // SAFETY: the loader keeps `file` and its ELF segment headers valid during the callback.
    let (file, headers) = unsafe { (&*file, std::slice::from_raw_parts((*file).dlpi_phdr, (*file).dlpi_phnum.into())) };
    let page = rustix::param::page_size();

    for segment in headers.iter().filter(|header| header.p_type == libc::PT_LOAD && header.p_flags & libc::PF_W == 0) {
        let first = file.dlpi_addr as usize + segment.p_vaddr as usize;
        // Round inwards to whole pages: the first and the last page may be shared with a writable ELF segment.
        let start = first.next_multiple_of(page);
        let end = (first + segment.p_memsz as usize) / page * page;
        if start < end {
            // SAFETY: nothing writes to these pages, so the kernel reads the same bytes from the file again.
            unsafe { libc::madvise(start as *mut c_void, end - start, libc::MADV_DONTNEED) };
        }
    }
    0
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU32, Ordering};

    #[test]
    fn variables_and_addresses_keep_their_values() {
        static CHANGED: AtomicU32 = AtomicU32::new(1);
        static RELOCATED: [&str; 2] = ["one", "two"];
        CHANGED.store(2, Ordering::Relaxed);
        release();
        assert_eq!((CHANGED.load(Ordering::Relaxed), std::hint::black_box(&RELOCATED)[1]), (2, "two"));
    }
}
