//! A project as the value of its secret.

use crate::error::Error;
use crate::migrate;
use crate::project::Project;

/// The version of the encoding, which is its first byte.
const FORMAT: u8 = 2;
/// Maximum size of a decoded project, in bytes.
const MAX_DECODED_BYTES: usize = 16 << 20;

impl Project {
    /// Returns the value of the project's secret.
    ///
    /// # Errors
    ///
    /// Fails if that has more than `max_bytes`.
    pub fn encode(&self, max_bytes: usize) -> Result<Vec<u8>, Error> {
        let plain = serde_json::to_vec(self).expect("a project has only JSON's types");
        let encoded = [vec![FORMAT], lz4_flex::block::compress_prepend_size(&plain)].concat();
        let fits = encoded.len() <= max_bytes && plain.len() <= MAX_DECODED_BYTES;
        fits.then_some(encoded).ok_or(Error::TooLarge(max_bytes))
    }

    /// Reads what [`encode`](Self::encode) returns.
    ///
    /// # Errors
    ///
    /// Fails for anything else.
    pub fn decode(encoded: &[u8]) -> Result<Project, Error> {
        let decode = || {
            let (format, rest) = encoded.split_first()?;
            let (length, packed) = lz4_flex::block::uncompressed_size(rest).ok()?;
            let plain = lz4_flex::block::decompress(packed, length.min(MAX_DECODED_BYTES)).ok()?;
            let project: Project = match *format {
                1 => migrate::project(&plain)?,
                FORMAT => serde_json::from_slice(&plain).ok()?,
                _ => return None,
            };
            let is_inside =
                |place: &String| place.split('/').all(|it| !["", ".", ".."].contains(&it));
            let sources: Vec<String> = project.mounts().into_iter().map(|it| it.source).collect();
            let mut places = project.places.keys().chain(project.sealed.keys()).chain(&sources);
            places.all(is_inside).then_some(project)
        };
        decode().ok_or(Error::Unreadable)
    }
}
