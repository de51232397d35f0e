//! Aborts the device of a program's volumes when its lease ends.
//!
//! A process that waits for a block device cannot be killed, and a node that is stopped answers no
//! request. The watchdog's main thread may be among the waiters, so this has a thread of its own.

use std::io;
use std::path::PathBuf;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::Duration;

use super::boot_ns;
use super::link::MAX_SLEEP;

/// The thread's handle. Dropping it leaves the device alone.
pub(super) struct DeviceFence(Sender<u64>);

impl DeviceFence {
    /// `until` is a time on the boot clock.
    pub(super) fn start(device: PathBuf, mut until: u64) -> io::Result<DeviceFence> {
        let (sender, deadlines) = mpsc::channel();
        let watch = move || {
            loop {
                let left = Duration::from_nanos(until.saturating_sub(boot_ns()));
                match deadlines.recv_timeout(left.min(MAX_SLEEP)) {
                    Ok(time) => until = time,
                    Err(RecvTimeoutError::Timeout) if !left.is_zero() => {}
                    Err(RecvTimeoutError::Timeout) => return quorate_volume_host::abort(&device),
                    Err(RecvTimeoutError::Disconnected) => return,
                }
            }
        };
        std::thread::Builder::new().name("device-fence".to_owned()).spawn(watch)?;
        Ok(DeviceFence(sender))
    }

    /// Moves the deadline.
    pub(super) fn set(&self, until: u64) {
        // The thread ends with the abort.
        let _ = self.0.send(until);
    }
}
