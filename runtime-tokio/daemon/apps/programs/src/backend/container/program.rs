//! Runs a program's container.
//!
//! The container stays when the program stops, and the next run starts it again unless its settings have
//! changed. That needs a [lease], which the engine must be able to mount. Otherwise each run has a new container.

use std::fs::File;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use hyper::{Method, StatusCode};
use quorate_core::apps::definition::Definition;
use quorate_runtime_tokio::task;
use quorate_stack::VERSION_LABEL;
use serde_json::{Value as Json, json};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::{Container, REMOVE_RETRY_DELAY, RETRY_DELAY, forward_frames};
use crate::backend::errors::ContainerError;
use crate::backend::retained::Record;
use crate::backend::{
    BackendError, ExternalWorkload, container_gate, images, lease, stop_limit, wrapper,
};

/// Maximum time to wait for the remaining output of a container that has exited.
const OUTPUT_DRAIN_TIME: Duration = Duration::from_millis(300);
/// The runtimes whose containers use this machine's kernel, and so see its file locks.
const NATIVE_RUNTIMES: [&str; 2] = ["runc", "crun"];
/// With these security options, a container may not use the node's files.
const CONFINING_OPTIONS: [&str; 2] = ["name=selinux", "name=userns"];

pub(in crate::backend) struct Program<'a> {
    container: Container<'a>,
    /// The application's directory.
    folder: &'a Path,
    record: Option<Record>,
    lease: Option<File>,
    output: Option<AbortOnDropHandle<()>>,
}

impl<'a> Program<'a> {
    pub(in crate::backend) fn new(
        definition: &'a Definition,
        folder: &'a Path,
    ) -> Result<Program<'a>, ContainerError> {
        let container = Container::new(definition)?;
        Ok(Program { container, folder, record: None, lease: None, output: None })
    }

    /// Returns what the engine knows of the container, or `null` if there is none.
    async fn inspect(&self) -> Result<Json, ContainerError> {
        let path = self.container.path("/json");
        let found = self.container.engine.request(Method::GET, &path, None).await?;
        match found.status {
            StatusCode::NOT_FOUND => Ok(Json::Null),
            status if status.is_success() => Ok(found.json().await?),
            _ => Err(found.error().await.into()),
        }
    }

    /// Returns the request for a container whose command the wrapper executes, and the ID of its image.
    async fn wrapped_request(&self, image: &str) -> Result<(Json, Json), ContainerError> {
        let Container { engine, definition, .. } = &self.container;
        let found = engine.request(Method::GET, &format!("/images/{image}/json"), None).await?;
        if !found.status.is_success() {
            return Err(self.container.creation_error(found).await);
        }
        let mut found = found.json().await?;
        let mut request = self.container.create_request(image);
        container_gate::add(&mut request, definition, &found["Config"])?;
        Ok((request, found["Id"].take()))
    }

    /// Returns whether the engine's containers can execute this binary, and see the lock on a lease.
    async fn can_lease(&self) -> Result<bool, ContainerError> {
        let info = self.container.engine.request(Method::GET, "/info", None).await?.json().await?;
        let kernel = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
        let options = info["SecurityOptions"].to_string();
        let binary = std::fs::metadata(wrapper::binary()?);
        Ok(info["KernelVersion"] == kernel.trim()
            && NATIVE_RUNTIMES.iter().any(|it| info["DefaultRuntime"] == *it)
            && !CONFINING_OPTIONS.iter().any(|it| options.contains(it))
            && binary.is_ok_and(|it| it.permissions().mode() & 0o005 == 0o005))
    }

    /// Starts the container of an earlier run, or a new one that can be kept. Returns the time of its last
    /// exit in microseconds, or `None` if the engine cannot mount the node's files.
    async fn start_leased(&mut self, image: &str) -> Result<Option<i64>, BackendError> {
        let (mut request, image_id) = self.wrapped_request(image).await?;
        lease::add(&mut request, self.folder);
        let version = blake3::hash(json!([request, image_id]).to_string().as_bytes()).to_hex();
        request["Labels"][VERSION_LABEL] = json!(version[..16]);

        // A run whose watchdog was killed may have left it running.
        self.end().await;
        self.lease = Some(lease::grant(self.container.definition, self.folder)?);
        let earlier = self.inspect().await?;
        if earlier["Config"]["Labels"][VERSION_LABEL] == request["Labels"][VERSION_LABEL] {
            let path = self.container.path("/start");
            let started = self.container.engine.request(Method::POST, &path, None).await?;
            if started.status.is_success() {
                let exited = earlier["State"]["FinishedAt"].as_str().and_then(images::microseconds);
                return Ok(Some(exited.unwrap_or(0).max(0)));
            }
            // Its network has been replaced, and only a new container can join that one.
            if started.status != StatusCode::NOT_FOUND {
                return Err(ContainerError::Start(image.to_owned(), started.error().await).into());
            }
        }

        self.container.remove().await;
        if self.container.create(&request).await.is_err() {
            return Ok(None);
        }
        self.container.start_created().await?;
        Ok(Some(0))
    }

    async fn start_disposable(&self, image: &str) -> Result<(), ContainerError> {
        self.container.remove().await;
        let request = match self.container.definition.needs_commit_gate() {
            true => self.wrapped_request(image).await?.0,
            false => self.container.create_request(image),
        };
        self.container.create(&request).await?;
        self.container.start_created().await
    }

    /// Forwards what the container writes after `since_us` to stdout.
    fn follow(&mut self, since_us: i64) {
        let since = format!("{}.{:06}000", since_us / 1_000_000, since_us % 1_000_000);
        let path = self
            .container
            .path(&format!("/logs?follow=true&stdout=true&stderr=true&since={since}"));
        let engine = self.container.engine.clone();
        self.output = Some(AbortOnDropHandle::new(task::spawn(async move {
            // Podman responds only once there is output.
            let Ok(mut response) = engine.request(Method::GET, &path, None).await else { return };
            let mut left = Vec::new();
            while let Ok(Some(piece)) = response.next_chunk().await {
                left.extend_from_slice(&piece);
                let taken = forward_frames(&left, &mut io::stdout());
                left.drain(..taken);
            }
        })));
    }

    async fn drain_output(&mut self) {
        if let Some(output) = self.output.take() {
            let _ = timeout(OUTPUT_DRAIN_TIME, output).await;
        }
    }

    /// Makes sure that the container neither runs nor can be started.
    async fn end(&mut self) {
        lease::revoke(self.folder);
        drop(self.lease.take());
        loop {
            let kill = self.container.path("/kill?signal=KILL");
            // It may have exited already.
            let _ = self.container.engine.request(Method::POST, &kill, None).await;
            self.drain_output().await;
            match self.inspect().await {
                Ok(found) if found["Config"]["Labels"][VERSION_LABEL].is_null() => {
                    return self.container.remove().await;
                }
                Ok(found) if found["State"]["Running"] != true => return,
                Ok(_) => sleep(REMOVE_RETRY_DELAY).await,
                Err(_) => sleep(RETRY_DELAY).await,
            }
        }
    }
}

impl ExternalWorkload for Program<'_> {
    async fn start(&mut self, begins: impl Fn() -> io::Result<()>) -> Result<(), BackendError> {
        let image = self.container.prepare().await?;
        begins()?;
        let record = self.record.insert(Record::lock(self.folder).await?);
        if !record.is_current() {
            self.container.remove().await;
        }
        record.begin(self.container.definition)?;

        let since_us =
            if self.can_lease().await? { self.start_leased(&image).await? } else { None };
        if since_us.is_none() {
            self.start_disposable(&image).await?;
        }
        self.follow(since_us.unwrap_or(0));
        Ok(())
    }

    async fn ended(&mut self) -> u8 {
        let code = loop {
            let path = self.container.path("/wait");
            if let Ok(answer) = self.container.engine.request(Method::POST, &path, None).await {
                // The container was removed externally.
                if answer.status == StatusCode::NOT_FOUND {
                    break 137;
                }
                if let Some(code) =
                    answer.json().await.ok().and_then(|ended| ended["StatusCode"].as_u64())
                {
                    break u8::try_from(code).unwrap_or(u8::MAX);
                }
            }
            // The engine may be restarting.
            sleep(RETRY_DELAY).await;
        };
        self.drain_output().await;
        code
    }

    async fn stop(&mut self) -> Result<(), BackendError> {
        let limit_s = stop_limit(self.container.definition).0.div_ceil(1_000);
        let path = self.container.path(&format!("/stop?t={limit_s}"));
        let stopped = self.container.engine.request(Method::POST, &path, None).await?;
        // The container may already have exited or been removed.
        let is_over = stopped.status.is_redirection() || stopped.status == StatusCode::NOT_FOUND;
        if !stopped.status.is_success() && !is_over {
            return Err(stopped.error().await.into());
        }
        self.drain_output().await;
        Ok(())
    }

    async fn discard(&mut self) {
        self.end().await;
    }

    async fn kill(&mut self) {
        self.end().await;
    }
}
