//! Paths as text, with `/` between their parts.

/// Returns whether `path` is `above`, or is below it.
#[must_use]
pub fn is_within(path: &str, above: &str) -> bool {
    below(path, above).is_some()
}

/// Returns what `path` adds to `above`: nothing, or text that begins with a slash.
#[must_use]
pub fn below<'a>(path: &'a str, above: &str) -> Option<&'a str> {
    let rest = path.trim_end_matches('/').strip_prefix(above.trim_end_matches('/'))?;
    (rest.is_empty() || rest.starts_with('/')).then_some(rest)
}

/// Returns the directories above a relative path, the outermost first.
pub fn ancestors(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices('/').map(|(at, _)| &path[..at])
}
