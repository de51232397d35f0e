//! Tests of all scenarios: over many seeds, across processes, and as capsules.

#[cfg(not(planted))]
compile_error!(
    "RUSTFLAGS has replaced the flags of `.cargo/config.toml`, which would leave out the scenarios \
     with small limits: add `--cfg planted` to it, or unset it"
);

mod capsule;
mod catalogue;
mod first;
mod golden;
mod merge;
mod mirror_limits;
mod seeds;
mod thousands;

/// Simulations allocate often, and this allocator is faster than the system's.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The library's private modules that have unit tests. Only these are compiled a second time.
#[path = "../../src/mesh"]
#[allow(dead_code, reason = "the library uses the rest")]
mod mesh {
    mod model;
}
