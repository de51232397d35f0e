//! Takes the binaries for the servers from the archives of a release, whose checksums must be signed.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};

use data_encoding::HEXLOWER;
use flate2::read::GzDecoder;
use quorate_control::protocol::Failure;
use sha2::{Digest, Sha256};
use tempfile::TempDir;

use super::signature;
use crate::cli::input::unreadable;

const SUMS: &str = "SHA256SUMS";
const SIGNATURE: &str = "SHA256SUMS.asc";

pub(super) struct Release {
    /// An HTTPS address, or a directory.
    location: String,
    sums: String,
    /// It has the downloads and the extracted binaries. Servers that need the same one wait for each other.
    work: Mutex<TempDir>,
}

impl Release {
    /// `key_file` has the key that must have signed it, in place of this build's own.
    pub(super) fn open(location: &str, key_file: Option<&Path>) -> Result<Release, Failure> {
        // A signature does not keep the network from substituting an earlier release.
        if location.contains("://") && !location.starts_with("https://") {
            return Err(Failure::usage("`--release` needs an HTTPS address, or a directory"));
        }
        let key = signature::trusted_key(key_file)?;
        let work = tempfile::tempdir().map_err(|error| {
            Failure::failed(format!("cannot create a temporary directory: {error}. Set TMPDIR"))
        })?;
        let location = location.trim_end_matches('/').to_owned();
        let path = fetch(&location, SUMS, work.path())?;
        let sums = fs::read_to_string(&path).map_err(|it| unreadable(&path, &it))?;
        let signature = fetch(&location, SIGNATURE, work.path())?;
        signature::verify(&key, sums.as_bytes(), &signature, work.path())?;
        Ok(Release { location, sums, work: Mutex::new(work) })
    }

    /// Returns the binary for a processor, as `uname -m` names it.
    pub(super) fn binary(&self, machine: &str) -> Result<PathBuf, Failure> {
        let location = &self.location;
        let architecture = machine.replace("x86_64", "amd64").replace("aarch64", "arm64");
        let ending = format!("-{architecture}.tar.gz");
        let mut listed = self.sums.lines().filter_map(|it| it.split_once("  "));
        let (sum, name) =
            listed.find(|(_, it)| it.ends_with(&ending) && !it.contains('/')).ok_or_else(|| {
                Failure::refused(format!(
                    "{location} has no archive for {machine}: pass `--binary`"
                ))
            })?;
        let work = self.work.lock().unwrap_or_else(PoisonError::into_inner);
        let binary = work.path().join(format!("{name}.binary"));
        if !binary.exists() {
            let path = fetch(location, name, work.path())?;
            let archive = fs::read(&path).map_err(|it| unreadable(&path, &it))?;
            if !sum.eq_ignore_ascii_case(&HEXLOWER.encode(&Sha256::digest(&archive))) {
                let why = format!("{name} does not match its checksum in {location}/{SUMS}");
                return Err(Failure::refused(format!("{why}: get the release again")));
            }
            extract(&archive, &binary)
                .map_err(|error| Failure::failed(format!("cannot extract {name}: {error}")))?;
        }
        Ok(binary)
    }
}

/// Returns the path of one of the release's files, after downloading it to `work` if necessary.
fn fetch(location: &str, name: &str, work: &Path) -> Result<PathBuf, Failure> {
    if !location.contains("://") {
        return Ok(Path::new(location).join(name));
    }
    let url = format!("{location}/{name}");
    let path = work.join(name);
    let mut curl = Command::new("curl");
    curl.args(["--fail", "--silent", "--show-error", "--location", "--globoff", "--retry", "3"]);
    curl.args(["--proto", "=https", "--url", &url, "--output"]).arg(&path).stdin(Stdio::null());
    let cannot = |why: &str| Failure::failed(format!("cannot download {url}: {}", why.trim()));
    let printed = curl.output().map_err(|error| cannot(&format!("`curl`: {error}")))?;
    printed
        .status
        .success()
        .then_some(path)
        .ok_or_else(|| cannot(&String::from_utf8_lossy(&printed.stderr)))
}

fn extract(archive: &[u8], binary: &Path) -> io::Result<()> {
    for entry in tar::Archive::new(GzDecoder::new(archive)).entries()? {
        let mut entry = entry?;
        if entry.header().entry_type().is_file() && entry.path()?.ends_with("quorate") {
            // A file that is cut short must not be taken for the binary.
            let part = binary.with_extension("part");
            io::copy(&mut entry, &mut File::create(&part)?)?;
            return fs::rename(part, binary);
        }
    }
    Err(io::Error::other("it has no file `quorate`"))
}
