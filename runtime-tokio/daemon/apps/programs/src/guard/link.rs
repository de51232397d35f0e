//! The watchdog's connection to the node, and the clock on which the node's deadlines are given.

use std::future::pending;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream as StdStream;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::time::sleep;

use super::{WatchdogCommand, WatchdogEvent, boot_ns};

/// Maximum sleep between two reads of the boot clock, which keeps running during a suspend while
/// timers do not.
pub(super) const MAX_SLEEP: Duration = Duration::from_millis(200);

pub(super) type CommandLines = Lines<BufReader<OwnedReadHalf>>;

/// Returns the connection to the node, which is passed as stdin.
pub(super) fn connect() -> io::Result<(CommandLines, OwnedWriteHalf)> {
    let stream = StdStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    stream.set_nonblocking(true)?;
    let (read, node) = UnixStream::from_std(stream)?.into_split();
    Ok((BufReader::new(read).lines(), node))
}

/// Returns the next command, or `None` once the node has disconnected.
pub(super) async fn next(orders: &mut CommandLines) -> Option<WatchdogCommand> {
    let line = orders.next_line().await.ok()??;
    serde_json::from_str(&line).ok()
}

/// Sends a message to the node. An error means that the node is gone.
pub(super) async fn send(node: &mut OwnedWriteHalf, event: &WatchdogEvent) -> io::Result<()> {
    let mut line = serde_json::to_vec(event)?;
    line.push(b'\n');
    node.write_all(&line).await
}

/// Sleeps until `deadline` on the boot clock, or forever if there is none.
pub(super) async fn sleep_until_boot_time(deadline: Option<u64>) {
    let Some(deadline) = deadline else { return pending().await };
    loop {
        let left = Duration::from_nanos(deadline.saturating_sub(boot_ns()));
        if left.is_zero() {
            return;
        }
        sleep(left.min(MAX_SLEEP)).await;
    }
}
