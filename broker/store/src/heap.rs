//! Returns freed heap memory to the operating system. This is in the store because no other crate of the servers may
//! have `unsafe` code.
#![allow(unsafe_code)]

/// Asks glibc to release the free pages that lie between used ones, which it never does by itself. May take some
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
