//! Parses the entries of a container's `mounts` and `devices`.

/// The mount options. Those of one group exclude each other.
const OPTION_GROUPS: [&[&str]; 5] = [
    &["ro", "rw"],
    &["z", "Z"],
    &["shared", "slave", "private", "rshared", "rslave", "rprivate"],
    &["nocopy"],
    &["U"],
];
/// Minimum and maximum length of a volume's name, in bytes. Docker refuses a single letter.
const VOLUME_NAME_BYTES: core::ops::RangeInclusive<usize> = 2..=255;

/// A host path or a named volume that is mounted into a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Mount<'a> {
    /// An absolute path on the host, or a volume's name.
    pub source: &'a str,
    /// The absolute path in the container.
    pub target: &'a str,
    /// The options, separated by commas.
    pub options: &'a str,
}

impl<'a> Mount<'a> {
    /// Parses a mount such as `/var/lib/shop:/data` or `cache:/cache:ro,z`.
    #[must_use]
    pub fn read(text: &'a str) -> Option<Mount<'a>> {
        let (source, rest) = text.split_once(':')?;
        let (target, options) = match rest.split_once(':') {
            Some((_, options)) if !are_options(options) => return None,
            Some(parts) => parts,
            None => (rest, ""),
        };
        let is_source = source.starts_with('/') || is_volume_name(source);
        (is_source && target.starts_with('/')).then_some(Mount { source, target, options })
    }

    /// Returns whether the source is a volume's name instead of a path.
    #[must_use]
    pub fn is_volume(&self) -> bool {
        !self.source.starts_with('/')
    }

    /// Returns whether the container cannot write to it.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.options.split(',').any(|option| option == "ro")
    }
}

fn are_options(text: &str) -> bool {
    let is_used = |group: &&&[&str]| text.split(',').any(|option| group.contains(&option));
    OPTION_GROUPS.iter().filter(is_used).count() == text.split(',').count()
}

fn is_volume_name(text: &str) -> bool {
    VOLUME_NAME_BYTES.contains(&text.len())
        && text.starts_with(|char: char| char.is_ascii_alphanumeric())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte))
}

/// A device of the host that a container may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Device<'a> {
    /// The path on the host.
    pub host: &'a str,
    /// The path in the container.
    pub inside: &'a str,
    /// Some of `r`, `w` and `m`: read, write and `mknod`.
    pub permissions: &'a str,
}

impl<'a> Device<'a> {
    /// Parses a device such as `/dev/dri`, `/dev/sda:r` or `/dev/ttyUSB0:/dev/modem:rw`.
    #[must_use]
    pub fn read(text: &'a str) -> Option<Device<'a>> {
        let last = text.rsplit_once(':').filter(|(_, last)| !last.starts_with('/'));
        let (paths, permissions) = last.unwrap_or((text, "rwm"));
        let (host, inside) = paths.split_once(':').unwrap_or((paths, paths));
        let known = "rwm".chars().filter(|it| permissions.contains(*it)).count();
        let are_paths = host.starts_with('/') && inside.starts_with('/') && !inside.contains(':');
        let is_valid = are_paths && known > 0 && known == permissions.len();
        is_valid.then_some(Device { host, inside, permissions })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mounts_have_known_options_that_do_not_conflict() {
        let mount = Mount::read("my_cache.1:/cache:Z,ro").unwrap();
        assert_eq!(mount, Mount { source: "my_cache.1", target: "/cache", options: "Z,ro" });
        assert!(mount.is_volume() && mount.is_read_only());
        let mount = Mount::read("/ro:/ro").unwrap();
        assert!(!mount.is_volume() && !mount.is_read_only());
        for bad in ["/a:/b:", "/a:/b:ro,rw", "/a:/b:z,z", "/a:/b:ro,", "./a:/b", "a/b:/c"] {
            assert_eq!(Mount::read(bad), None, "{bad}");
        }
    }

    #[test]
    fn a_device_defaults_to_the_same_path_and_all_permissions() {
        for (text, inside, permissions) in [
            ("/dev/a", "/dev/a", "rwm"),
            ("/dev/a:r", "/dev/a", "r"),
            ("/dev/a:/dev/b", "/dev/b", "rwm"),
            ("/dev/a:/dev/b:wr", "/dev/b", "wr"),
        ] {
            assert_eq!(Device::read(text), Some(Device { host: "/dev/a", inside, permissions }));
        }
        for bad in ["", "a", "/a:", "/a:b", "/a:rr", "/a:/b:/c", "/a:b:r"] {
            assert_eq!(Device::read(bad), None, "{bad}");
        }
    }
}
