//! Computes the machine fingerprint: a hash of all sources that determine what a seed does.
//! Capsules record it, so that a replay can report whether the code has changed.

use std::path::{Path, PathBuf};
use std::{env, fs};

fn main() {
    let manifest = env::var_os("CARGO_MANIFEST_DIR").expect("cargo sets CARGO_MANIFEST_DIR");
    let above = &mut Path::new(&manifest).ancestors();
    let workspace = above
        .find(|at| at.join("core/machine").is_dir())
        .expect("the crate is inside the workspace");
    let mut hash = FNV_OFFSET;
    for package in packages(workspace) {
        let mut files = Vec::new();
        collect(&package.join("src"), &mut files);
        files.sort();
        for file in files {
            // Watching files rather than directories is enough: a new file has no effect until an
            // existing file declares it.
            println!("cargo::rerun-if-changed={}", file.display());
            let relative =
                file.strip_prefix(workspace).expect("source files are inside the workspace");
            let text = fs::read(&file).expect("source files are readable");
            mix(&mut hash, relative.to_string_lossy().as_bytes());
            mix(&mut hash, &text.len().to_le_bytes());
            mix(&mut hash, &text);
        }
    }
    println!("cargo::rustc-env=QUORATE_MACHINE_FINGERPRINT={hash:016x}");
}

/// Returns every package of `core`, the simulator, and this package with those of its own that it uses.
fn packages(workspace: &Path) -> Vec<PathBuf> {
    let manifest = |package: &Path| fs::read_to_string(package.join("Cargo.toml"));
    let below = |directory: &str| {
        let entries = fs::read_dir(workspace.join(directory)).expect("the directory is readable");
        let paths = entries.map(|entry| entry.expect("directory entries are readable").path());
        paths.filter(|path| path.join("Cargo.toml").exists())
    };
    let own = manifest(&workspace.join("scenarios")).expect("the manifest is readable");
    let is_used = |package: &PathBuf| {
        let text = manifest(package).expect("the manifest is readable");
        let name = text.lines().find_map(|line| line.strip_prefix("name = "));
        own.contains(&format!("\n{}.", name.expect("a package has a name").trim_matches('"')))
    };
    let mut packages = Vec::from(["core", "sim", "scenarios"].map(|it| workspace.join(it)));
    packages.extend(below("core").chain(below("scenarios").filter(is_used)));
    packages.sort();
    packages
}

fn collect(directory: &Path, files: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(directory).expect("source directories are readable") {
        let path = entry.expect("directory entries are readable").path();
        // Test modules do not affect a run, so editing them must not rebuild the scenarios.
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

/// FNV-1a is sufficient: the hash only distinguishes versions of the sources and faces no attacker.
const FNV_OFFSET: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x0000_0100_0000_01b3;

fn mix(hash: &mut u64, bytes: &[u8]) {
    for byte in bytes {
        *hash = (*hash ^ u64::from(*byte)).wrapping_mul(FNV_PRIME);
    }
}
