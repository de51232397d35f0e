//! Virtual IPs: the host of the [`virtual_ip`](quorate_core::apps::lifecycle::virtual_ip) state machine.
//!
//! `system` makes the requests to the kernel. `wire` exchanges packets with the other machines on
//! the link, and `frames` encodes them.
//!
//! Each address has a limited lifetime, so the kernel removes it even if the node dies. A node that
//! restarts before then finds the address in `DATA/apps/NAME/address-IP` and removes it
//! immediately.

mod frames;
mod system;
mod wire;

pub use system::route_locally;

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use nix::errno::Errno;
use quorate_core::apps::definition::address::Address;
use quorate_core::apps::lifecycle::agent;
use quorate_core::apps::lifecycle::virtual_ip::{Command, Event, Holding, Seen};
use quorate_core::apps::values::Name;
use quorate_core::machine::{Cx, Events, Input, Machine, NodeId, Time, WallTime};
use quorate_platform::clock::boot_ns;
use quorate_runtime_tokio::task;
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use self::frames::MacAddress;
use self::system::{AddressError, Interface};
use self::wire::LinkSockets;

/// Prefix of the file, in an application's directory, that records an address assigned to this
/// node. The IP address follows the prefix.
const NOTE: &str = "address-";
/// Delay before a failed read from the link is retried.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Maximum sleep before the clock is read again. Timers do not advance while the machine is
/// suspended.
const MAX_SLEEP: Duration = Duration::from_millis(500);

/// A program's virtual IPs. If this is dropped, the kernel removes them when their lifetime
/// expires.
#[derive(Debug)]
pub struct VirtualIps {
    leave: CancellationToken,
    task: AbortOnDropHandle<()>,
}

impl VirtualIps {
    /// Acquires the addresses for `run` and reports to `command_tx` once all are assigned. `until` gives
    /// their expiry time on the [`boot_ns`] clock.
    pub fn acquire(
        (app, run): (Name, u64),
        addresses: &[Address],
        folder: PathBuf,
        until: watch::Receiver<Option<u64>>,
        command_tx: mpsc::Sender<agent::Command>,
    ) -> VirtualIps {
        let leave = CancellationToken::new();
        let (addresses, left) = (addresses.to_vec(), leave.clone());
        let task = task::spawn(async move {
            let (mut all, (result_tx, mut result_rx)) =
                (JoinSet::new(), mpsc::channel(addresses.len()));
            let mut wanted = addresses.len();
            for address in addresses {
                let note = folder.join(format!("{NOTE}{}", address.ip.address));
                let here = LocalAddress {
                    address: Arc::new(address),
                    marker_file: note,
                    interface: None,
                    wire: None,
                };
                all.spawn(task::boxed(hold(here, until.clone(), left.clone(), result_tx.clone())));
            }
            drop(result_tx);
            while let Some(result) = result_rx.recv().await {
                let is_up = wanted == 0;
                let news = match result {
                    Ok(()) => {
                        wanted = wanted.saturating_sub(1);
                        if is_up || wanted > 0 {
                            continue;
                        }
                        agent::Command::Ended { app: app.clone(), run, result: Ok(()) }
                    }
                    Err(why) if is_up => agent::Command::Broke { app: app.clone(), run, why },
                    Err(why) => agent::Command::Ended { app: app.clone(), run, result: Err(why) },
                };
                let _ = command_tx.send(news).await;
            }
            while all.join_next().await.is_some() {}
        });
        VirtualIps { leave, task: AbortOnDropHandle::new(task) }
    }

    /// Releases the addresses and waits until they are removed.
    pub async fn leave(self) {
        self.leave.cancel();
        // If the task panicked, the kernel removes the addresses when they expire.
        let _ = self.task.await;
    }
}

/// Removes the addresses that a killed node left behind. `folder` contains the applications'
/// directories.
pub fn remove_stale_addresses(folder: &Path) {
    let apps = fs::read_dir(folder).into_iter().flatten().flatten();
    let files = apps.filter_map(|app| fs::read_dir(app.path()).ok()).flatten().flatten();
    for note in
        files.filter(|file| file.file_name().as_encoded_bytes().starts_with(NOTE.as_bytes()))
    {
        let text = fs::read(note.path()).unwrap_or_default();
        if let Ok(address) = serde_json::from_slice::<Address>(&text) {
            let interface = Interface::query(&address);
            let done = interface.and_then(|it| Ok(it.remove(address.ip)?));
            if let Err(why) = done {
                info!(%address, why = why.to_string(), "cannot remove a virtual IP left by a previous run: it will expire with its lease");
            }
        }
        let _ = fs::remove_file(note.path());
    }
}

/// Holds one address until `leave` is cancelled. Reports its assignment and any failure to `result_tx`.
async fn hold(
    mut here: LocalAddress,
    mut until: watch::Receiver<Option<u64>>,
    leave: CancellationToken,
    result_tx: mpsc::Sender<Result<(), String>>,
) {
    let mut holding = Holding::default();
    let lasts = |until: &mut watch::Receiver<Option<u64>>| {
        Command::Until(Time(until.borrow_and_update().unwrap_or(0) / 1_000))
    };
    let mut inputs = VecDeque::from([Input::Command(lasts(&mut until))]);
    let mut leaving = false;
    loop {
        while let Some(input) = inputs.pop_front() {
            let mut asked = Events::<Holding>::default();
            let (me, wall) = (NodeId([0; 32]), WallTime::ZERO);
            holding.handle(Cx { me, now: now(), wall, entropy: 0 }, input, &mut asked);
            for event in asked.0 {
                let address = &here.address;
                match event {
                    Event::Taken => {
                        info!(%address, "virtual IP assigned");
                        let _ = result_tx.send(Ok(())).await;
                    }
                    Event::Failed { why } => {
                        let _ = result_tx.send(Err(format!("{address}: {why}"))).await;
                    }
                    Event::Gone => return drop(fs::remove_file(&here.marker_file)),
                    Event::Announce => here.announce(),
                    asked => {
                        let lease_end = Time(until.borrow().unwrap_or(0) / 1_000);
                        let done = here.perform(asked, lease_end).await;
                        let done = done.map_err(|error| error.to_string());
                        inputs.push_back(Input::Command(Command::Done(done)));
                    }
                }
            }
        }
        let input = tokio::select! {
            biased;
            () = leave.cancelled(), if !leaving => {
                leaving = true;
                Input::Command(Command::Leave)
            }
            Ok(()) = until.changed() => Input::Command(lasts(&mut until)),
            by = here.wait_for_claim() => {
                warn!(address = %here.address, by, "another machine claims the virtual IP");
                Input::Command(Command::Claimed(by))
            }
            () = sleep_towards(holding.deadline()) => Input::Tick,
        };
        inputs.push_back(input);
    }
}

fn now() -> Time {
    Time(boot_ns() / 1_000)
}

/// Sleeps until `deadline`, but at most for `MAX_SLEEP`, so that a suspend of the machine cannot delay
/// the deadline by much.
async fn sleep_towards(deadline: Option<Time>) {
    let Some(deadline) = deadline else { return std::future::pending().await };
    let left = Duration::from_micros(deadline.since_us(now()));
    sleep(left.min(MAX_SLEEP)).await;
}

/// One virtual IP and its network interface.
struct LocalAddress {
    address: Arc<Address>,
    /// The file that records that the address was assigned.
    marker_file: PathBuf,
    /// The last observed state of the interface.
    interface: Option<Interface>,
    wire: Option<LinkSockets>,
}

impl LocalAddress {
    /// Performs an action that the state machine requested, and returns the interface's resulting
    /// state.
    async fn perform(&mut self, event: Event, lease_end: Time) -> Result<Seen, AddressError> {
        if let Event::Ask = event {
            self.probe().await?;
        }
        let (address, ip, note) =
            (Arc::clone(&self.address), self.address.ip, self.marker_file.clone());
        let done = spawn_blocking(move || {
            let mut interface = Interface::query(&address)?;
            match event {
                Event::Hold { for_s } => {
                    if !note.exists() {
                        // Without the file the address is still removed after a crash, but only
                        // when it expires.
                        let _ = fs::write(&note, serde_json::to_vec(&*address).unwrap_or_default());
                    }
                    if !interface.seen.there {
                        interface.protect_other_addresses(ip);
                    }
                    // The process may have been paused, or the disk slow, since the decision.
                    if now().after_ms(u64::from(for_s) * 1_000) > lease_end {
                        return Err(AddressError::LeaseExpired);
                    }
                    interface.assign(ip, for_s)?;
                }
                Event::Remove => interface.remove(ip)?,
                _ => return Ok(interface),
            }
            interface.seen.there = matches!(event, Event::Hold { .. });
            Ok(interface)
        });
        let interface = done.await??;
        self.interface = Some(interface);
        Ok(interface.seen)
    }

    /// Probes the link for another machine that has the address, and starts listening for claims.
    async fn probe(&mut self) -> Result<(), AddressError> {
        let address = Arc::clone(&self.address);
        let interface = spawn_blocking(move || Interface::query(&address)).await??;
        self.interface = Some(interface);
        let Some(hardware) = interface.hardware() else { return Ok(()) };
        if self.wire.is_none() {
            let wire = LinkSockets::open(self.address.ip.address);
            self.wire = Some(wire.map_err(|error| errno(&error))?);
        }
        let result = self.wire.as_ref().map(|wire| wire.send_probe(&interface.link, hardware));
        Ok(result.unwrap_or(Ok(()))?)
    }

    fn announce(&self) {
        if let (Some(wire), Some((link, hardware))) = (&self.wire, self.link())
            && let Err(error) = wire.announce(&link, hardware)
        {
            warn!(address = %self.address, %error, "cannot announce the virtual IP");
        }
    }

    fn link(&self) -> Option<(nix::sys::socket::LinkAddr, MacAddress)> {
        self.interface.and_then(|interface| Some((interface.link, interface.hardware()?)))
    }

    /// Waits until another machine claims the address, and returns that machine's MAC address.
    async fn wait_for_claim(&self) -> String {
        let (Some(wire), Some((link, _))) = (&self.wire, self.link()) else {
            return std::future::pending().await;
        };
        let by = wire.wait_for_claim(&link).await;
        by.map(|byte| format!("{byte:02x}")).join(":")
    }
}

fn errno(error: &io::Error) -> Errno {
    error.raw_os_error().map_or(Errno::EIO, Errno::from_raw)
}
