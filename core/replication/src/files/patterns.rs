//! The patterns that exclude entries from a replicated directory.

/// Returns whether `pattern` excludes the entry at the path `inside` of `directory`. A pattern without
/// a `/` matches a name at any depth. Any other is a path that begins with its directory's.
#[must_use]
pub fn excludes(pattern: &[u8], directory: &[u8], inside: &[u8]) -> bool {
    if !pattern.contains(&b'/') {
        return names(inside).any(|name| matches(pattern, name));
    }
    let mut path = names(directory).chain(names(inside));
    names(pattern).all(|part| path.next().is_some_and(|name| matches(part, name)))
}

fn names(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    path.split(|byte| *byte == b'/').filter(|name| !name.is_empty())
}

/// Matches one name. Each `*` stands for any text.
fn matches(pattern: &[u8], name: &[u8]) -> bool {
    let mut parts = pattern.split(|byte| *byte == b'*');
    let Some(mut rest) = name.strip_prefix(parts.next().unwrap_or_default()) else { return false };
    let Some(last) = parts.next_back() else { return rest.is_empty() };
    for part in parts.filter(|part| !part.is_empty()) {
        let Some(at) = rest.windows(part.len()).position(|it| it == part) else { return false };
        rest = &rest[at + part.len()..];
    }
    rest.ends_with(last)
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_name_matches_at_any_depth_and_a_path_from_its_directory() {
        for (pattern, inside, expected) in [
            ("cache", "a/cache/b", true),
            ("cache", "a/cache2", false),
            ("data", "a", false),
            ("*.tmp", "a/.tmp", true),
            ("a*a", "a", false),
            ("a*b*c", "a-b-b-c", true),
            ("srv/data/log", "log/today", true),
            ("srv/data/log", "a/log", false),
            ("srv/data/*/tmp", "a/tmp", true),
            ("srv/data/*/tmp", "a", false),
        ] {
            let found = super::excludes(pattern.as_bytes(), b"/srv/data", inside.as_bytes());
            assert_eq!(found, expected, "{pattern} on {inside}");
        }
    }
}
