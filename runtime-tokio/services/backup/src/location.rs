//! Parsing and display of repository locations.

use std::ffi::OsStr;
use std::fmt;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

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
            let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
            if !scheme.eq_ignore_ascii_case("s3") {
                return Err(usage("is not a supported kind of URL"));
            }
            if bucket.is_empty() || !bucket.bytes().all(is_name) {
                return Err(usage("does not name a bucket"));
            }
            let prefix = prefix.trim_matches('/').to_owned();
            return Ok(Location::Bucket { bucket: bucket.to_owned(), prefix });
        }
        if text.is_empty() || text == "-" {
            return Err(usage("is not a backup location"));
        }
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
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::File(path) => path.display().fmt(f),
            Location::Folder(path) => {
                write!(f, "{}/", path.to_string_lossy().trim_end_matches('/'))
            }
            Location::Bucket { bucket, prefix } => write!(f, "s3://{bucket}/{prefix}"),
        }
    }
}
