//! The kernel's table of mounts. Reading it touches none of them.
//!
//! The parser of `procfs-core` leaves paths escaped, and fails on the whole table if one of them is
//! not UTF-8.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::{fs, io};

/// The table's file, which can be polled for changes.
pub const TABLE: &str = "/proc/self/mountinfo";

/// A line of the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mount {
    /// The mount's number, which may be reused after an unmount.
    pub id: u64,
    /// The number of the mount that it is in.
    pub parent: u64,
    /// The device's major and minor number, as in `7:0`.
    pub device: String,
    /// The directory of the file system that appears at `target`.
    pub root: PathBuf,
    /// Where it is mounted.
    pub target: PathBuf,
    /// The file system's type, such as `ext4`.
    pub kind: String,
    /// What is mounted, such as a device's path.
    pub source: PathBuf,
}

impl Mount {
    /// Returns whether a process serves this file system.
    #[must_use]
    pub fn is_fuse(&self) -> bool {
        self.kind.starts_with("fuse")
    }
}

/// Returns the mounts, the oldest first.
///
/// # Errors
///
/// Fails if the system has no `/proc`.
pub fn read() -> io::Result<Vec<Mount>> {
    Ok(fs::read(TABLE)?.split(|byte| *byte == b'\n').filter_map(parse).collect())
}

fn parse(line: &[u8]) -> Option<Mount> {
    let fields: Vec<&[u8]> = line.split(|byte| *byte == b' ').collect();
    let separator = fields.iter().position(|field| *field == b"-")?;
    let text = |index: usize| fields.get(index).map(|field| String::from_utf8_lossy(field));

    Some(Mount {
        id: text(0)?.parse().ok()?,
        parent: text(1)?.parse().ok()?,
        device: text(2)?.into_owned(),
        root: unescape(fields.get(3)?),
        target: unescape(fields.get(4)?),
        kind: text(separator + 1)?.into_owned(),
        source: unescape(fields.get(separator + 2)?),
    })
}

/// Replaces the octal escapes with which the kernel writes spaces and the like.
fn unescape(mut field: &[u8]) -> PathBuf {
    let mut bytes = Vec::new();
    loop {
        field = match field {
            [b'\\', high @ b'0'..=b'3', middle @ b'0'..=b'7', low @ b'0'..=b'7', rest @ ..] => {
                bytes.push((high - b'0') << 6 | (middle - b'0') << 3 | (low - b'0'));
                rest
            }
            [byte, rest @ ..] => {
                bytes.push(*byte);
                rest
            }
            [] => return OsString::from_vec(bytes).into(),
        };
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn a_mount_point_may_have_spaces_and_optional_fields() {
        let line =
            br"91 28 7:3 /data /srv/my\040shop\134 rw shared:5 master:2 - ext4 /dev/loop3 rw";
        let mount = parse(line).unwrap();
        assert_eq!(mount.target, Path::new(r"/srv/my shop\"));
        assert_eq!((mount.device.as_str(), mount.is_fuse()), ("7:3", false));
        assert_eq!(mount.source, Path::new("/dev/loop3"));
    }

    #[test]
    fn a_mount_point_need_not_be_utf_8() {
        let mount = parse(b"91 28 0:50 / /srv/\xff rw - fuse.quorate  rw").unwrap();
        assert_eq!(mount.target.as_os_str().as_encoded_bytes(), b"/srv/\xff");
        assert!(mount.is_fuse());
    }
}
