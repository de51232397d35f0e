//! The user's terminal, while a command on a node has it.

use std::fs::File;

use quorate_app_host::terminal::encode_size;
use quorate_control::protocol::Failure;
use quorate_platform::sys::{self, IsTerminal};
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetpgrp, tcgetwinsize, tcsetattr};
use tokio::signal::unix::{Signal, SignalKind, signal};

const DEVICE: &str = "/dev/tty";
/// The rows and columns of a terminal that does not know its size.
const USUAL_SIZE: (u16, u16) = (24, 80);

/// Returns whether the user has a terminal to pass on. A redirected stream must get the exact bytes, and a
/// background job must leave the terminal alone.
pub(super) fn is_present() -> bool {
    let is_foreground = |device: File| tcgetpgrp(device) == Ok(rustix::process::getpgrp());
    let streams =
        [sys::stdin().is_terminal(), sys::stdout().is_terminal(), sys::stderr().is_terminal()];
    streams == [true; 3] && !cfg!(madsim) && File::open(DEVICE).is_ok_and(is_foreground)
}

/// Passes on every key, such as Ctrl-C, until it is dropped.
pub(super) struct RawTerminal {
    device: File,
    usual: Termios,
    resizes: Signal,
    has_sent_size: bool,
}

impl RawTerminal {
    pub(super) fn enter() -> Result<RawTerminal, Failure> {
        let enter = || {
            let resizes = signal(SignalKind::window_change())?;
            let device = File::open(DEVICE)?;
            let usual = tcgetattr(&device)?;
            let mut raw = usual.clone();
            raw.make_raw();
            tcsetattr(&device, OptionalActions::Drain, &raw)?;
            std::io::Result::Ok(RawTerminal { device, usual, resizes, has_sent_size: false })
        };
        enter().map_err(|error| {
            Failure::failed(format!("cannot use the terminal: {error}. Pass `--no-terminal`"))
        })
    }

    /// Returns the input that has the window's size: at once, and then after each change. Cancel-safe.
    pub(super) async fn next_size(&mut self) -> Vec<u8> {
        if std::mem::replace(&mut self.has_sent_size, true) {
            self.resizes.recv().await;
        }
        let size = tcgetwinsize(&self.device).ok().filter(|it| it.ws_row > 0);
        let (rows, columns) = size.map_or(USUAL_SIZE, |it| (it.ws_row, it.ws_col));
        encode_size(rows, columns)
    }
}

impl Drop for RawTerminal {
    fn drop(&mut self) {
        // This fails only if the terminal is gone.
        let _ = tcsetattr(&self.device, OptionalActions::Drain, &self.usual);
    }
}
