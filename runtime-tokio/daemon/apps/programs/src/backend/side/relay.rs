//! Connects the standard streams of a command's proxy to the command. Threads do that, so that a full
//! pipe never keeps the proxy from handling a signal.

use std::io::{self, Read, Write};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;

use tokio::sync::oneshot;

use super::SideError;
use super::link::{Launch, Link, Order, Report, Sender, read_piece, receive};

/// The command's exit status, unless the link broke first; or else why it was not started.
type Outcome = Result<Option<u8>, SideError>;

pub(super) struct Relay {
    terminate: SyncSender<()>,
    outcome: oneshot::Receiver<Outcome>,
}

impl Relay {
    /// Launches the command.
    pub(super) fn start(link: Link, launch: &Launch) -> io::Result<Relay> {
        let orders = Sender::new(link.orders);
        let reports = link.reports;
        let launch = Order::Launch(launch.clone());
        let (consumed, may_send) = sync_channel(1);
        let (terminate, is_terminated) = sync_channel(1);
        let (finish, outcome) = oneshot::channel();
        let input = orders.clone();
        // A link that breaks is noticed by the thread that reads from it.
        let send_orders = move || {
            orders.send(&launch)?;
            thread::Builder::new().spawn(move || forward_input(&input, &may_send))?;
            is_terminated.iter().try_for_each(|()| orders.send(&Order::Terminate))
        };
        thread::Builder::new()
            .spawn(move || drop(finish.send(forward_output(reports, &consumed))))?;
        thread::Builder::new().spawn(send_orders)?;
        Ok(Relay { terminate, outcome })
    }

    /// Sends SIGTERM to the command's processes.
    pub(super) fn terminate(&self) {
        // One request is already waiting, or the link is broken.
        let _ = self.terminate.try_send(());
    }

    /// Waits until the command has ended and its output is forwarded. Cancel-safe.
    pub(super) async fn ended(&mut self) -> Outcome {
        (&mut self.outcome).await.unwrap_or(Ok(None))
    }
}

fn forward_input(orders: &Sender, may_send: &Receiver<()>) -> io::Result<()> {
    loop {
        let piece = read_piece(&mut io::stdin())?;
        let is_last = piece.is_empty();
        orders.send(&Order::Input(piece))?;
        if is_last || may_send.recv().is_err() {
            return Ok(());
        }
    }
}

fn forward_output(mut reports: impl Read, consumed: &SyncSender<()>) -> Outcome {
    // A write fails only if the caller is gone, which stops the command.
    let write = |out: &mut dyn Write, piece: &[u8]| {
        let _ = out.write_all(piece).and_then(|()| out.flush());
    };
    let mut is_launched = false;
    loop {
        match receive(&mut reports) {
            Ok(Report::Launching) => is_launched = true,
            Ok(Report::Refused(why)) => return Err(SideError::Refused(why)),
            Ok(Report::Consumed) => _ = consumed.try_send(()),
            Ok(Report::Stdout(piece)) => write(&mut io::stdout(), &piece),
            Ok(Report::Stderr(piece)) => write(&mut io::stderr(), &piece),
            Ok(Report::Exited(status)) => return Ok(Some(status)),
            Err(error) if is_launched => {
                let line = format!("quorate: the command's container or unit is gone: {error}\n");
                write(&mut io::stderr(), line.as_bytes());
                return Ok(None);
            }
            Err(error) => return Err(SideError::NoInit(error)),
        }
    }
}
