//! Recognizes what releases before 0.2.0 have left on a machine.
//!
//! They named a program's cgroup without the device of the application's directory. Processes in
//! such a cgroup can outlive an upgrade, and must still be killed.

/// Returns the former name of the cgroup that is now `quorate-APP-INODE-DEVICE`.
pub(crate) fn group_name(current: &str) -> &str {
    current.rsplit_once('-').map_or(current, |(former, _device)| former)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_former_name_of_a_cgroup_lacks_only_the_device() {
        assert_eq!(group_name("quorate-my-wiki-17-2049"), "quorate-my-wiki-17");
    }
}
