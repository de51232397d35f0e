//! Looks up and pulls container images. [`quorate_core::apps::image`] decides which.

use std::path::PathBuf;
use std::time::Duration;
use std::{env, fs};

use base64::Engine as _;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE};
use hyper::header::HeaderValue;
use hyper::{Method, StatusCode};
use quorate_core::apps::image::{Presence, is_pinned, reference, repository};
use serde_json::{Value as Json, json};
use tokio::time::timeout;

use super::engine::Engine;

/// Time without a report of progress after which a pull is given up.
const PULL_TIMEOUT: Duration = Duration::from_secs(120);
/// Timeout for looking up an image.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum length of one report of progress, in bytes.
const MAX_REPORT_BYTES: usize = 1 << 20;
/// The key under which `docker login` stores the credentials for Docker Hub.
const DOCKER_HUB: &str = "https://index.docker.io/v1/";

/// Why an image cannot be provided.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ImageError {
    #[error("{0}")]
    Engine(String),
    #[error("the container engine does not answer")]
    Timeout(#[from] tokio::time::error::Elapsed),
    #[error("cannot pull `{0}`: {1}. Check the name, or run `docker login` as the node's user")]
    Pull(String, String),
}

/// Returns what this machine has under the name `image`.
pub(crate) async fn find(image: &str) -> Result<Presence, ImageError> {
    let look_up = async {
        let path = format!("/images/{}/json", engine_name(image));
        let response = Engine::find()?.request(Method::GET, &path, None).await?;
        match response.status {
            StatusCode::NOT_FOUND => Ok(Presence::Missing),
            status if status.is_success() => Ok(presence(image, &response.json().await?)),
            _ => Err(response.error_message().await),
        }
    };
    timeout(LOOKUP_TIMEOUT, look_up).await?.map_err(ImageError::Engine)
}

/// Returns the name under which an engine knows `image`. Only a pinned one changes, since any other may
/// be an image's ID.
pub(super) fn engine_name(image: &str) -> String {
    if is_pinned(image) { reference(image) } else { image.to_owned() }
}

/// An image has a digest for each repository that it is known from.
fn presence(image: &str, details: &Json) -> Presence {
    let short = |name| {
        let defaults = ["docker.io/", "library/"];
        defaults.iter().fold(name, |name: &str, part| name.strip_prefix(part).unwrap_or(name))
    };
    let all = details["RepoDigests"].as_array().into_iter().flatten();
    let mut all = all.filter_map(|it| it.as_str()?.split_once('@'));
    match all.find(|(name, _)| short(name) == short(repository(image))) {
        Some((name, digest)) if !name.starts_with("localhost/") => Presence::Pulled(digest.into()),
        _ => Presence::Built,
    }
}

/// Pulls an image that is pinned to a digest, unless this machine has it.
pub(crate) async fn provide(image: &str) -> Result<(), ImageError> {
    if is_pinned(image) && find(image).await? == Presence::Missing {
        pull(image).await?;
    }
    Ok(())
}

/// Pulls `image` from its registry.
pub(crate) async fn pull(image: &str) -> Result<(), ImageError> {
    let failed = |why: String| ImageError::Pull(image.to_owned(), why);
    let engine = Engine::find().map_err(ImageError::Engine)?;
    let escaped: String = reference(image).bytes().map(|byte| format!("%{byte:02X}")).collect();
    let path = format!("/images/create?fromImage={escaped}");
    let request = engine.request_as(credentials(image), Method::POST, &path, None);
    let mut response = timeout(PULL_TIMEOUT, request).await?.map_err(ImageError::Engine)?;
    if !response.status.is_success() {
        return Err(failed(response.error_message().await));
    }
    // A failure after the first layer arrives as a line of the successful response.
    let mut unread = Vec::new();
    while let Some(piece) = timeout(PULL_TIMEOUT, response.next_chunk()).await?.map_err(failed)? {
        unread.extend_from_slice(&piece);
        let mut reports = serde_json::Deserializer::from_slice(&unread).into_iter::<Json>();
        let mut complete = reports.by_ref().map_while(Result::ok);
        if let Some(why) = complete.find_map(|it| Some(it["error"].as_str()?.to_owned())) {
            return Err(failed(why));
        }
        let length = reports.byte_offset();
        unread.drain(..length);
        if unread.len() > MAX_REPORT_BYTES {
            return Err(failed("the engine's response is not JSON".to_owned()));
        }
    }
    Ok(())
}

/// Returns what `docker login` has stored for the image's registry. An engine does not read that itself.
fn credentials(image: &str) -> Option<HeaderValue> {
    let directory = env::var_os("DOCKER_CONFIG").map(PathBuf::from);
    let directory = directory.or_else(|| Some(env::home_dir()?.join(".docker")))?;
    let config = serde_json::from_slice(&fs::read(directory.join("config.json")).ok()?).ok()?;
    let login = BASE64_URL_SAFE.encode(login(image, &config)?.to_string());
    let mut header = HeaderValue::from_str(&login).ok()?;
    header.set_sensitive(true);
    Some(header)
}

fn login(image: &str, config: &Json) -> Option<Json> {
    let host = image.split_once('/').map(|(first, _)| first);
    let is_host = |it: &&str| it.contains(['.', ':']) || *it == "localhost";
    let registry = host.filter(is_host).map_or(DOCKER_HUB, registry_of);
    let all = config["auths"].as_object()?;
    let others = all.iter().filter(|(key, _)| registry_of(key) == registry).map(|(_, it)| it);
    let mut login = all.get(registry).into_iter().chain(others).find_map(read_entry)?;
    login["serveraddress"] = json!(registry);
    Some(login)
}

/// Normalizes a host, or a key of `auths`, which may be a URL.
fn registry_of(address: &str) -> &str {
    let address = address.split_once("://").map_or(address, |(_, rest)| rest);
    match address.split_once('/').map_or(address, |(host, _)| host) {
        "docker.io" | "index.docker.io" | "registry-1.docker.io" => DOCKER_HUB,
        host => host,
    }
}

/// Converts an entry of `auths` for the engine. Returns `None` if it has no credential.
fn read_entry(entry: &Json) -> Option<Json> {
    let mut login = serde_json::Map::new();
    for field in ["username", "password", "identitytoken", "registrytoken"] {
        let value = entry[field].as_str().filter(|it| !it.is_empty());
        login.extend(value.map(|it| (field.to_owned(), json!(it))));
    }
    let pair = entry["auth"].as_str().and_then(|it| BASE64_STANDARD.decode(it).ok());
    let pair = pair.and_then(|it| String::from_utf8(it).ok()).unwrap_or_default();
    if let Some((user, password)) = pair.split_once(':') {
        login.insert("username".to_owned(), json!(user));
        login.insert("password".to_owned(), json!(password));
    }
    (!login.is_empty()).then_some(login.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_form_of_login_goes_to_its_own_registry_only() {
        let config = json!({ "auths": {
            DOCKER_HUB: { "auth": BASE64_STANDARD.encode("hub:a:b") },
            "token.example": { "auth": BASE64_STANDARD.encode("id:"), "identitytoken": "t" },
            "url.example:5000": {},
            "https://url.example:5000/v2/": { "username": "u", "password": "p" },
        }});
        let sent = |image, field: &str| login(image, &config).map(|it| it[field].clone());
        for image in ["shop", "acme/shop", "docker.io/acme/shop", "index.docker.io/acme/shop"] {
            assert_eq!(sent(image, "password").unwrap(), "a:b", "{image}");
        }
        assert_eq!(sent("token.example/shop", "identitytoken").unwrap(), "t");
        assert_eq!(sent("url.example:5000/shop", "password").unwrap(), "p");
        for image in ["url.example/shop", "token.example.net/shop", "localhost/shop"] {
            assert_eq!(login(image, &config), None, "{image}");
        }
    }
}
