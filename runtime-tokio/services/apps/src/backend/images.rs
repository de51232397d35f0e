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
    let is_host = |it: &&str| *it != "docker.io" && (it.contains(['.', ':']) || *it == "localhost");
    let registry = host.filter(is_host).unwrap_or(DOCKER_HUB);
    let pair = BASE64_STANDARD.decode(config["auths"][registry]["auth"].as_str()?).ok()?;
    let (user, password) = str::from_utf8(&pair).ok()?.split_once(':')?;
    Some(json!({ "username": user, "password": password, "serveraddress": registry }))
}
