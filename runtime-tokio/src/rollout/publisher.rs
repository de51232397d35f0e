//! The publisher: wraps this node's own report in a Nostr event and sends it to the transports.
//!
//! The state machine requests publication repeatedly, because transports can lose events. The
//! event's signature proves nothing; the report inside it is signed by the node itself.
//!
//! A store holds one event per node, which is identical each time. A Nostr relay stores all events,
//! returns only the newest hundred for a query, and does not forward duplicates. Events from
//! unrelated authors, or from many nodes in the same second, could therefore hide a report
//! permanently. For relays, a report gets a new timestamp each time its age has grown eightfold, at
//! a different moment on each node ([`dated_s`]).

use quorate_machine::NodeId;
use quorate_quorum::nostr::{Event, SecretKey};
use quorate_quorum::report::{Publication, Report};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::store;
use crate::node::Node;

/// Waits for the next report to publish. Returns `None` once the sender is gone.
pub(super) async fn next(
    reports: &mut watch::Receiver<Option<Publication>>,
) -> Option<Publication> {
    loop {
        reports.changed().await.ok()?;
        let report = reports.borrow_and_update().clone();
        if report.is_some() {
            return report;
        }
    }
}

/// Signs the event to send to Nostr relays at the time `now_s`, in seconds since the Unix epoch.
pub(super) fn for_relays(publication: &Publication, key: &SecretKey, now_s: u64) -> Event {
    let Report { node, at, .. } = publication.signed.report;
    key.sign(publication.draft(dated_s(&node, at, now_s)))
}

/// Returns the event timestamp for a report created at `at` and published at `now_s`. It is never
/// in the future, and changes rarely.
fn dated_s(node: &NodeId, at: u64, now_s: u64) -> u64 {
    let age = now_s.saturating_sub(at);
    // The offset is 8 to 16 seconds, later 64 to 128, and so on, and always less than the report's
    // age.
    let Some(steps) = (age / 2).checked_ilog(8).filter(|steps| *steps > 0) else { return at };
    let step = 8_u64.pow(steps);
    let [a, b, c, d, ..] = node.0;
    at + step + u64::from(u32::from_le_bytes([a, b, c, d])) % step
}

/// Writes reports to the store until `stop` is cancelled.
pub(super) async fn publish_to_store(
    node: Node,
    key: SecretKey,
    mut reports: watch::Receiver<Option<Publication>>,
    stop: CancellationToken,
) {
    let publish = async {
        while let Some(Publication { signed, author, .. }) = next(&mut reports).await {
            // The report need not embed the votes, because the store has them too.
            let event = key.sign(signed.draft(&author));
            match store::put(&node, &store::report_key(&signed), &event).await {
                Ok(()) => debug!("wrote the report to the store"),
                // The state machine will request publication again.
                Err(error) => warn!(%error, "cannot write the report to the store; will retry"),
            }
        }
    };
    stop.run_until_cancelled(publish).await;
}

#[cfg(test)]
mod tests {

    use quorate_machine::sorted::SortedSet;

    use super::*;

    #[test]
    fn a_report_is_redated_a_few_times_and_never_into_the_future() {
        let (at, year) = (1_800_000_000, 365 * 86_400);
        let dates = |node: u8| -> SortedSet<u64> {
            let times = (0..2_000).chain((2_000..year).step_by(997));
            let date = |age| {
                let dated = dated_s(&NodeId([node; 32]), at, at + age);
                assert!((at..=at + age).contains(&dated), "{age}");
                dated
            };
            times.map(date).collect()
        };
        assert_eq!(dates(1).len(), 8);
        assert_eq!(dates(1).intersection(&dates(2)).count(), 1, "only the first date is the same");
        assert_eq!(
            dated_s(&NodeId([1; 32]), at, at - 60),
            at,
            "an event's timestamp should not precede its report's if the clock goes back"
        );
    }
}
