//! The `quorate` binary: runs a node, and provides the commands that operate it.
#![forbid(unsafe_code)]

use std::process::ExitCode;

#[cfg(feature = "mimalloc")]
#[global_allocator]
static ALLOCATOR: quorate_allocator::MiMalloc = quorate_allocator::MiMalloc;

fn main() -> ExitCode {
    #[cfg(feature = "mimalloc")]
    quorate_allocator::configure();
    if cfg!(target_feature = "crt-static") {
        assert!(quorate_name_service::use_builtin_sources(), "glibc refuses its own name services");
    }
    // Application watchdogs run this same binary. Dispatch to them first, to keep their memory use
    // small.
    quorate_app_host::guard::run_if_asked().unwrap_or_else(quorate::main)
}
