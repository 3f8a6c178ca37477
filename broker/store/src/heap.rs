//! Gives freed memory back to the system. It is here because no other crate of the servers may have `unsafe` code.
#![allow(unsafe_code)]

/// Has glibc release the free pages between those that are in use, which it otherwise keeps for good. This may take some
/// milliseconds. Does nothing with another C library.
pub fn release_free_memory() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        // SAFETY: this is the declaration of malloc.h. The function takes no pointer, and any thread may call it.
        unsafe extern "C" {
            safe fn malloc_trim(pad: usize) -> std::ffi::c_int;
        }
        malloc_trim(0);
    }
}
