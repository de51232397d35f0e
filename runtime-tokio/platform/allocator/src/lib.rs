//! mimalloc, with options for a node that may run under a small memory limit.

use std::env;
use std::ffi::c_long;

pub use mimalloc::MiMalloc;

/// How long freed memory stays resident, in milliseconds. With the default of a second, a flood of
/// large requests takes far more memory than is in use.
const PURGE_DELAY_MS: c_long = 10;

/// Sets the options that the environment has not set. Call it before any thread is started.
pub fn configure() {
    if env::var_os("MIMALLOC_PURGE_DELAY").is_none() {
        mimalloc::option_set(mimalloc::sys::mi_option_purge_delay, PURGE_DELAY_MS);
    }
}
