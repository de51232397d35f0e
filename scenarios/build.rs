//! The machine fingerprint: a hash over all sources that decide what a seed does. Capsules carry it, so
//! that a replay can say whether the code is the same.

use std::path::{Path, PathBuf};
use std::{env, fs};

/// Where the sources that count lie.
const SOURCES: [&str; 14] = [
    "core/machine/src",
    "core/store/src",
    "core/mesh/src",
    "core/cluster/src",
    "core/quorum/src",
    "core/mirror/src",
    "core/content/src",
    "core/apps/src",
    "core/node/src",
    "core/replication/src",
    "core/src",
    "sim/src",
    "scenarios/src",
    "scenarios/apps/src",
];

fn main() {
    let manifest = env::var_os("CARGO_MANIFEST_DIR").expect("cargo says where the crate is");
    let above = &mut Path::new(&manifest).ancestors();
    let workspace =
        above.find(|at| at.join("core/machine").is_dir()).expect("a crate of a workspace");
    let mut hash = FNV_OFFSET;
    for sources in SOURCES {
        let mut files = Vec::new();
        collect(&workspace.join(sources), &mut files);
        files.sort();
        for file in files {
            // Each by itself: a new one is part of nothing before another names it.
            println!("cargo::rerun-if-changed={}", file.display());
            let place = file.strip_prefix(workspace).expect("found below it");
            let text = fs::read(&file).expect("a source can be read");
            mix(&mut hash, place.to_string_lossy().as_bytes());
            mix(&mut hash, &text.len().to_le_bytes());
            mix(&mut hash, &text);
        }
    }
    println!("cargo::rustc-env=QUORATE_MACHINE_FINGERPRINT={hash:016x}");
}

fn collect(directory: &Path, files: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(directory).expect("a directory of sources") {
        let path = entry.expect("an entry of it").path();
        // What only tests have decides nothing, and to change it builds no scenario anew.
        if path.file_stem().is_some_and(|stem| stem == "tests") {
            continue;
        }
        if path.is_dir() {
            collect(&path, files);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path);
        }
    }
}

/// FNV-1a: it tells one state of the sources from another, and nobody attacks it.
const FNV_OFFSET: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x0000_0100_0000_01b3;

fn mix(hash: &mut u64, bytes: &[u8]) {
    for byte in bytes {
        *hash = (*hash ^ u64::from(*byte)).wrapping_mul(FNV_PRIME);
    }
}
