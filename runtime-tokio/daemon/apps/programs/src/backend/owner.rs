//! Finds the user of a container or a unit, which its image or its unit file may choose.

use std::io::Read;
use std::time::Duration;

use hyper::{Method, StatusCode};
use quorate_core::apps::definition::Definition;
use quorate_core::apps::program::container_user;
use quorate_core::machine::NodeId;
use serde_json::json;
use tokio::time::timeout;

use super::engine::{Engine, EngineError};
use super::errors::UnitError;
use super::images::{ImageError, engine_name};
use super::unit::systemctl;

/// Time that the engine gets to answer all questions about an image.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum size of an image's list of users or groups, in bytes.
const MAX_FILE_BYTES: usize = 1 << 20;

/// Returns the user in a unit's file, unless that is root, or exists only while the unit runs.
pub async fn of_unit(unit: &str) -> Result<Option<String>, UnitError> {
    let shown = systemctl(&["show", "--property=User,DynamicUser", "--", unit]).await?;
    let is_dynamic = shown.lines().any(|line| line == "DynamicUser=yes");
    let user = shown.lines().find_map(|line| line.strip_prefix("User="));
    Ok(user.filter(|it| !is_dynamic && !["", "root", "0"].contains(it)).map(str::to_owned))
}

/// Returns the IDs with which a container of `image` runs on node `me`, unless that is root. A missing
/// image or user is left to the container's start to report.
pub async fn of_container(
    definition: &Definition,
    image: &str,
    me: NodeId,
) -> Result<Option<(u32, u32)>, ImageError> {
    let container = format!("quorate-{}-{}.users", definition.name, me.short());
    let image = match engine_name(image, &me.to_string()).await {
        Err(ImageError::Missing(_)) => return Ok(None),
        name => name?,
    };
    let found = ask_engine(definition.user.as_deref(), &image, &container);
    Ok(timeout(TIMEOUT, found).await??)
}

/// Looks up `user`, or else that of `image`, through a container of this name.
pub(super) async fn ask_engine(
    user: Option<&str>,
    image: &str,
    container: &str,
) -> Result<Option<(u32, u32)>, EngineError> {
    let engine = Engine::find()?;
    let found = engine.request(Method::GET, &format!("/images/{image}/json"), None).await?;
    match found.status {
        StatusCode::NOT_FOUND => return Ok(None),
        status if !status.is_success() => return Err(found.error().await),
        _ => {}
    }
    let found = found.json().await?;
    let user = user.or(found["Config"]["User"].as_str()).unwrap_or_default();
    if !container_user::has_name(user) {
        return Ok(container_user::owner(user, "", ""));
    }
    // An engine shows only the files of a container. This one never starts.
    let removal = format!("/containers/{container}?force=true&v=true");
    engine.request(Method::DELETE, &removal, None).await?;
    let request =
        json!({ "Image": image, "Entrypoint": ["none"], "HostConfig": { "NetworkMode": "none" } });
    let creation = format!("/containers/create?name={container}");
    let created = engine.request(Method::POST, &creation, Some(&request)).await?;
    if !created.status.is_success() {
        return Err(created.error().await);
    }
    let passwd = read_file(&engine, container, "/etc/passwd").await;
    let group = read_file(&engine, container, "/etc/group").await;
    engine.request(Method::DELETE, &removal, None).await?;
    Ok(container_user::owner(user, &passwd?, &group?))
}

/// Returns the text of a container's file, which is empty if there is no such file.
async fn read_file(
    engine: &Engine,
    container: &str,
    path: &'static str,
) -> Result<String, EngineError> {
    let address = format!("/containers/{container}/archive?path={path}");
    let mut response = engine.request(Method::GET, &address, None).await?;
    match response.status {
        StatusCode::NOT_FOUND => return Ok(String::new()),
        status if !status.is_success() => return Err(response.error().await),
        _ => {}
    }
    let mut archive = Vec::new();
    while let Some(piece) = response.next_chunk().await? {
        archive.extend_from_slice(&piece);
        if archive.len() > MAX_FILE_BYTES {
            return Err(EngineError::UserFileTooLarge(path));
        }
    }
    let mut text = Vec::new();
    let mut unpack = || -> std::io::Result<()> {
        if let Some(file) = tar::Archive::new(&archive[..]).entries()?.next() {
            file?.read_to_end(&mut text)?;
        }
        Ok(())
    };
    unpack().map_err(|error| EngineError::UserFile(path, error))?;
    Ok(String::from_utf8_lossy(&text).into_owned())
}
