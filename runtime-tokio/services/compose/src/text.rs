//! Reads text files as editors and shells save them.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use crate::error::{Error, Located};

/// Maximum size of a file, and of a value after substitution, in bytes.
pub(crate) const MAX_BYTES: usize = quorate_yaml::MAX_FILE_BYTES;

/// Returns a file's text without a byte order mark, and with `\n` as the line ending.
pub(crate) fn read(path: &Path) -> Result<String, Error> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(MAX_BYTES as u64 + 1).read_to_end(&mut bytes))
        .map_err(|source| Error::Read { path: path.to_owned(), source })?;
    quorate_yaml::decode(&bytes).map_err(|error| Located::from(error).in_file(path))
}
