//! Forwards a unit's journal entries to stdout.

use std::io::{self, Write};
use std::process::Stdio;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_runtime_tokio::task;
use serde::Deserialize;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// Time allowed for reading the last entries of a unit that has stopped.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Deserialize)]
struct Entry {
    #[serde(rename = "__CURSOR")]
    cursor: String,
    #[serde(rename = "MESSAGE")]
    message: Message,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Message {
    Text(String),
    Bytes(Vec<u8>),
}

/// Forwards the entries that a unit writes from now on. The unit can run without `journalctl`.
pub(super) struct Journal {
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl Journal {
    pub(super) fn follow(unit: &str) -> Journal {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let mut start = format!("--since=@{}.{:06}", since.as_secs(), since.subsec_micros());
        let (filter, (stop, stopped)) = (format!("_SYSTEMD_UNIT={unit}"), oneshot::channel());
        let task = task::spawn(async move {
            let follow = [&filter[..], "--follow"];
            tokio::select! {
                _ = forward(&follow, &mut start) => {}
                _ = stopped => {}
            }
            // journald wakes followers only every 250 ms, so the last entries are read directly.
            let _ = journalctl(&["--sync"]).stdout(Stdio::null()).status().await;
            let _ = forward(&[&filter], &mut start).await;
        });
        Journal { stop, task }
    }

    /// Forwards the remaining entries.
    pub(super) async fn finish(self) {
        let _ = self.stop.send(());
        let _ = timeout(DRAIN_TIMEOUT, self.task).await;
    }
}

fn journalctl(args: &[&str]) -> Command {
    let mut command = Command::new("journalctl");
    // The watchdog's signals to the process group must not reach `journalctl`.
    command.args(args).stdin(Stdio::null()).process_group(0).kill_on_drop(true);
    command
}

/// Prints the entries from the option `start` on, and advances it.
async fn forward(args: &[&str], start: &mut String) -> io::Result<()> {
    let options = ["--quiet", "--no-tail", "--all", "--output=json", "--output-fields=MESSAGE"];
    let mut child = journalctl(args).args(options).arg(&*start).stdout(Stdio::piped()).spawn()?;
    let mut lines = BufReader::new(child.stdout.take().expect("it is piped")).lines();
    while let Some(line) = lines.next_line().await? {
        let Ok(Entry { cursor, message }) = serde_json::from_str(&line) else { continue };
        let mut text = match message {
            Message::Text(text) => text.into_bytes(),
            Message::Bytes(bytes) => bytes,
        };
        text.push(b'\n');
        io::stdout().write_all(&text)?;
        *start = format!("--after-cursor={cursor}");
    }
    Ok(())
}
