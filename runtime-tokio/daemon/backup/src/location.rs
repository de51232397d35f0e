//! Parsing and display of repository locations.

use std::ffi::OsStr;
use std::fmt;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::credentials::Credentials;
use crate::error::Error;

/// The location of a backup repository.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Location {
    /// A file that holds one backup.
    File(PathBuf),
    /// A folder that holds any number of backups.
    Folder(PathBuf),
    /// A prefix in an S3-compatible object store that holds any number of backups.
    Bucket {
        /// The bucket's name.
        bucket: String,
        /// The prefix of all object names, without leading or trailing slashes.
        prefix: String,
        /// Without these, the environment's are used.
        credentials: Option<Arc<Credentials>>,
    },
}

impl Location {
    /// Parses `FILE`, `DIR` or `s3://BUCKET/PREFIX`. A path that does not exist yet is a file if
    /// its name has an extension, and a folder otherwise.
    ///
    /// # Errors
    ///
    /// Fails for any other kind of URL, and for a special file.
    pub fn parse(text: &OsStr) -> Result<Location, Error> {
        let usage = |why: &str| {
            let text = text.to_string_lossy();
            Error::Usage(format!("`{text}` {why}: give a file, a folder or s3://BUCKET/PREFIX"))
        };
        if let Some((scheme, rest)) = text.to_str().and_then(|text| text.split_once("://")) {
            let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
            // The location is not quoted, since it probably has a secret. A secret key may have a `/`.
            let has_login = bucket.contains('@') || bucket.contains(':') && rest.contains('@');
            if has_login || rest.split_once('?').is_some_and(|(_, query)| query.contains('=')) {
                return Err(Error::Usage(
                    "a backup location cannot have credentials or parameters: write \
                     s3://BUCKET/PREFIX, and set AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and \
                     AWS_ENDPOINT_URL"
                        .to_owned(),
                ));
            }
            let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
            if !scheme.eq_ignore_ascii_case("s3") {
                return Err(usage("is not a supported kind of URL"));
            }
            if bucket.is_empty() || !bucket.bytes().all(is_name) {
                return Err(usage("does not name a bucket"));
            }
            let prefix = prefix.trim_matches('/').to_owned();
            return Ok(Location::Bucket { bucket: bucket.to_owned(), prefix, credentials: None });
        }
        if text.is_empty() || text == "-" {
            return Err(usage("is not a backup location"));
        }
        check_spelling(text).map_err(usage)?;
        // Resolve the path, so that replacing a file writes through a symbolic link instead of
        // removing it.
        let given = Path::new(text);
        let path = given.canonicalize().or_else(|_| std::path::absolute(given));
        let path = path.map_err(Error::at(given))?;
        match path.metadata() {
            Ok(found) if found.is_dir() => Ok(Location::Folder(path)),
            Ok(found) if found.is_file() => Ok(Location::File(path)),
            Ok(_) => Err(usage("is not a regular file")),
            Err(_) if path.is_symlink() => Err(usage("is a dangling symbolic link")),
            Err(_) if text.as_bytes().ends_with(b"/") || path.extension().is_none() => {
                Ok(Location::Folder(path))
            }
            Err(_) => Ok(Location::File(path)),
        }
    }

    /// Makes a bucket use `credentials` in place of the environment's.
    #[must_use]
    pub fn with_credentials(mut self, given: Option<Credentials>) -> Location {
        if let Location::Bucket { credentials, .. } = &mut self {
            *credentials = given.map(Arc::new);
        }
        self
    }

    /// Returns the folder or prefix `name` inside this one.
    #[must_use]
    pub fn join(&self, name: &str) -> Location {
        match self.clone() {
            Location::File(path) | Location::Folder(path) => Location::Folder(path.join(name)),
            Location::Bucket { bucket, prefix, credentials } => {
                let prefix = format!("{prefix}/{name}").trim_matches('/').to_owned();
                Location::Bucket { bucket, prefix, credentials }
            }
        }
    }
}

/// Refuses a path that is probably meant as something else, and would silently become a local folder.
///
/// # Errors
///
/// Says what is wrong with it.
pub fn check_spelling(path: &OsStr) -> Result<(), &'static str> {
    let path = path.as_bytes();
    let first = path.split(|byte| *byte == b'/').next().unwrap_or_default();
    let scheme = first.split(|byte| *byte == b':').next().filter(|it| it.len() < first.len());
    // A name with a time in it, such as `2026-01-02T03:04.backup`, has a colon too.
    let is_remote = |name: &[u8]| {
        let is_time = name.last().is_some_and(u8::is_ascii_digit)
            && first.get(name.len() + 1).is_some_and(u8::is_ascii_digit);
        !is_time || name.eq_ignore_ascii_case(b"s3")
    };
    match () {
        () if first.starts_with(b"~") || first.starts_with(b"$") => {
            Err("begins with something that only a shell expands (write the full path)")
        }
        () if scheme.is_some_and(is_remote) || path.starts_with(b"s3//") => {
            Err("looks like a remote location (put `./` before a local one)")
        }
        () if path.trim_ascii() != path => Err("begins or ends with white space"),
        () => Ok(()),
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::File(path) => path.display().fmt(f),
            Location::Folder(path) => {
                write!(f, "{}/", path.to_string_lossy().trim_end_matches('/'))
            }
            Location::Bucket { bucket, prefix, .. } => write!(f, "s3://{bucket}/{prefix}"),
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn what_is_not_meant_as_a_local_path_is_refused() {
        for wrong in [
            "s3:backups/prod",
            "s3:/1",
            "s3//b/p",
            "s3:2026",
            "me@host:/srv",
            "~/backups",
            "$HOME/b",
            "/srv/b\n",
        ] {
            assert!(super::Location::parse(wrong.as_ref()).is_err(), "{wrong}");
        }
        for right in ["./s3:backups", "2026-01-02T03:04.backup", "/srv/a:b/~"] {
            assert!(super::Location::parse(right.as_ref()).is_ok(), "{right}");
        }
    }
}
