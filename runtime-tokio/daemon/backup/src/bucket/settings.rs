//! Finds the credentials, the endpoint and the trusted authorities, where the AWS tools look for them.

use object_store::Certificate;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};

use super::profile::{Profile, read_settings, variable};
use crate::credentials::Credentials;
use crate::error::Error;

/// The settings that are valid on any machine. The others name files, proxies or credential services.
const PORTABLE: [&str; 10] = [
    "aws_access_key_id",
    "aws_secret_access_key",
    "aws_region",
    "aws_endpoint",
    "aws_endpoint_url_s3",
    "aws_virtual_hosted_style_request",
    "aws_unsigned_payload",
    "aws_checksum_algorithm",
    "aws_server_side_encryption",
    "aws_sse_kms_key_id",
];

/// Removes the user and the password from a URL. Requests are signed instead, and errors quote it.
pub(super) fn without_credentials(url: &str) -> String {
    let (scheme, rest) = url.split_at(url.find("://").map_or(0, |at| at + 3));
    format!("{scheme}{}", rest.rsplit('@').next().unwrap_or(rest))
}

/// Returns the settings of the environment and the profile, and the only authorities to trust, if any.
pub(super) fn configure() -> Result<(AmazonS3Builder, Vec<Certificate>), Error> {
    let (builder, bundle) = find()?;
    let authorities = bundle.map(|path| parse_authorities(&path, &read_bundle(&path)?));
    Ok((builder, authorities.transpose()?.unwrap_or_default()))
}

/// The same from `credentials` alone.
pub(super) fn configure_with(
    credentials: &Credentials,
) -> Result<(AmazonS3Builder, Vec<Certificate>), Error> {
    let mut builder = AmazonS3Builder::new();
    for (name, key) in portable() {
        if let Some(value) = credentials.settings.get(name) {
            builder = with_setting(builder, &name.to_ascii_uppercase(), key, value)?;
        }
    }
    // Without keys, the library would ask the machine's metadata service.
    check_keys(&builder)?;

    let authorities =
        credentials.authorities.as_ref().map(|it| parse_authorities("the bundle", it));
    Ok((builder, authorities.transpose()?.unwrap_or_default()))
}

impl Credentials {
    /// Reads them from this process's environment and AWS profile.
    ///
    /// # Errors
    ///
    /// Fails if there are none, or if they expire or depend on this machine.
    pub fn from_environment() -> Result<Credentials, Error> {
        capture()
    }
}

/// Returns the settings of the environment and the profile, for other machines to use from now on.
fn capture() -> Result<Credentials, Error> {
    let (builder, bundle) = find()?;
    check_keys(&builder)?;
    if builder.get_config_value(&Key::Token).is_some() {
        let why = "these credentials have a session token, so they expire: create an access key for the \
                   backups, and set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY without AWS_SESSION_TOKEN";
        return Err(Error::Usage(why.into()));
    }

    let mut settings = std::collections::BTreeMap::new();
    for (name, key) in portable() {
        let value = match key {
            Key::Endpoint | Key::S3Endpoint => {
                builder.get_config_value(&key).map(|it| without_credentials(&it))
            }
            _ => builder.get_config_value(&key),
        };
        settings.extend(value.map(|value| (name.to_owned(), value)));
    }
    Ok(Credentials { settings, authorities: bundle.map(|path| read_bundle(&path)).transpose()? })
}

fn portable() -> impl Iterator<Item = (&'static str, Key)> {
    PORTABLE.into_iter().filter_map(|name| Some((name, name.parse().ok()?)))
}

fn check_keys(builder: &AmazonS3Builder) -> Result<(), Error> {
    let keys = [Key::AccessKeyId, Key::SecretAccessKey];
    if keys.iter().all(|key| builder.get_config_value(key).is_some()) {
        return Ok(());
    }
    let why = "every server needs an access key: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or \
               AWS_PROFILE";
    Err(Error::Usage(why.into()))
}

/// Returns the settings of the environment and the profile, and the path of the authorities to trust.
fn find() -> Result<(AmazonS3Builder, Option<String>), Error> {
    let mut builder = from_env()?;
    let mut bundle = variable("AWS_CA_BUNDLE");
    // The default profile is a last resort, so that it never redirects a configured client.
    let profile = match variable("AWS_PROFILE") {
        Some(name) => Some(Profile::named(&name)?),
        None if !has_credentials(&builder) => Profile::load("default")?,
        None => None,
    };
    if let Some(profile) = profile {
        let is_set = |key| builder.get_config_value(&key).is_some();
        let mut settings = Vec::new();
        if !is_set(Key::AccessKeyId) && !has_web_identity(&builder) {
            settings = profile.credentials()?;
        }
        if !is_set(Key::Region) {
            settings.extend(profile.get("region").map(|it| (Key::Region, it)));
        }
        if !is_set(Key::Endpoint) && !is_set(Key::S3Endpoint) {
            settings.extend(profile.endpoint().map(|it| (Key::Endpoint, it)));
        }
        for (key, value) in settings {
            builder =
                with_setting(builder, &format!("`{}` of {profile}", key.as_ref()), key, value)?;
        }
        bundle = bundle.or_else(|| profile.get("ca_bundle").map(str::to_owned));
    }
    if !has_credentials(&builder) {
        let why = "no credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE, or \
                   AWS_EC2_METADATA_DISABLED=false for an EC2 instance role";
        return Err(Error::Usage(why.into()));
    }
    Ok((builder, bundle))
}

fn has_web_identity(builder: &AmazonS3Builder) -> bool {
    [Key::WebIdentityTokenFile, Key::RoleArn]
        .iter()
        .all(|it| builder.get_config_value(it).is_some())
}

fn has_credentials(builder: &AmazonS3Builder) -> bool {
    let is_set = |key| builder.get_config_value(&key).is_some();
    let half_web_identity = is_set(Key::WebIdentityTokenFile) && !is_set(Key::RoleArn);
    // The library falls back to the EC2 metadata service, which hangs for minutes on other machines.
    let instance_role = variable("AWS_EC2_METADATA_DISABLED").is_some_and(|is| is == "false");
    is_set(Key::AccessKeyId)
        || has_web_identity(builder)
        || is_set(Key::ContainerCredentialsRelativeUri) && !half_web_identity
        || is_set(Key::ContainerCredentialsFullUri)
        || instance_role
}

fn unusable(path: &str, why: &dyn std::fmt::Display) -> Error {
    Error::Usage(format!("cannot use {path} as AWS_CA_BUNDLE or `ca_bundle`: {why}"))
}

fn read_bundle(path: &str) -> Result<String, Error> {
    read_settings(path.as_ref()).map_err(|error| unusable(path, &error))
}

fn parse_authorities(path: &str, text: &str) -> Result<Vec<Certificate>, Error> {
    match Certificate::from_pem_bundle(text.as_bytes()).map_err(|error| unusable(path, &error))? {
        none if none.is_empty() => Err(unusable(path, &"it has no certificate in PEM format")),
        authorities => Ok(authorities),
    }
}

/// The library panics on a value that cannot be in a header.
fn with_setting(
    builder: AmazonS3Builder,
    name: &str,
    key: Key,
    value: &str,
) -> Result<AmazonS3Builder, Error> {
    if value.contains(char::is_control) && !name.contains("CERTIFICATE") {
        let why = format!("{name} contains a line break or another control character");
        return Err(Error::Usage(why));
    }
    check_part_of_url(key, value).map_err(|what| Error::Usage(format!("{name} is not {what}")))?;
    Ok(builder.with_config(key, value))
}

/// Reads the `AWS_` variables. Secrets from files often end with a line break.
fn from_env() -> Result<AmazonS3Builder, Error> {
    let mut builder = AmazonS3Builder::new();
    for (name, value) in std::env::vars_os() {
        let name = name.to_string_lossy();
        let key =
            name.to_ascii_lowercase().parse::<Key>().ok().filter(|_| name.starts_with("AWS_"));
        let value = value.to_string_lossy();
        let value = value.trim_start_matches('\u{feff}').trim();
        let Some(key) = key.filter(|_| !value.is_empty()) else { continue };
        builder = with_setting(builder, &name, key, value)?;
    }
    if builder.get_config_value(&Key::ContainerCredentialsFullUri).is_some() {
        // The library insists on a file. `http` adds the real token.
        builder = builder.with_config(Key::ContainerAuthorizationTokenFile, "/dev/null");
    }
    Ok(builder)
}

/// The library also panics on a request whose URL is invalid. Returns what the value should be.
fn check_part_of_url(key: Key, value: &str) -> Result<(), &'static str> {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "-._".contains(it);
    let (url, what) = match key {
        Key::Region | Key::DefaultRegion if !value.chars().all(is_plain) => {
            return Err("the name of a region");
        }
        Key::ContainerCredentialsRelativeUri => (format!("http://host{value}"), "a path"),
        Key::Endpoint | Key::S3Endpoint if value.contains("://") => {
            (without_credentials(value), "a URL")
        }
        Key::StsEndpoint | Key::MetadataEndpoint | Key::ContainerCredentialsFullUri => {
            (value.to_owned(), "a URL")
        }
        _ => return Ok(()),
    };
    let is_valid = url.chars().all(|it| is_plain(it) || ":/[]%~?=&+,;".contains(it));
    if is_valid && reqwest::Url::parse(&url).is_ok() { Ok(()) } else { Err(what) }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_library_knows_every_portable_setting() {
        assert_eq!(super::portable().count(), super::PORTABLE.len());
    }

    #[test]
    fn a_value_that_cannot_be_in_a_url_is_refused() {
        use super::{Key, check_part_of_url as check};
        for url in ["http://h:9000 # minio", "http://h:9000\"", "http://h:99999", "http://"] {
            assert!(check(Key::Endpoint, url).is_err(), "{url}");
        }
        assert!(check(Key::Region, "eu west").is_err());
        assert_eq!(check(Key::Endpoint, "https://me:p#w@[::1]:9000/s3"), Ok(()));
    }

    #[test]
    fn an_endpoint_loses_its_password() {
        assert_eq!(super::without_credentials("https://me:a@b/c@s3.example"), "https://s3.example");
        assert_eq!(super::without_credentials("me:secret@host:9000"), "host:9000");
    }
}
