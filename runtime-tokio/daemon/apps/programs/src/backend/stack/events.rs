//! Follows the engine's events about a stack. They are the only way to distinguish a container that was
//! stopped from one that exited by itself.

use std::collections::BTreeMap;
use std::time::Duration;

use hyper::Method;
use nix::sys::signal::Signal;
use quorate_stack::STACK_LABEL;
use serde_json::Value as Json;
use tokio::sync::watch;
use tokio::time::sleep;

use super::Stack;
use super::containers::{Inspected, with_label};

/// Interval after the engine has gone away.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum size of an event, in bytes. It has the container's labels.
const MAX_EVENT_BYTES: usize = 1 << 20;

/// When each container was last sent each signal through the engine, in microseconds since 1970.
#[derive(Debug, Default)]
pub(super) struct Signals(BTreeMap<(String, i32), i64>);

fn number(signal: &str) -> Option<i32> {
    let name = format!("SIG{}", signal.to_uppercase().trim_start_matches("SIG"));
    signal.parse().ok().or_else(|| Some(name.parse::<Signal>().ok()? as i32))
}

impl Signals {
    /// Returns whether the event may have changed anything. Each health check has events of its own.
    fn note(&mut self, event: &Json) -> bool {
        let id = event["Actor"]["ID"].as_str().unwrap_or_default();
        let action = event["Action"].as_str().unwrap_or_default();
        let signal = match action {
            "kill" => event["Actor"]["Attributes"]["signal"].as_str().and_then(number),
            "stop" => Some(Signal::SIGKILL as i32),
            _ => None,
        };
        if let Some((signal, time_ns)) = signal.zip(event["timeNano"].as_i64()) {
            self.0.insert((id.to_owned(), signal), time_ns / 1_000);
        }
        !action.starts_with("exec")
    }

    /// Returns whether someone has ended a container's last run. Other signals make a program reload.
    pub(super) fn has_stopped(&self, container: &Inspected) -> bool {
        let signals = [Some(Signal::SIGKILL as i32), number(&container.stop_signal())];
        let mut times =
            signals.into_iter().filter_map(|it| self.0.get(&(container.id().to_owned(), it?)));
        times.any(|it| Some(*it) > container.time_us("StartedAt"))
    }
}

/// Records the engine's events in `news`, and resets it when the connection to the engine is lost.
pub(super) async fn follow(stack: Stack, news: watch::Sender<Signals>) {
    let path = format!("/events?{}", with_label(STACK_LABEL, &stack.name));
    loop {
        if let Ok(mut events) = stack.engine.request(Method::GET, &path, None).await {
            let mut left = Vec::new();
            while left.len() < MAX_EVENT_BYTES
                && let Ok(Some(piece)) = events.next_chunk().await
            {
                left.extend_from_slice(&piece);
                while let Some(end) = left.iter().position(|byte| *byte == b'\n') {
                    let event: Json = serde_json::from_slice(&left[..end]).unwrap_or_default();
                    left.drain(..=end);
                    news.send_if_modified(|signals| signals.note(&event));
                }
            }
        }
        // An engine that shuts down stops its containers itself.
        news.send_replace(Signals::default());
        sleep(RETRY_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_stop_signal_during_the_last_run_counts() {
        let container = Inspected(json!({
            "Id": "a",
            "Config": { "StopSignal": "INT" },
            "State": { "StartedAt": "1970-01-01T00:00:05Z" },
        }));
        let has_stopped = |action: &str, signal: &str, second: i64| {
            let actor = json!({ "ID": "a", "Attributes": { "signal": signal } });
            let mut signals = Signals::default();
            signals.note(
                &json!({ "Action": action, "Actor": actor, "timeNano": second * 1_000_000_000 }),
            );
            signals.has_stopped(&container)
        };
        assert!(
            has_stopped("kill", "2", 6)
                && has_stopped("kill", "9", 6)
                && has_stopped("stop", "", 6)
        );
        assert!(
            !has_stopped("kill", "1", 6)
                && !has_stopped("kill", "2", 4)
                && !has_stopped("die", "", 6)
        );
    }
}
