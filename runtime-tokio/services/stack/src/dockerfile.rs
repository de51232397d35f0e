//! The project that a Dockerfile without a Compose file stands for: one service, which is built from it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde_json::json;

use crate::error::{Error, failed};
use crate::model::built_image;
use crate::reading::{Files, Reading, USUAL_NAMES};

const NAMES: [&str; 2] = ["Dockerfile", "Containerfile"];
const SERVICE: &str = "web";
/// The port of an image that exposes none.
const USUAL_PORT: u16 = 80;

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
            [] => dockerfile_at(&self.directory),
            [only] => dockerfile_at(only),
            _ => None,
        }
    }

    /// Returns the standard input for Compose, which is the Compose file for a Dockerfile.
    pub(crate) fn input(&self) -> Result<Vec<u8>, Error> {
        let Some(path) = self.dockerfile() else { return Ok(Vec::new()) };
        let mut environment = BTreeMap::new();
        for file in &self.env_files {
            environment
                .extend(variables(&std::fs::read_to_string(file).map_err(failed("read", file))?));
        }
        let web = json!({
            "build": { "context": ".", "dockerfile": literal(&path.to_string_lossy()) },
            "environment": environment,
            "restart": "unless-stopped",
        });
        Ok(json!({ "services": { SERVICE: web } }).to_string().into_bytes())
    }
}

impl Reading {
    /// Returns the name of a Dockerfile's image.
    #[must_use]
    pub fn only_image(&self) -> String {
        built_image(&self.name(), SERVICE)
    }

    /// Gives a Dockerfile's service the ports of its image, which only the build reveals.
    pub fn expose(&mut self, ports: &[u16]) {
        let ports = if ports.is_empty() { &[USUAL_PORT] } else { ports };
        self.model["services"][SERVICE]["expose"] = ports.iter().map(u16::to_string).collect();
    }
}

fn literal(text: &str) -> String {
    text.replace('$', "$$")
}

/// Reads variables as `docker run --env-file` does: a value is the rest of its line, and a name without one
/// takes this process's. Compose would cut a password at its first `$` or `#`.
fn variables(file: &str) -> impl Iterator<Item = (String, Option<String>)> {
    let lines = file.trim_start_matches('\u{feff}').lines().map(str::trim_start);
    lines.filter(|it| !it.is_empty() && !it.starts_with('#')).map(|line| {
        match line.split_once('=') {
            Some((name, value)) => (name.to_owned(), Some(literal(value))),
            None => (line.trim_end().to_owned(), None),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_the_rest_of_its_line() {
        let read: Vec<_> = variables("\u{feff}A=pa$word #1\r\n\n  # no\nB\n").collect();
        assert_eq!(read, [("A".into(), Some("pa$$word #1".into())), ("B".into(), None)]);
    }
}
