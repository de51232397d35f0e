//! Forwards the output of a stack's containers: to the application's log with each service's name, and to
//! a log of that service.

use std::collections::BTreeMap;
use std::io::{self, PipeWriter, Write};
use std::sync::Arc;
use std::time::Duration;

use hyper::Method;
use quorate_runtime_tokio::task;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::containers::Inspected;
use super::{Stack, output_name};
use crate::backend::container::forward_frames;
use crate::output::{JOBS, record_in};

/// A longer line is split, in bytes.
const MAX_LINE_BYTES: usize = 16 << 10;
/// Maximum time to wait for the remaining output of containers that have exited.
const DRAIN_TIME: Duration = Duration::from_millis(300);

/// Writes a line to the log that `quorate deploy` shows.
pub(super) fn note(line: &str) {
    // The log's reader may be gone.
    let _ = writeln!(io::stdout(), "{line}");
}

#[derive(Default)]
pub(super) struct Output {
    logs: BTreeMap<String, Log>,
    followers: JoinSet<()>,
}

/// Where one service's lines go.
#[derive(Clone)]
struct Log {
    service: Arc<str>,
    /// `None` if no pipe could be created. The application's log still has the lines.
    own: Option<Arc<PipeWriter>>,
}

impl Log {
    /// Writes the complete lines at the start of `text`, and removes them. Writes fail only without a reader.
    fn write(&self, text: &mut Vec<u8>) {
        let end = text.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        let end = if text.len() - end > MAX_LINE_BYTES { text.len() } else { end };
        let mut lines: Vec<u8> = text.drain(..end).collect();
        lines.extend(lines.last().filter(|it| **it != b'\n').map(|_| b'\n'));
        let mut named = Vec::new();
        for line in lines.split_inclusive(|byte| *byte == b'\n') {
            named.extend([self.service.as_bytes(), b" | ", line].concat());
        }
        let _ = io::stdout().write_all(&named);
        self.own.iter().for_each(|own| _ = (&**own).write_all(&lines));
    }
}

impl Output {
    fn log(&mut self, stack: &Stack, service: &str) -> Log {
        let open = || {
            let own = io::pipe().ok().map(|(reader, writer)| {
                record_in(stack.folder.join(JOBS).join(output_name(service).as_str()), reader);
                Arc::new(writer)
            });
            Log { service: service.into(), own }
        };
        self.logs.entry(service.to_owned()).or_insert_with(open).clone()
    }

    /// Adds a line of Quorate's own to a service's output.
    pub(super) fn note(&mut self, stack: &Stack, service: &str, line: &str) {
        self.log(stack, service).write(&mut format!("quorate: {line}\n").into_bytes());
    }

    /// Forwards what a container has written after `since_us`, until it exits.
    pub(super) fn follow(&mut self, stack: &Stack, container: &Inspected, since_us: i64) {
        let since = format!("{}.{:06}000", since_us / 1_000_000, since_us % 1_000_000);
        let path = format!(
            "/containers/{}/logs?follow=true&stdout=true&stderr=true&since={since}",
            container.id()
        );
        let is_framed = container.0["Config"]["Tty"] != true;
        let log = self.log(stack, container.service());
        let engine = stack.engine.clone();
        while self.followers.try_join_next().is_some() {}
        self.followers.spawn(task::boxed(async move {
            // The service may have a logging driver that keeps nothing.
            let response = engine.request(Method::GET, &path, None).await.ok();
            let Some(mut response) = response.filter(|it| it.status.is_success()) else { return };
            let mut frames = Vec::new();
            let mut text = Vec::new();
            while let Ok(Some(piece)) = response.next_chunk().await {
                if is_framed {
                    frames.extend_from_slice(&piece);
                    frames.drain(..forward_frames(&frames, &mut text));
                } else {
                    text.extend_from_slice(&piece);
                }
                log.write(&mut text);
            }
            text.extend(text.last().map(|_| b'\n'));
            log.write(&mut text);
        }));
    }

    /// Ends all forwarding, once the containers that have exited have nothing left.
    pub(super) async fn drain(&mut self) {
        let _ = timeout(DRAIN_TIME, std::mem::take(&mut self.followers).join_all()).await;
    }
}
