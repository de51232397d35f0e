//! Finds the credentials, the endpoint and the trusted authorities, where the AWS tools look for them.

use object_store::Certificate;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};

use super::profile::{Profile, read_settings, variable};
use crate::error::Error;

/// Removes the user and the password from a URL. Requests are signed instead, and errors quote it.
pub(super) fn without_credentials(url: &str) -> String {
    let (scheme, rest) = url.split_at(url.find("://").map_or(0, |at| at + 3));
    format!("{scheme}{}", rest.rsplit('@').next().unwrap_or(rest))
}

/// Returns the settings of the environment and the profile, and the only authorities to trust, if any.
pub(super) fn configure() -> Result<(AmazonS3Builder, Vec<Certificate>), Error> {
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
    Ok((builder, bundle.map_or(Ok(Vec::new()), |path| read_authorities(&path))?))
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

fn read_authorities(path: &str) -> Result<Vec<Certificate>, Error> {
    let unusable = |why: &dyn std::fmt::Display| {
        Error::Usage(format!("cannot use {path} as AWS_CA_BUNDLE or `ca_bundle`: {why}"))
    };
    let text = read_settings(path.as_ref()).map_err(|error| unusable(&error))?;
    match Certificate::from_pem_bundle(text.as_bytes()).map_err(|error| unusable(&error))? {
        none if none.is_empty() => Err(unusable(&"it has no certificate in PEM format")),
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
