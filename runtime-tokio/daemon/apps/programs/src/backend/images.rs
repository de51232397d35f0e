//! The engine's operations on container images. [`quorate_core::apps::image`] decides which.

use std::path::PathBuf;
use std::time::Duration;
use std::{env, fs};

use base64::Engine as _;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE};
use hyper::header::HeaderValue;
use hyper::{Method, StatusCode};
use quorate_core::apps::image::choice::Details;
use quorate_core::apps::image::{is_pinned, own_tag, reference, repository, short};
use quorate_core::machine::NodeId;
use quorate_runtime_tokio::node::cluster::ClusterError;
use serde_json::{Value as Json, json};
use tokio::time::{sleep, timeout};

use super::engine::{Engine, EngineError};
pub(crate) use super::engine::{EngineResponse, Upload, Uploader};

/// Time without a report of progress after which a pull is given up.
const PULL_TIMEOUT: Duration = Duration::from_secs(120);
/// Timeout for looking up or tagging an image, while the engine answers pings.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(600);
/// Timeout for a ping, and the pause before each.
const PING_TIMEOUT: Duration = Duration::from_secs(10);
const PING_PAUSE: Duration = Duration::from_secs(1);
/// Timeout for deleting an image.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum length of one report of progress, in bytes.
const MAX_REPORT_BYTES: usize = 1 << 20;
/// The key under which `docker login` stores the credentials for Docker Hub.
const DOCKER_HUB: &str = "https://index.docker.io/v1/";

/// Why an image cannot be provided.
#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    #[error(transparent)]
    Engine(#[from] EngineError),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
    #[error("the container engine does not answer")]
    Timeout(#[from] tokio::time::error::Elapsed),
    #[error("cannot pull `{0}`: {1}. Check the name, or run `docker login` as the node's user")]
    Pull(String, EngineError),
    #[error(transparent)]
    NoEngine(EngineError),
    #[error("this node has not fetched the image `{0}` yet")]
    Missing(String),
    #[error(
        "no node that is up has the image `{0}`: start one that has it, or build it and deploy again"
    )]
    Nowhere(String),
    #[error("cannot find the nodes that may have its image: {0}")]
    Peers(Box<ClusterError>),
    #[error("cannot copy `{image}` from {peer}: {why}", image = .0, peer = .1.short(), why = .2)]
    Copy(String, NodeId, String),
    #[error("{0}; {1}")]
    Both(Box<ImageError>, Box<ImageError>),
}

/// An image that the engine has.
#[derive(Debug)]
pub struct Image {
    /// The name by which the engine has found it.
    pub(super) name: String,
    document: Json,
}

impl Image {
    /// Returns its digest in the registry of the name `image`. It has one for each repository that it is
    /// known from.
    pub fn registry_digest(&self, image: &str) -> Option<String> {
        let all = strings(&self.document["RepoDigests"]);
        let mut all = all.iter().filter_map(|it| it.split_once('@'));
        let (name, digest) = all.find(|(name, _)| short(name) == short(repository(image)))?;
        (!name.starts_with("localhost/")).then(|| digest.to_owned())
    }

    pub fn details(&self) -> Option<Details> {
        let id = self.document["Id"].as_str()?.trim_start_matches("sha256:");
        // A reproducible build may have no date.
        let created_us = self.document["Created"].as_str().and_then(microseconds).unwrap_or(0);
        Some(Details::new(id.to_owned(), created_us, env::consts::ARCH.to_owned()))
    }

    /// Some engines list digests among the tags.
    pub(crate) fn tags(&self) -> Vec<String> {
        let mut tags = strings(&self.document["RepoTags"]);
        tags.retain(|it| !is_pinned(it));
        tags
    }

    /// Returns its `VOLUME` paths.
    pub(super) fn volumes(&self) -> Vec<String> {
        let all = self.document["Config"]["Volumes"].as_object().into_iter().flatten();
        all.map(|(path, _)| path.clone()).filter(|path| path.starts_with('/')).collect()
    }

    pub(crate) fn layers(&self) -> Vec<String> {
        strings(&self.document["RootFS"]["Layers"])
    }
}

fn strings(list: &Json) -> Vec<String> {
    let all = list.as_array().into_iter().flatten();
    all.filter_map(|it| Some(it.as_str()?.to_owned())).collect()
}

/// Converts a time in RFC 3339 to microseconds since 1970.
pub(super) fn microseconds(text: &str) -> Option<i64> {
    text.parse().ok().map(jiff::Timestamp::as_microsecond)
}

/// Returns what this machine has under a name or a pin. `node` is this node's ID.
pub(crate) async fn find(image: &str, node: &str) -> Result<Option<Image>, ImageError> {
    // A name that is not pinned may be an image's ID.
    if !is_pinned(image) {
        return look_up(image.to_owned()).await;
    }
    match look_up(reference(image)).await? {
        // A copy from another node has no registry's digest.
        None => look_up(own_tag(image, node)).await,
        found => Ok(found),
    }
}

/// Returns the image with this ID, in hexadecimal.
pub(crate) async fn find_id(id: &str) -> Result<Option<Image>, ImageError> {
    look_up(format!("sha256:{id}")).await
}

/// Returns the name under which the engine knows `image`. Fails if it is pinned, and missing.
pub(super) async fn engine_name(image: &str, node: &str) -> Result<String, ImageError> {
    if !is_pinned(image) {
        return Ok(image.to_owned());
    }
    let found = find(image, node).await?;
    found.map(|it| it.name).ok_or_else(|| ImageError::Missing(image.to_owned()))
}

async fn look_up(name: String) -> Result<Option<Image>, ImageError> {
    let look_up = async {
        let response = request(Method::GET, &format!("/images/{name}/json")).await?;
        if response.status == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        let document = succeeded(response).await?.json().await?;
        Ok(Some(Image { name, document }))
    };
    while_responsive(look_up).await
}

/// Waits for a request that is usually quick. Podman blocks it while it exports or unpacks any
/// image, so the request fails early only if the engine also stops answering pings.
async fn while_responsive<T>(
    work: impl Future<Output = Result<T, ImageError>>,
) -> Result<T, ImageError> {
    let pings = async {
        loop {
            sleep(PING_PAUSE).await;
            timeout(PING_TIMEOUT, request(Method::GET, "/_ping")).await??;
        }
    };
    tokio::select! {
        done = timeout(LOOKUP_TIMEOUT, work) => done?,
        failed = pings => failed,
    }
}

async fn request(method: Method, path: &str) -> Result<EngineResponse, ImageError> {
    let engine = Engine::find().map_err(ImageError::NoEngine)?;
    engine.request(method, path, None).await.map_err(ImageError::NoEngine)
}

async fn succeeded(response: EngineResponse) -> Result<EngineResponse, ImageError> {
    match response.status.is_success() {
        true => Ok(response),
        false => Err(response.error().await.into()),
    }
}

/// Adds the tag `name` to an image.
pub(crate) async fn tag(image: &Image, name: &str) -> Result<(), ImageError> {
    let (repository, tag) = name.rsplit_once(':').unwrap_or((name, "latest"));
    let path = format!("/images/{}/tag?repo={repository}&tag={tag}", image.name);
    let tag = async { succeeded(request(Method::POST, &path).await?).await.map(drop) };
    while_responsive(tag).await
}

/// Removes a name, and with the last one the image. The engine refuses that while a container uses it.
pub(crate) async fn remove(name: &str) -> Result<(), ImageError> {
    let remove = async {
        match request(Method::DELETE, &format!("/images/{name}")).await? {
            response if response.status == StatusCode::NOT_FOUND => Ok(()),
            response => succeeded(response).await.map(drop),
        }
    };
    timeout(REMOVE_TIMEOUT, remove).await?
}

/// Returns the archive of the image with this ID. It has no tags, so loading it moves none of the user's.
pub(crate) async fn save(id: &str) -> Result<EngineResponse, ImageError> {
    succeeded(request(Method::GET, &format!("/images/sha256:{id}/get")).await?).await
}

/// Loads an archive, and returns the ID that the engine reports for its image.
pub(crate) async fn load(archive: Upload) -> Result<Option<String>, ImageError> {
    let engine = Engine::find().map_err(ImageError::NoEngine)?;
    let response = engine.upload("/images/load?quiet=true", archive).await;
    let mut reports = Reports::of(succeeded(response?).await?);
    let mut id = None;
    while let Some(report) = reports.next().await? {
        let line = report["stream"].as_str().unwrap_or_default();
        id = line.split_once("sha256:").map(|(_, id)| id.trim().to_owned()).or(id);
    }
    Ok(id)
}

/// Pulls `image` from its registry.
pub async fn pull(image: &str) -> Result<(), ImageError> {
    let failed = |why| ImageError::Pull(image.to_owned(), why);
    let engine = Engine::find().map_err(ImageError::NoEngine)?;
    let escaped: String = reference(image).bytes().map(|byte| format!("%{byte:02X}")).collect();
    let path = format!("/images/create?fromImage={escaped}");
    let request = engine.request_as(credentials(image), Method::POST, &path, None);
    let response = timeout(PULL_TIMEOUT, request).await??;
    if !response.status.is_success() {
        return Err(failed(response.error().await));
    }
    let mut reports = Reports::of(response);
    while timeout(PULL_TIMEOUT, reports.next()).await?.map_err(failed)?.is_some() {}
    Ok(())
}

/// The reports of progress in a response. A late failure arrives as one of them.
struct Reports {
    response: EngineResponse,
    unread: Vec<u8>,
}

impl Reports {
    fn of(response: EngineResponse) -> Reports {
        Reports { response, unread: Vec::new() }
    }

    async fn next(&mut self) -> Result<Option<Json>, EngineError> {
        loop {
            let mut reports =
                serde_json::Deserializer::from_slice(&self.unread).into_iter::<Json>();
            if let Some(Ok(report)) = reports.next() {
                let length = reports.byte_offset();
                self.unread.drain(..length);
                let error = report["error"].as_str().map(|it| EngineError::Refused(it.to_owned()));
                return error.map_or(Ok(Some(report)), Err);
            }
            if self.unread.len() > MAX_REPORT_BYTES {
                return Err(EngineError::NotJson);
            }
            let Some(piece) = self.response.next_chunk().await? else { return Ok(None) };
            self.unread.extend_from_slice(&piece);
        }
    }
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
    fn a_time_of_creation_has_fractions_and_a_zone() {
        assert_eq!(microseconds("1970-01-01T00:00:01Z"), Some(1_000_000));
        assert_eq!(microseconds("1970-01-01T00:00:01.25Z"), Some(1_250_000));
        assert_eq!(microseconds("1970-01-01T01:30:00.123456789+01:30"), Some(123_456));
        assert_eq!(microseconds("1969-12-31T23:00:00-01:00"), Some(0));
        assert_eq!(microseconds(""), None);
    }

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
