//! Compares Quorate's ingest and sync with those of p2panda-core and iroh-docs.
//!
//! Each table shows medians of process CPU time over interleaved rounds. See docs/measurements.md for
//! instructions and results.

mod ingest;
mod sync;

fn main() {
    ingest::table();
    println!();
    sync::table();
}
