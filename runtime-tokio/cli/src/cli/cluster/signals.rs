//! The signals that `leader` and `lock` forward to their command, or that end their wait.

use std::io;

use nix::sys::signal::Signal;
use tokio::signal::unix::Signal as Stream;

use crate::cli::signals::listen_unless_ignored;
use quorate_control::protocol::Failure;

/// Listeners for the signals to forward. A signal that was ignored at startup stays ignored, in
/// this process and in the command, so that `nohup` protects both.
#[derive(Debug)]
pub(super) struct Signals {
    streams: Vec<(Signal, Stream)>,
}

impl Signals {
    pub(super) fn new() -> Result<Signals, Failure> {
        let kinds = [
            Signal::SIGINT,
            Signal::SIGTERM,
            Signal::SIGHUP,
            Signal::SIGQUIT,
            Signal::SIGUSR1,
            Signal::SIGUSR2,
        ];
        let heed = |kind| -> io::Result<Option<(Signal, Stream)>> {
            Ok(listen_unless_ignored(kind)?.map(|stream| (kind, stream)))
        };
        let streams = kinds.into_iter().filter_map(|kind| heed(kind).transpose());
        let streams = streams.collect::<io::Result<_>>();
        let streams = streams.map_err(|error| Failure::failed(error.to_string()))?;
        Ok(Signals { streams })
    }

    /// Waits for the next signal. Cancel-safe.
    pub(super) async fn next(&mut self) -> Signal {
        std::future::poll_fn(|cx| {
            for (kind, stream) in &mut self.streams {
                if stream.poll_recv(cx).is_ready() {
                    return std::task::Poll::Ready(*kind);
                }
            }
            std::task::Poll::Pending
        })
        .await
    }

    /// Waits for the next termination signal, skipping SIGUSR1 and SIGUSR2.
    pub(super) async fn end(&mut self) -> Signal {
        loop {
            let signal = self.next().await;
            if !matches!(signal, Signal::SIGUSR1 | Signal::SIGUSR2) {
                return signal;
            }
        }
    }
}
