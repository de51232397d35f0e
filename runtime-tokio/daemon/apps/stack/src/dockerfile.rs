//! The project that a Dockerfile without a Compose file stands for: one service, which is built from it.

use std::path::{Path, PathBuf};

use quorate_apps::stack::plan::variables::Values;
use serde_json::json;

use crate::files::{Files, USUAL_NAMES};
use crate::model::literal;

const NAMES: [&str; 2] = ["Dockerfile", "Containerfile"];
pub(crate) const SERVICE: &str = "web";
/// The port of an image that exposes none.
pub(crate) const USUAL_PORT: u16 = 80;

/// Returns the Dockerfile that `path` is by its name, or that it has if it is a directory without a Compose file.
#[must_use]
pub fn dockerfile_at(path: &Path) -> Option<PathBuf> {
    if path.is_dir() {
        let has_project = USUAL_NAMES.iter().any(|name| path.join(name).is_file());
        return NAMES
            .map(|name| path.join(name))
            .into_iter()
            .find(|it| !has_project && it.is_file());
    }
    let name = path.file_name()?.to_str()?;
    let is_other = [".yaml", ".yml", ".toml"].iter().any(|it| name.ends_with(it));
    (!is_other && name.split('.').any(|part| NAMES.contains(&part))).then(|| path.to_owned())
}

impl Files {
    /// Returns the Dockerfile, if that is all of the project.
    #[must_use]
    pub fn dockerfile(&self) -> Option<PathBuf> {
        match &self.files[..] {
            [] => dockerfile_at(&self.checkout.directory),
            [only] => dockerfile_at(only),
            _ => None,
        }
    }

    /// Returns the standard input for Compose, which is the Compose file for a Dockerfile.
    pub(crate) fn input(&self) -> Vec<u8> {
        let Some(path) = self.dockerfile() else { return Vec::new() };
        let web = json!({
            "build": { "context": ".", "dockerfile": literal(&path.to_string_lossy()) },
            "restart": "unless-stopped",
        });
        json!({ "services": { SERVICE: web } }).to_string().into_bytes()
    }
}

/// Reads variables as `docker run --env-file` does: a value is the rest of its line, and a name without one
/// takes this process's. Compose would cut a password at its first `$` or `#`.
pub(crate) fn variables(file: &str) -> Values {
    let read = |line: &str| match line.split_once('=') {
        Some((name, value)) => Some((name.to_owned(), value.to_owned())),
        None => Some((line.trim_end().to_owned(), std::env::var(line.trim_end()).ok()?)),
    };
    let lines = file.trim_start_matches('\u{feff}').lines().map(str::trim_start);
    lines.filter(|it| !it.is_empty() && !it.starts_with('#')).filter_map(read).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_the_rest_of_its_line() {
        let read = variables("\u{feff}A=pa$word #1\r\n\n  # no\nNOT_IN_THE_ENVIRONMENT\n");
        assert_eq!(Vec::from_iter(read), [("A".into(), "pa$word #1".into())]);
    }
}
