//! Recognizes the `instance` file of releases before 0.1.1.
//!
//! On a file system without birth times, they identified a file by its inode and device numbers.
//! That fingerprint counts only in a file that has no file system ID, and the next write of
//! `instance` replaces it.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;

use super::INODE;

/// Returns the fingerprint that those releases gave a file without a birth time.
pub(super) fn fingerprint(file: &Metadata) -> String {
    format!("{INODE}{} device {}", file.ino(), file.dev())
}
