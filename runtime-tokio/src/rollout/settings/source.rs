//! The source of artifacts: a path or URL template that is filled in from the proposal.

use std::path::{Path, PathBuf};

use quorate_quorum::signal::Proposal;

/// The location from which artifacts are fetched. `{version}`, `{hash}`, `{network}` and `{action}`
/// are replaced with the proposal's values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// A file on this machine.
    Path(String),
    /// An HTTP or HTTPS URL.
    Url(String),
}

const NAMES: [&str; 4] = ["version", "hash", "network", "action"];

impl Source {
    pub(super) fn parse(text: &str, folder: &Path) -> Result<Source, String> {
        if let Some(name) = names(text)?.into_iter().find(|name| !NAMES.contains(name)) {
            return Err(format!(
                "`{{{name}}}` is not a known placeholder: use {{version}}, {{hash}}, {{network}} or {{action}}"
            ));
        }
        if text.starts_with("http://") || text.starts_with("https://") {
            // Any value of a placeholder is valid in a URL, so validate the template without its
            // braces.
            let filled = text.replace(['{', '}'], "");
            let url = crate::rollout::http::parse(&filled).map_err(|error| error.to_string());
            return url.map(|_| Source::Url(text.to_owned()));
        }
        if text.is_empty() || text.contains("://") {
            return Err("the source must be a path, or an http:// or https:// URL".to_owned());
        }
        Ok(Source::Path(folder.join(text).display().to_string()))
    }

    /// Returns the location of the artifact of `proposal`, with all placeholders filled in.
    #[must_use]
    pub fn of(&self, proposal: &Proposal) -> Source {
        let Proposal { action, network, version, artifact, .. } = proposal;
        let fill = |text: &str| {
            text.replace("{version}", &version.to_string())
                .replace("{hash}", &artifact.to_string())
                .replace("{action}", action.as_str())
                .replace("{network}", network)
        };
        match self {
            Source::Path(path) => Source::Path(fill(path)),
            Source::Url(url) => Source::Url(fill(url)),
        }
    }

    /// Returns the source as a path, or `None` if it is a URL.
    #[must_use]
    pub fn as_path(&self) -> Option<PathBuf> {
        match self {
            Source::Path(path) => Some(path.into()),
            Source::Url(_) => None,
        }
    }
}

/// Returns the names of the placeholders in `text`.
fn names(text: &str) -> Result<Vec<&str>, String> {
    let (mut names, mut rest) = (Vec::new(), text);
    while let Some((_, after)) = rest.split_once('{') {
        let (name, after) = after.split_once('}').ok_or("a `{` without its `}`")?;
        names.push(name);
        rest = after;
    }
    Ok(names)
}
