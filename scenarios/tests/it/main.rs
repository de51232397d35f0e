//! What holds of every scenario: over many seeds, from one process to the next, and written down as files.

mod capsule;
mod catalogue;
mod first;
mod golden;
mod merge;
mod seeds;
mod thousands;

/// The library's private parts that have tests of their own: only they are compiled once more.
#[path = "../../src/mesh"]
#[allow(dead_code, reason = "the library uses the rest")]
mod mesh {
    mod model;
}
