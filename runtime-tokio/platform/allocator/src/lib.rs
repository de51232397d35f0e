//! mimalloc, with options for a node that may run under a small memory limit.

use std::env;
use std::ffi::c_long;

pub use mimalloc::MiMalloc;
use mimalloc::sys;

/// How long freed memory stays resident, in milliseconds. With the default of a second, a flood of
/// large requests takes far more memory than is in use.
const PURGE_DELAY_MS: c_long = 10;
/// Freed blocks of this size are returned at once, in KiB. Otherwise small objects may move in
/// meanwhile, and keep the whole block resident.
const PURGE_IMMEDIATE_KIB: c_long = 2 << 10;
/// Larger objects get a mapping of their own, in KiB. That needs no zeroing, so only the used part
/// is resident. Each FUSE connection has a buffer that is just larger.
const MAX_SHARED_KIB: c_long = 16 << 10;

/// Sets the options that the environment has not set. Call it before any thread is started.
pub fn configure() {
    let options = [
        ("MIMALLOC_PURGE_DELAY", sys::mi_option_purge_delay, PURGE_DELAY_MS),
        (
            "MIMALLOC_ARENA_PURGE_IMMEDIATE_SIZE",
            sys::mi_option_arena_purge_immediate_size,
            PURGE_IMMEDIATE_KIB,
        ),
        ("MIMALLOC_ARENA_MAX_OBJECT_SIZE", sys::mi_option_arena_max_object_size, MAX_SHARED_KIB),
    ];
    for (variable, option, value) in options {
        if env::var_os(variable).is_none() {
            mimalloc::option_set(option, value);
        }
    }
}
