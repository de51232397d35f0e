//! Finds a store's FUSE mounts in the kernel's mount table, which outlives both the node and a
//! mount's process.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use quorate_core::hash::Hash;
use quorate_runtime_tokio::node::data_dir::disk;

use super::handles::blocking;
use super::protocol::CheckDoc;

/// Time that a mount has to answer `doctor`.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the device name of the mounts of the store in the directory `data`.
#[must_use]
pub fn source(data: &Path) -> String {
    let data = data.canonicalize().unwrap_or_else(|_| data.to_owned());
    let hash = Hash::of(data.as_os_str().as_encoded_bytes()).to_string();
    format!("quorate:{}", &hash[..10])
}

/// Returns the directories on which the store in `data` is mounted.
#[must_use]
pub fn list(data: &Path) -> Vec<String> {
    let table = fs::read("/proc/self/mounts").unwrap_or_default();
    mount_points(&String::from_utf8_lossy(&table), &source(data))
}

fn mount_points(table: &str, source: &str) -> Vec<String> {
    let escapes = [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")];
    let points = table.lines().filter_map(|line| line.strip_prefix(source)?.split(' ').nth(1));
    let unescape = |point: &str| {
        escapes.iter().fold(point.to_owned(), |point, (from, to)| point.replace(from, to))
    };
    points.map(unescape).collect()
}

/// Checks that each mount of the store in `data` still has its process.
pub(super) async fn examine(data: &Path) -> Vec<CheckDoc> {
    let mut checks = Vec::new();
    for point in list(data) {
        let path = point.clone();
        let probe = tokio::time::timeout(PROBE_TIMEOUT, blocking(move || disk(Path::new(&path))));
        checks.push(match probe.await {
            Ok(Err(error)) if error.kind() == ErrorKind::NotConnected => CheckDoc::fail(
                "mount",
                format!(
                    "the process of {point} has died: run `fusermount3 -u` on it, and mount again"
                ),
            ),
            Err(_) => CheckDoc::warn("mount", format!("{point} is busy, or does not respond")),
            Ok(_) => CheckDoc::pass("mount", point),
        });
    }
    checks
}

#[cfg(test)]
mod tests {
    #[test]
    fn mount_points_are_unescaped_and_belong_to_the_store() {
        let table = "quorate:a /my\\040files\\134040 fuse.quorate rw 0 0\nquorate:b /other fuse.quorate rw 0 0\n";
        assert_eq!(super::mount_points(table, "quorate:a"), ["/my files\\040"]);
    }
}
