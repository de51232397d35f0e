//! The kernel's table of mounts. Reading it touches none of them.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use super::{Result, failed};

const TABLE: &str = "/proc/self/mountinfo";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Mount {
    /// The device's major and minor number, as in `7:0`.
    pub(super) device: String,
    pub(super) target: PathBuf,
    pub(super) is_fuse: bool,
    pub(super) source: PathBuf,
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

fn parse(line: &[u8]) -> Option<Mount> {
    let fields: Vec<&[u8]> = line.split(|byte| *byte == b' ').collect();
    let separator = fields.iter().position(|field| *field == b"-")?;
    Some(Mount {
        device: String::from_utf8(fields.get(2)?.to_vec()).ok()?,
        target: unescape(fields.get(4)?),
        is_fuse: fields.get(separator + 1)?.starts_with(b"fuse"),
        source: unescape(fields.get(separator + 2)?),
    })
}

/// Returns the mounts, the oldest first.
pub(super) fn read() -> Result<Vec<Mount>> {
    let table = std::fs::read(TABLE).map_err(failed("read", TABLE.as_ref()))?;
    Ok(table.split(|byte| *byte == b'\n').filter_map(parse).collect())
}

/// Returns the mount at `target`, whose path must have no links.
pub(super) fn find(target: &Path) -> Result<Option<Mount>> {
    Ok(read()?.into_iter().rfind(|mount| mount.target == target))
}

/// Returns whether anything may be mounted below `directory`, whose path must have no links.
#[must_use]
pub fn has_mounts(directory: &Path) -> bool {
    read().map_or(true, |all| all.iter().any(|mount| mount.target.starts_with(directory)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_point_may_have_spaces_and_optional_fields() {
        let line =
            br"91 28 7:3 /data /srv/my\040shop\134 rw shared:5 master:2 - ext4 /dev/loop3 rw";
        let mount = parse(line).unwrap();
        assert_eq!(mount.target, Path::new(r"/srv/my shop\"));
        assert_eq!((mount.device.as_str(), mount.is_fuse), ("7:3", false));
        assert_eq!(mount.source, Path::new("/dev/loop3"));
    }
}
