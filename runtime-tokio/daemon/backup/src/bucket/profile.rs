//! A profile in `~/.aws/config` and `~/.aws/credentials`.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

use object_store::aws::AmazonS3ConfigKey as Key;

use crate::error::Error;

const MAX_FILE_BYTES: u64 = 4 << 20;
/// The settings with which a profile gets its credentials from a service or a program.
const INDIRECT: [&str; 5] =
    ["role_arn", "sso_session", "sso_start_url", "login_session", "credential_process"];

type Settings = BTreeMap<String, String>;

pub(super) struct Profile {
    name: String,
    /// A nested setting is named `PARENT.NAME`.
    settings: Settings,
}

impl fmt::Display for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the AWS profile `{}`", self.name)
    }
}

impl Profile {
    pub(super) fn named(name: &str) -> Result<Profile, Error> {
        Profile::load(name)?.ok_or_else(|| {
            Error::Usage(format!(
                "AWS_PROFILE is `{name}`, but neither ~/.aws/config nor ~/.aws/credentials has that \
                 profile: unset it, or set AWS_CONFIG_FILE or AWS_SHARED_CREDENTIALS_FILE"
            ))
        })
    }

    pub(super) fn load(name: &str) -> Result<Option<Profile>, Error> {
        let config = read("AWS_CONFIG_FILE", "config")?;
        let credentials = read("AWS_SHARED_CREDENTIALS_FILE", "credentials")?;
        Ok(Profile::parse(name, &config, &credentials))
    }

    fn parse(name: &str, config: &str, credentials: &str) -> Option<Profile> {
        let sections = [
            section(config, name).filter(|_| name == "default"),
            section(config, &format!("profile {name}")),
            section(credentials, name),
        ];
        let mut settings = sections.into_iter().flatten().reduce(|mut all, later| {
            all.extend(later);
            all
        })?;
        let services = settings.get("services").map(|it| format!("services {it}"));
        settings.extend(services.and_then(|it| section(config, &it)).unwrap_or_default());
        Some(Profile { name: name.to_owned(), settings })
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.settings.get(name).map(String::as_str)
    }

    pub(super) fn endpoint(&self) -> Option<&str> {
        self.get("s3.endpoint_url").or_else(|| self.get("endpoint_url"))
    }

    /// Returns the profile's keys. It has none if it only names a region, for example.
    pub(super) fn credentials(&self) -> Result<Vec<(Key, &str)>, Error> {
        if let Some(setting) = INDIRECT.iter().find(|it| self.get(it).is_some()) {
            return Err(Error::Usage(format!(
                "{self} has `{setting}`, which is not supported: set the variables that `aws configure \
                 export-credentials --format env` prints"
            )));
        }
        let keys = [
            (Key::AccessKeyId, "aws_access_key_id"),
            (Key::SecretAccessKey, "aws_secret_access_key"),
            (Key::Token, "aws_session_token"),
        ];
        Ok(keys.into_iter().filter_map(|(key, name)| Some((key, self.get(name)?))).collect())
    }
}

/// Returns an environment variable, unless it is empty.
pub(super) fn variable(name: &str) -> Option<String> {
    let value = std::env::var_os(name)?;
    Some(value.to_string_lossy().trim().to_owned()).filter(|it| !it.is_empty())
}

pub(super) fn read_settings(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    File::open(path)?.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Err(io::Error::other(format!("it is larger than {MAX_FILE_BYTES} bytes")));
    }
    Ok(String::from_utf8_lossy(&bytes).trim_start_matches('\u{feff}').to_owned())
}

/// Reads the file that `named_by` names, or else the one in `~/.aws`. A missing one counts as empty.
fn read(named_by: &str, file: &str) -> Result<String, Error> {
    let path = variable(named_by).unwrap_or_else(|| format!("~/.aws/{file}"));
    let path = match (path.strip_prefix("~/"), variable("HOME")) {
        (Some(rest), Some(home)) => Path::new(&home).join(rest),
        (Some(_), None) => return Ok(String::new()),
        (None, _) => PathBuf::from(path),
    };
    match read_settings(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
        text => text.map_err(|why| Error::Usage(format!("cannot read {}: {why}", path.display()))),
    }
}

/// Returns the settings under the heading `[wanted]`, if there is one.
fn section(text: &str, wanted: &str) -> Option<Settings> {
    let mut found: Option<Settings> = None;
    let mut is_inside = false;
    // A setting without a value, and its indentation. Lines that are indented further belong to it.
    let mut parent: Option<(String, usize)> = None;
    for line in text.lines() {
        let indent = line.len() - line.trim_start().len();
        let line = line.trim();
        if let Some((heading, _)) = line.strip_prefix('[').and_then(|it| it.split_once(']')) {
            let words = heading.split_whitespace().map(|it| it.trim_matches(['"', '\'']));
            is_inside = words.eq(wanted.split_whitespace());
            parent = None;
        }
        if !is_inside || line.starts_with(['#', ';']) {
            continue;
        }
        let settings = found.get_or_insert_default();
        let Some((name, value)) = line.split_once('=') else { continue };
        let name = name.trim().to_ascii_lowercase();
        parent = parent.filter(|(_, outer)| indent > *outer);
        match (&parent, value.trim()) {
            (None, "") => parent = Some((name, indent)),
            (None, value) => drop(settings.insert(name, value.to_owned())),
            (Some((outer, _)), value) => {
                drop(settings.insert(format!("{outer}.{name}"), value.into()));
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: &str = "\
[default]
region = eu-west-1
[profile  vault] ; off site
# region = commented
Region=eu-north-1
aws_access_key_id = overridden
endpoint_url = https://general.test
services = own
s3 =
  region = nested
[services own]
s3 =
  endpoint_url = https://objects.test
[profile admin]
role_arn = arn:aws:iam::1:role/admin
";

    #[test]
    fn a_profile_is_merged_from_both_files() {
        let keys = "[vault]\r\naws_access_key_id = id\r\naws_secret_access_key = a=b#c\r\n";
        let profile = Profile::parse("vault", CONFIG, keys).unwrap();
        assert_eq!(profile.get("region"), Some("eu-north-1"));
        assert_eq!(profile.endpoint(), Some("https://objects.test"));
        let expected = [(Key::AccessKeyId, "id"), (Key::SecretAccessKey, "a=b#c")];
        assert_eq!(profile.credentials().unwrap(), expected);
        assert_eq!(Profile::parse("default", CONFIG, "").unwrap().get("region"), Some("eu-west-1"));
        assert!(Profile::parse("own", CONFIG, keys).is_none());
        assert!(Profile::parse("admin", CONFIG, keys).unwrap().credentials().is_err());
    }
}
