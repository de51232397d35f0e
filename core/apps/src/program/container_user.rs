//! Finds the IDs of a container's user, as its engine does.

/// Returns whether `user`, which is `USER[:GROUP]`, has a name that only the image's files explain.
#[must_use]
pub fn has_name(user: &str) -> bool {
    !user.is_empty() && user.split(':').any(|part| part.parse::<u32>().is_err())
}

/// Returns the owner of the volumes of a container that runs as `user`. `passwd` and `group` are the
/// image's files. There is none for root, which may give them to users of its own.
#[must_use]
pub fn owner(user: &str, passwd: &str, group: &str) -> Option<(u32, u32)> {
    let find = |file: &str, name: &str, field: usize| -> Option<u32> {
        let line = file.lines().find(|line| line.split(':').next() == Some(name))?;
        line.split(':').nth(field)?.parse().ok()
    };
    let (user, group_name) = user.split_once(':').unwrap_or((user, ""));
    let uid = user.parse().ok().or_else(|| find(passwd, user, 2))?;
    let gid = match group_name {
        "" => find(passwd, user, 3),
        name => name.parse().ok().or_else(|| find(group, name, 2)),
    };
    (uid != 0).then_some((uid, gid.unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_those_of_the_image() {
        let passwd = "root:x:0:0::/:/bin/sh\napp:x:70:71::/:/bin/sh\n";
        for (user, is_named, expected) in [
            ("", false, None),
            ("root", true, None),
            ("0:5", false, None),
            ("missing", true, None),
            ("app", true, Some((70, 71))),
            ("app:staff", true, Some((70, 50))),
            ("9:staff", true, Some((9, 50))),
            ("9:8", false, Some((9, 8))),
            ("9", false, Some((9, 0))),
        ] {
            assert_eq!(has_name(user), is_named, "{user}");
            assert_eq!(owner(user, passwd, "staff:x:50:\n"), expected, "{user}");
        }
    }
}
