//! The kernel's page cache.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd as _;

/// Which pages of a part of a file were cached at one moment.
pub struct Residency {
    start: u64,
    page_size: u64,
    pages: Vec<u8>,
}

impl Residency {
    /// Examines `range` without reading it, and without making its pages count as used.
    ///
    /// # Errors
    /// If the range is empty, or the file cannot be mapped.
    pub fn of(file: &File, range: Range<u64>) -> io::Result<Residency> {
        let page_size = rustix::param::page_size();
        let start = range.start - range.start % page_size as u64;
        let length = usize::try_from(range.end.saturating_sub(start)).map_err(io::Error::other)?;
        let offset = libc::off_t::try_from(start).map_err(io::Error::other)?;
        let mut pages = vec![0; length.div_ceil(page_size)];
        // SAFETY: the new mapping is never accessed, and `pages` has one byte for each of its pages.
        unsafe {
            let map = libc::mmap(
                std::ptr::null_mut(),
                length,
                libc::PROT_NONE,
                libc::MAP_SHARED,
                file.as_raw_fd(),
                offset,
            );
            if map == libc::MAP_FAILED {
                return Err(io::Error::last_os_error());
            }
            let error = (libc::mincore(map, length, pages.as_mut_ptr()) != 0).then(io::Error::last_os_error);
            libc::munmap(map, length);
            error.map_or(Ok(Residency { start, page_size: page_size as u64, pages }), Err)
        }
    }

    /// Whether all of `range`, which lies within the examined one, was cached.
    pub fn has(&self, range: &Range<u64>) -> bool {
        let first = (range.start - self.start) / self.page_size;
        let end = (range.end - self.start).div_ceil(self.page_size);
        self.pages[first as usize..end as usize].iter().all(|state| state & 1 == 1)
    }
}
