//! mimalloc, with options for a node that may run under a small memory limit.

use std::ffi::{c_int, c_long};

pub use mimalloc::MiMalloc;

/// `mi_option_purge_delay` in `mimalloc.h`. The bindings have no name for it.
const PURGE_DELAY: c_int = 15;
/// How long freed memory stays resident, in milliseconds. With the default of a second, a flood of
/// large requests takes far more memory than is in use.
const PURGE_DELAY_MS: c_long = 10;

/// Sets the options that the environment has not set. Call it before any thread is started.
pub fn configure() {
    unsafe extern "C" {
        fn mi_option_set_default(option: c_int, value: c_long);
    }

    // SAFETY: any value is valid for this option, and no other thread reads the options yet.
    unsafe { mi_option_set_default(PURGE_DELAY, PURGE_DELAY_MS) }
}
