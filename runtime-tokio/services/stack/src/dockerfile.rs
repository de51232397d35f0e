//! The project that a Dockerfile without a Compose file stands for: one service, which is built from it.

use std::path::{Path, PathBuf};

use serde_json::json;

use crate::error::{Error, failed};
use crate::reading::{Files, USUAL_NAMES};

const NAMES: [&str; 2] = ["Dockerfile", "Containerfile"];
/// The port of an image whose Dockerfile names none, as is common after `FROM nginx`.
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

    /// Returns the standard input for [`command`](Self::command), which is the Compose file for a Dockerfile.
    ///
    /// # Errors
    ///
    /// Fails if the Dockerfile cannot be read.
    pub fn input(&self) -> Result<Vec<u8>, Error> {
        let Some(path) = self.dockerfile() else { return Ok(Vec::new()) };
        let text = std::fs::read(&path).map_err(failed("read", &path))?;
        let literal = |path: &PathBuf| path.to_string_lossy().replace('$', "$$");
        let web = json!({
            "build": { "context": ".", "dockerfile": literal(&path) },
            "env_file": self.env_files.iter().map(literal).collect::<Vec<_>>(),
            "expose": exposed(&String::from_utf8_lossy(&text)),
            "restart": "unless-stopped",
        });
        Ok(json!({ "services": { "web": web } }).to_string().into_bytes())
    }
}

/// Returns the TCP ports of the `EXPOSE` instructions. One that is given by a variable has that variable's
/// default, as in `ENV PORT=3000`.
fn exposed(dockerfile: &str) -> Vec<u16> {
    let text = dockerfile.replace("\\\r\n", " ").replace("\\\n", " ");
    let arguments = |wanted: &'static [&str]| {
        let lines = text.lines().filter_map(|it| it.trim().split_once(char::is_whitespace));
        let lines = lines.filter(move |(it, _)| wanted.contains(&it.to_uppercase().as_str()));
        lines.flat_map(|(_, rest)| rest.split_whitespace())
    };
    let port = |word: &str| {
        let word = word.trim_end_matches("/tcp");
        let Some(name) = word.strip_prefix('$') else { return word.parse().ok() };
        let assignment = format!("{}=", name.trim_matches(['{', '}']));
        let values = arguments(&["ARG", "ENV"]).filter_map(|it| it.strip_prefix(&assignment));
        values.filter_map(|it| it.trim_matches('"').parse().ok()).last()
    };
    let mut ports: Vec<u16> = arguments(&["EXPOSE"]).filter_map(port).collect();
    ports.sort_unstable();
    ports.dedup();
    if ports.is_empty() { vec![USUAL_PORT] } else { ports }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ports_are_found_as_people_write_them() {
        assert_eq!(exposed("FROM nginx\n# EXPOSE 1\n"), [80]);
        assert_eq!(exposed("FROM a\r\nexpose 8080/tcp \\\r\n  53/udp 9000\r\n"), [8080, 9000]);
        assert_eq!(exposed("ARG PORT=3000\nENV A=b PORT=$PORT\nEXPOSE ${PORT}\n"), [3000]);
    }
}
