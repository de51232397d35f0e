//! Delivers the ledger's messages in order, and the heartbeats. A webhook that fails delays no other.

use alloc::collections::BTreeMap;
use alloc::string::String;

use quorate_apps::values::Id;
use quorate_secrets::Value;

use super::destination::{Destination, Format};
use super::finding::{MAX_NAME_BYTES, one_line};
use super::ledger::Ledger;
use super::message::Payload;

/// The time after which a request to a webhook fails.
pub const POST_TIMEOUT_MS: u64 = 8_000;
const HEARTBEAT_MS: u64 = 60_000;
/// The delay after a failed request, which doubles with each further one.
const FIRST_DELAY_MS: u64 = 5_000;
const LONGEST_DELAY_MS: u64 = 300_000;

/// Why a webhook has not accepted a request.
#[derive(Clone, Debug)]
pub struct Undelivered {
    /// The cause, without any part of the URL.
    pub cause: String,
    /// The time that the webhook has asked to wait, in milliseconds, or zero.
    pub delay_ms: u64,
}

/// A node's HTTP client, and its clock.
pub trait Webhooks {
    /// Reads a monotonic clock, in milliseconds.
    fn now_ms(&self) -> u64;
    /// Makes one request, and gives up after [`POST_TIMEOUT_MS`].
    async fn post(&self, url: &Value, payload: Payload) -> Result<(), Undelivered>;
}

/// This node's requests to one destination.
#[derive(Debug, Default)]
struct Attempts {
    /// The number after that of the last accepted message. The ledger may lack it if a write has failed.
    next: u64,
    error: Option<String>,
    delay_ms: u64,
    due_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct Courier {
    /// By the destination's name, and the time when it was added.
    attempts: BTreeMap<(String, u64), Attempts>,
}

impl Courier {
    /// Makes the request that has been due for longest. Returns whether there was one.
    pub(super) async fn send_next(
        &mut self,
        webhooks: &impl Webhooks,
        ledger: &Ledger,
        destinations: &[Destination],
    ) -> bool {
        let key = |it: &Destination| (it.name.clone(), it.added_ms);
        self.attempts.retain(|known, _| destinations.iter().any(|it| key(it) == *known));

        let due = destinations.iter().filter_map(|it| {
            let endpoint = it.endpoint.as_ref()?;
            let message = ledger.waiting(ledger.deliveries.get(&it.name)?).next();
            let due_ms = self.attempts.get(&key(it)).map_or(0, |it| it.due_ms);
            let has_work = message.is_some() || endpoint.format == Format::Heartbeat;
            (has_work && due_ms <= webhooks.now_ms()).then(|| (due_ms, key(it), endpoint, message))
        });
        let Some((_, key, endpoint, message)) = due.min_by_key(|it| it.0) else { return false };

        let payload = message.map_or_else(Payload::default, |it| it.render(endpoint));
        let result = webhooks.post(&endpoint.url, payload).await;
        bug!(refused_message_counts_as_sent => let result = result.or(Ok::<(), Undelivered>(())));

        let attempts = self.attempts.entry(key).or_default();
        match (result, message) {
            (Ok(()), Some(message)) => {
                *attempts = Attempts { next: message.number + 1, ..Attempts::default() };
                attempts.due_ms = webhooks.now_ms();
            }
            (Ok(()), None) => {
                *attempts = Attempts::default();
                attempts.due_ms = webhooks.now_ms() + HEARTBEAT_MS;
            }
            (Err(Undelivered { cause, delay_ms }), _) => {
                let longest_ms = if message.is_some() { LONGEST_DELAY_MS } else { HEARTBEAT_MS };
                let wanted_ms = (attempts.delay_ms * 2).max(delay_ms);
                attempts.delay_ms = wanted_ms.clamp(FIRST_DELAY_MS, longest_ms);
                attempts.due_ms = webhooks.now_ms() + attempts.delay_ms;
                attempts.error = Some(one_line(&cause, MAX_NAME_BYTES));
            }
        }
        true
    }

    /// Writes the results into the ledger. A former sender's errors are out of date, but not its deliveries.
    pub(super) fn record(&self, ledger: &mut Ledger, me: Id) {
        for ((name, added_ms), attempts) in &self.attempts {
            let delivery = ledger.deliveries.get_mut(name).filter(|it| it.added_ms == *added_ms);
            let Some(delivery) = delivery else { continue };
            delivery.next = delivery.next.map(|next| next.max(attempts.next));
            if ledger.sender == Some(me) {
                delivery.error.clone_from(&attempts.error);
            }
        }
        ledger.prune();
    }
}
