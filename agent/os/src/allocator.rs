//! Configures the memory allocator.

/// Makes the allocator return every buffer of a megabyte or more to the operating system when it is freed.
///
/// By default, glibc raises this threshold to the size of the largest freed buffer. After the agent has read one WAL segment,
/// the arena of each thread would then keep up to two more.
pub fn release_large_buffers() {
    #[cfg(target_env = "gnu")]
    // SAFETY: the function takes no pointers. If it fails, the default stays in effect.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, 1 << 20);
    }
}

#[cfg(all(test, target_env = "gnu"))]
mod tests {
    #[test]
    fn a_second_wal_segment_also_has_a_mapping_of_its_own() {
        const SEGMENT: usize = 16 << 20;
        super::release_large_buffers();
        for _ in 0..2 {
            let mut buffer = Vec::<u8>::with_capacity(SEGMENT);
            // SAFETY: the system allocator has returned the pointer.
            let usable = unsafe { libc::malloc_usable_size(buffer.as_mut_ptr().cast()) };
            // Only a mapping is rounded up to whole pages.
            assert!(usable > SEGMENT + 1024, "{usable}");
        }
    }
}
