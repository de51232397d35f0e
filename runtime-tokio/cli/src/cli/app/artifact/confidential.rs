//! Finds the files of an artifact that should be secrets. An artifact is not encrypted as they are, and its
//! files are readable by all.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use memchr::memmem;

use super::exclusions::IGNORE_FILE;

/// Maximum number of bytes at the start of a file that are searched for a key.
const MAX_SEARCHED_BYTES: u64 = 1 << 20;
/// Maximum number of files that a warning names.
const MAX_NAMED: usize = 20;
/// The parts of a dotenv file's name that mark it as a template or as encrypted.
const HARMLESS: [&str; 11] =
    ["example", "sample", "template", "tpl", "dist", "schema", "enc", "age", "gpg", "vault", "j2"];
/// What precedes the data of a key: in PEM, also of OpenSSH, and for OpenPGP, PuTTY and age.
const KEY_MARKERS: [&str; 4] =
    ["PRIVATE KEY-----", "PRIVATE KEY BLOCK-----", "Private-Lines:", "AGE-SECRET-KEY-1"];
/// A key's data begins within this many bytes of its marker, after any headers.
const MAX_HEADER_BYTES: usize = 256;
/// The length of the shortest first line of a key, in Base64.
const MIN_KEY_BYTES: usize = 40;

/// The files found so far.
#[derive(Default)]
pub(in crate::cli) struct Findings {
    /// Those nearest to the top, each with its kind. Libraries have test keys, which lie deeper.
    named: Vec<(PathBuf, &'static str)>,
    count: usize,
}

impl Findings {
    /// Examines the regular file `path`, which is `inside` in the artifact.
    pub(in crate::cli) fn examine(
        &mut self,
        path: &Path,
        inside: &Path,
        size: u64,
    ) -> io::Result<()> {
        let mut start =
            Vec::with_capacity(usize::try_from(size.min(MAX_SEARCHED_BYTES)).unwrap_or(0));
        File::open(path)?.take(MAX_SEARCHED_BYTES).read_to_end(&mut start)?;
        let kind = if has_key_as_text(&start) || is_key_in_der(&start) {
            "a private key"
        } else if size > 0 && is_dotenv(&inside.file_name().unwrap_or_default().to_string_lossy()) {
            "environment variables"
        } else {
            return Ok(());
        };
        self.count += 1;
        self.named.push((inside.to_owned(), kind));
        self.named.sort_by_key(|(path, _)| path.components().count());
        self.named.truncate(MAX_NAMED);
        Ok(())
    }

    /// Returns the lines of the warning, if there is one.
    pub(in crate::cli) fn warning(&self) -> Vec<String> {
        if self.count == 0 {
            return Vec::new();
        }
        let mut lines = vec![
            "warning: the artifact has files that may be confidential. Every node gets them, and \
             extracts them with read access for all:"
                .to_owned(),
        ];
        lines
            .extend(self.named.iter().map(|(path, kind)| format!("  {} ({kind})", path.display())));
        lines.extend(
            (self.count > MAX_NAMED).then(|| format!("  and {} more", self.count - MAX_NAMED)),
        );
        lines.push(format!(
            "Leave them out by listing them in `{IGNORE_FILE}` at the top of the artifact. Store their \
             values with `quorate secret set`, and name those in `secrets` or `secret_files`"
        ));
        lines
    }
}

fn is_dotenv(name: &str) -> bool {
    let has_the_form = [".env.", ".env-", ".env_"].iter().any(|it| name.starts_with(it))
        || name.rsplit_once('.').is_some_and(|(_, last)| ["env", "envrc"].contains(&last));
    has_the_form && !name.split(['.', '-', '_']).any(|part| HARMLESS.contains(&part))
}

/// A marker alone does not count, since every library that parses keys has one.
fn has_key_as_text(contents: &[u8]) -> bool {
    let is_base64 = |byte: &u8| byte.is_ascii_alphanumeric() || b"+/".contains(byte);
    KEY_MARKERS.iter().any(|marker| {
        memmem::find_iter(contents, marker).any(|at| {
            let after = &contents[at + marker.len()..];
            let after = &after[..after.len().min(MAX_HEADER_BYTES)];
            let mut words = after.split(|byte| !is_base64(byte));
            words.any(|it| it.len() >= MIN_KEY_BYTES && it.iter().any(u8::is_ascii_digit))
        })
    })
}

/// Keys and PKCS #12 bundles are one sequence that begins with a version. Certificates begin with another sequence.
fn is_key_in_der(contents: &[u8]) -> bool {
    let (length, body) = match contents {
        [0x30, 0x82, high, low, body @ ..] => (u16::from_be_bytes([*high, *low]), body),
        [0x30, 0x81, length, body @ ..] | [0x30, length, body @ ..] => (u16::from(*length), body),
        _ => return false,
    };
    usize::from(length) == body.len() && matches!(body, [0x02, 0x01, 0 | 1 | 3, ..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_template_is_no_dotenv_file() {
        for name in [".env", ".env.production", ".env.test.local", "prod.env", ".envrc"] {
            assert!(is_dotenv(name), "{name}");
        }
        for name in [".env.example", "sample.env", ".env.local.dist", "env", "env.js", ".environ"] {
            assert!(!is_dotenv(name), "{name}");
        }
    }

    #[test]
    fn a_key_is_its_marker_and_its_data() {
        let begin = |kind: &str| format!("-----BEGIN {kind}-----");
        let data = "Ab3/".repeat(16);
        for (text, is_key) in [
            (format!("{}\n{data}\n", begin("OPENSSH PRIVATE KEY")), true),
            (format!(r#"{{"key": "{}\n{data}\n"}}"#, begin("PRIVATE KEY")), true),
            (format!("{}\n\n{data}\n", begin("PGP PRIVATE KEY BLOCK")), true),
            (format!("{}\n{data}\n", begin("CERTIFICATE")), false),
            (format!("START = b'{}'\n", begin("RSA PRIVATE KEY")), false),
        ] {
            assert_eq!(has_key_as_text(text.as_bytes()), is_key, "{text}");
        }
        assert!(is_key_in_der(&[0x30, 4, 0x02, 0x01, 0, 0x30]));
        assert!(!is_key_in_der(&[0x30, 4, 0x30, 0x02, 0, 0]));
    }
}
