//! Replicates the files that a program wrote last, after it has exited.

use tokio::net::unix::OwnedWriteHalf;

use super::files::FileEvent;
use super::link::{CommandLines, next, send, sleep_until_boot_time};
use super::syncs::{SyncEvent, Syncs};
use super::{WatchdogCommand, WatchdogEvent};

/// Whether the last capture may continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Permit {
    /// Until the lease ends at this time, unless it is renewed.
    Until(u64),
    /// No, for this reason.
    Withdrawn(&'static str),
}

pub(super) const LEASE_ENDED: Permit =
    Permit::Withdrawn("the node has lost the application's lease");
pub(super) const CUT_SHORT: Permit = Permit::Withdrawn("the stop was cut short");

/// Waits until the archive is closed. There is no timeout, because the files have no other copy.
/// Returns why some of them have not reached the replicas, if any have not.
pub(super) async fn replicate(
    syncs: &mut Syncs,
    mut permit: Permit,
    (orders, node): (&mut CommandLines, &mut OwnedWriteHalf),
) -> Option<String> {
    let mut requested = None;
    while let Some(files) = &syncs.files {
        let until = if let Permit::Until(time) = permit { Some(time) } else { None };
        let may_finish = until.is_some();
        if requested.replace(may_finish) != Some(may_finish) {
            files.stop(may_finish);
        }
        if !may_finish {
            syncs.refuse_all();
        }
        let event = tokio::select! {
            biased;
            // A renewal may have arrived while the deadline passed.
            order = next(orders), if may_finish => {
                match order {
                    Some(WatchdogCommand::Until(time)) => permit = Permit::Until(time),
                    Some(WatchdogCommand::Synced(number, may)) => syncs.answer(number, may),
                    Some(WatchdogCommand::Kill) | None => permit = CUT_SHORT,
                    Some(_) => {}
                }
                continue;
            }
            () = sleep_until_boot_time(until) => {
                permit = LEASE_ENDED;
                continue;
            }
            event = syncs.next() => event,
        };
        let report = match (event, permit) {
            (Some(SyncEvent::Commit(number, at)), Permit::Until(_)) => {
                WatchdogEvent::Syncs(number, at)
            }
            (Some(SyncEvent::Files(FileEvent::Status(text))), _) => WatchdogEvent::Files(text),
            (Some(SyncEvent::Files(FileEvent::Ended(Err(_)))), Permit::Withdrawn(why)) => {
                return Some(why.to_owned());
            }
            (Some(SyncEvent::Files(FileEvent::Ended(result))), _) => {
                return result.err().map(|error| error.to_string());
            }
            _ => continue,
        };
        // If the node is gone, the next read shows that.
        let _ = send(node, &report).await;
    }
    None
}
