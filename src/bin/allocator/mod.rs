//! Sets mimalloc as the global allocator of the executables. The library sets none, so that an application that embeds
//! a cluster can choose its own.

#[cfg(feature = "allocator")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Starts a thread that gives free pages back to the system.
///
/// mimalloc itself does that only while the program allocates, so a server that falls idle after a peak would keep the
/// pages.
pub(crate) fn release_free_memory_periodically() {
    #[cfg(feature = "allocator")]
    {
        const PERIOD: std::time::Duration = std::time::Duration::from_secs(1);
        let thread = std::thread::Builder::new().name("release-memory".to_owned());
        let started = thread.spawn(|| {
            loop {
                std::thread::sleep(PERIOD);
                // `false`: do not force the collection.
                mimalloc::collect(false);
            }
        });
        if let Err(error) = started {
            minimq_common::tell!(
                "warning: free memory may stay with this process, because a thread cannot start: {error}"
            );
        }
    }
}
