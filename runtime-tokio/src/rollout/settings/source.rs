//! The source of artifacts: a path or URL template that is filled in from the proposal.

use std::path::{Path, PathBuf};

use quorate_quorum::signal::Proposal;

use crate::web::http::{self, HttpError};

/// The location from which artifacts are fetched. `{version}`, `{hash}`, `{network}` and `{action}`
/// are replaced with the proposal's values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// A file on this machine.
    Path(String),
    /// An HTTP or HTTPS URL.
    Url(String),
}

/// Why a template is not a source.
#[derive(Debug, thiserror::Error)]
pub(super) enum SourceError {
    #[error(
        "`{{{0}}}` is not a known placeholder: use {{version}}, {{hash}}, {{network}} or \
         {{action}}"
    )]
    Placeholder(String),
    #[error("a `{{` without its `}}`")]
    Unclosed,
    #[error(transparent)]
    Url(#[from] HttpError),
    #[error("the source must be a path, or an http:// or https:// URL")]
    Scheme,
}

const NAMES: [&str; 4] = ["version", "hash", "network", "action"];

impl Source {
    pub(super) fn parse(text: &str, folder: &Path) -> Result<Source, SourceError> {
        if let Some(name) = names(text)?.into_iter().find(|name| !NAMES.contains(name)) {
            return Err(SourceError::Placeholder(name.to_owned()));
        }
        if text.starts_with("http://") || text.starts_with("https://") {
            // Any value of a placeholder is valid in a URL, so validate the template without its
            // braces.
            let filled = text.replace(['{', '}'], "");
            http::parse(&filled)?;
            return Ok(Source::Url(text.to_owned()));
        }
        if text.is_empty() || text.contains("://") {
            return Err(SourceError::Scheme);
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
fn names(text: &str) -> Result<Vec<&str>, SourceError> {
    let (mut names, mut rest) = (Vec::new(), text);
    while let Some((_, after)) = rest.split_once('{') {
        let (name, after) = after.split_once('}').ok_or(SourceError::Unclosed)?;
        names.push(name);
        rest = after;
    }
    Ok(names)
}
