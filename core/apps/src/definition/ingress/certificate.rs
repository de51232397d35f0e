//! The state of a host name's certificate, and when it is ordered.
//!
//! A node claims an order by writing this record with a compare-and-swap, so the cluster orders once.
//! The claim ends when its node is gone, or else expires by the clock.

use alloc::string::String;

use quorate_machine::NodeId;
use serde::{Deserialize, Serialize};

use crate::values::Id;

/// The time for which a node has an order to itself, in milliseconds.
pub const CLAIM_MS: u64 = 120_000;
/// The time that is left of a claim whose node is gone, in milliseconds.
const ORPHANED_CLAIM_MS: u64 = 15_000;
/// The pause after the first failed order, in milliseconds. It doubles with each further one, which
/// keeps within the five failures an hour that Let's Encrypt allows.
const FIRST_PAUSE_MS: u64 = 120_000;
/// The longest pause between two orders, in milliseconds.
const MAX_PAUSE_MS: u64 = 4 * 3_600_000;
/// The longest delay that an authority can ask for, in milliseconds.
const MAX_DELAY_MS: u64 = 7 * 86_400_000;
/// A certificate that is valid for less than this is renewed after half of that time, in milliseconds.
const SHORT_LIFE_MS: u64 = 10 * 86_400_000;
/// The shortest and the longest time between two requests for renewal information, in milliseconds.
const INQUIRY_MS: (u64, u64) = (60_000, 86_400_000);
/// The time after which a request for renewal information is repeated if it has no answer, in milliseconds.
const UNANSWERED_INQUIRY_MS: u64 = 6 * 3_600_000;

/// An authority's renewal information for one certificate (RFC 9773).
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct RenewalInformation {
    /// The start and the end of the time in which to renew it, in milliseconds since the Unix epoch.
    pub window_ms: (u64, u64),
    /// The time after which to ask again, in milliseconds.
    pub retry_after_ms: u64,
}

/// What the cluster knows about one host name's certificate. The certificate itself is a secret.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Certificate {
    /// The start and the end of its validity, in milliseconds since the Unix epoch, if there is one.
    pub validity_ms: Option<(u64, u64)>,
    /// Why the last order failed or the certificate cannot be used, or empty.
    pub problem: String,
    /// The number of orders that have failed in a row.
    pub failures: u32,
    /// No order begins before this time.
    pub next_order_ms: u64,
    /// Whether that is because a node is placing one.
    is_claimed: bool,
    /// That node.
    claimant: Option<Id>,
    /// The ACME directory that has issued it, until another one is required.
    pub directory: Option<String>,
    /// Whether it must be replaced before its time.
    is_superseded: bool,
    /// The secret of the last usable certificate, which is served until another one is usable.
    pub secret: Option<String>,
    /// The token of the pending HTTP challenge, and its answer.
    pub challenge: Option<(String, String)>,
    /// The time of its renewal that was chosen in the authority's window, if that has named one.
    renewal_ms: Option<u64>,
    /// The authority is not asked for renewal information before this time.
    next_inquiry_ms: u64,
}

/// Returns whether clients accept a certificate with this validity now.
#[must_use]
pub fn is_current((from, to): (u64, u64), now_ms: u64) -> bool {
    (from..=to).contains(&now_ms)
}

impl Certificate {
    /// Returns whether to order a certificate now: when there is none, or it is time to renew it.
    #[must_use]
    pub fn is_due(&self, now_ms: u64) -> bool {
        // A longer wait was written by a wrong clock.
        let longest_ms = if self.failures > 0 { MAX_DELAY_MS } else { 2 * MAX_PAUSE_MS };
        let waits = (1..=longest_ms).contains(&self.next_order_ms.saturating_sub(now_ms));
        let is_old = |validity| now_ms >= self.renewal_time_ms(validity);
        !waits && (self.is_superseded || self.validity_ms.is_none_or(is_old))
    }

    fn renewal_time_ms(&self, (from, to): (u64, u64)) -> u64 {
        let life_ms = to.saturating_sub(from);
        match self.renewal_ms {
            // Whatever the authority suggests, failed orders need time to be repeated.
            Some(suggested_ms) => suggested_ms.min(to - life_ms / 5),
            None if life_ms < SHORT_LIFE_MS => to - life_ms / 2,
            None => to - life_ms / 3,
        }
    }

    /// Records the validity of the certificate in the secret. What was known of another one is void.
    pub fn set_validity(&mut self, validity: (u64, u64)) {
        if self.validity_ms.replace(validity) != Some(validity) {
            self.renewal_ms = None;
            self.next_inquiry_ms = 0;
        }
    }

    /// Reserves the next request for renewal information for the writer. Returns false if none is due.
    pub fn claim_inquiry(&mut self, now_ms: u64) -> bool {
        // A longer wait was written by a wrong clock.
        let waits = (1..=2 * INQUIRY_MS.1).contains(&self.next_inquiry_ms.saturating_sub(now_ms));
        let is_in_use = self.validity_ms.is_some_and(|it| is_current(it, now_ms));
        // A claim outlasts its order if its node has crashed after storing the certificate.
        let is_ordering = self.is_claimed && now_ms < self.next_order_ms;
        let is_due = !waits && is_in_use && !is_ordering;
        if is_due {
            self.next_inquiry_ms = now_ms + UNANSWERED_INQUIRY_MS;
        }
        is_due
    }

    /// Follows the authority's answer. `random` spreads the renewals of all its clients over the window.
    pub fn on_information(&mut self, information: RenewalInformation, random: u64, now_ms: u64) {
        let (start_ms, end_ms) = information.window_ms;
        // RFC 9773 treats an empty window as no answer.
        let Some(offset_ms) = random.checked_rem(end_ms.saturating_sub(start_ms)) else { return };
        let earlier = self.renewal_ms.filter(|it| (start_ms..end_ms).contains(it));
        self.renewal_ms = earlier.or(Some(start_ms + offset_ms));
        self.next_inquiry_ms =
            now_ms + information.retry_after_ms.clamp(INQUIRY_MS.0, INQUIRY_MS.1);
    }

    /// Learns the `issuer` of a certificate that is older than this record, as when its application was
    /// removed and applied again. An unknown one differs from every directory.
    pub fn adopt(&mut self, issuer: Option<&str>) {
        if self.directory.is_none() && !self.is_superseded {
            self.directory = Some(issuer.unwrap_or_default().into());
        }
    }

    /// Makes a certificate due that another directory has issued, such as a staging server.
    pub fn require_directory(&mut self, directory: &str) {
        if self.directory.take_if(|issuer| issuer != directory).is_some() {
            self.supersede();
        }
    }

    /// Makes the certificate due now. It is served until the order succeeds.
    pub fn supersede(&mut self) {
        self.is_superseded = true;
        if !self.is_claimed {
            self.next_order_ms = 0;
        }
    }

    /// Reserves the next order for the writer.
    pub fn claim(&mut self, me: NodeId, now_ms: u64) {
        self.claimant = Some(Id(me));
        self.next_order_ms = now_ms + CLAIM_MS;
        self.is_claimed = true;
        self.challenge = None;
    }

    /// Shortens the claim of a node that `is_gone`. Some time remains, so that nodes that cannot reach
    /// each other do not take turns at ordering.
    pub fn expire_claim(&mut self, is_gone: impl Fn(NodeId) -> bool, now_ms: u64) {
        if self.is_claimed && self.claimant.take_if(|node| is_gone(node.0)).is_some() {
            self.next_order_ms = self.next_order_ms.min(now_ms + ORPHANED_CLAIM_MS);
        }
    }

    /// Returns whether a node is placing an order.
    #[must_use]
    pub fn is_claimed(&self) -> bool {
        self.is_claimed
    }

    /// Records a certificate that was issued.
    pub fn on_issued(&mut self, (from, to): (u64, u64), now_ms: u64) {
        // A clock that is ahead takes every certificate for old.
        let pause_ms = (to.saturating_sub(from) / 3).min(MAX_PAUSE_MS);
        *self = Certificate {
            validity_ms: Some((from, to)),
            next_order_ms: now_ms + pause_ms,
            ..Certificate::default()
        };
    }

    /// Records a failed order.
    pub fn on_failed(&mut self, problem: String, now_ms: u64) {
        let pause_ms = (FIRST_PAUSE_MS << self.failures.min(16)).min(MAX_PAUSE_MS);
        self.failures = self.failures.saturating_add(1);
        self.next_order_ms = now_ms + pause_ms;
        self.problem = problem;
        self.is_claimed = false;
        self.challenge = None;
    }

    /// Waits as long as the authority has asked, up to a week.
    pub fn postpone(&mut self, delay_ms: u64, now_ms: u64) {
        self.next_order_ms = self.next_order_ms.max(now_ms + delay_ms.min(MAX_DELAY_MS));
    }

    /// Ends the pause after a failure, because an operator has applied the definition again.
    pub fn retry_now(&mut self) {
        if self.failures > 0 && !self.is_claimed {
            self.next_order_ms = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 86_400_000;

    #[test]
    fn a_certificate_from_another_directory_is_replaced() {
        let mut record = Certificate::default();
        record.on_issued((0, 90 * DAY_MS), 1);
        record.directory = Some("staging".into());
        record.require_directory("staging");
        assert!(!record.is_due(2));
        record.require_directory("production");
        assert!(record.is_due(2));
        record.on_failed(String::new(), 2);
        record.require_directory("production");
        assert!(!record.is_due(3) && record.is_due(DAY_MS));
    }

    #[test]
    fn a_certificate_that_outlives_its_record_is_kept_only_for_its_own_directory() {
        for (issuer, is_due) in [(Some("production"), false), (Some("staging"), true), (None, true)]
        {
            let mut record = Certificate { validity_ms: Some((0, 90 * DAY_MS)), ..<_>::default() };
            record.adopt(issuer);
            record.require_directory("production");
            assert_eq!(record.is_due(1), is_due, "{issuer:?}");
            record.on_failed(String::new(), 1);
            record.adopt(issuer);
            record.require_directory("production");
            assert!(!record.is_due(2), "a failed order is followed by its pause");
        }
    }

    #[test]
    fn a_certificate_is_renewed_with_a_third_of_its_life_left() {
        let mut record = Certificate::default();
        assert!(record.is_due(DAY_MS));
        record.claim(NodeId([1; 32]), DAY_MS);
        assert!(!record.is_due(DAY_MS + 1) && record.is_due(DAY_MS + CLAIM_MS));
        record.on_issued((DAY_MS, 91 * DAY_MS), DAY_MS);
        assert!(!record.is_due(60 * DAY_MS) && record.is_due(61 * DAY_MS));
    }

    #[test]
    fn a_short_lived_certificate_is_renewed_after_half_of_its_life() {
        let mut record = Certificate::default();
        record.on_issued((0, 6 * DAY_MS), 0);
        assert!(!record.is_due(3 * DAY_MS - 1) && record.is_due(3 * DAY_MS));
    }

    #[test]
    fn the_authority_can_move_a_renewal_but_not_to_the_very_end() {
        for (window, due) in [((2, 3), 2), ((65, 66), 65), ((200, 201), 72), ((5, 5), 60)] {
            let mut record = Certificate::default();
            record.on_issued((0, 90 * DAY_MS), 0);
            assert!(record.claim_inquiry(1) && !record.claim_inquiry(2));
            let window_ms = (window.0 * DAY_MS, window.1 * DAY_MS);
            record.on_information(RenewalInformation { window_ms, retry_after_ms: 0 }, 0, 1);
            assert!(!record.is_due(due * DAY_MS - 1) && record.is_due(due * DAY_MS), "{window:?}");
        }
    }

    #[test]
    fn another_node_takes_over_the_order_of_one_that_is_gone() {
        let mut record = Certificate::default();
        record.claim(NodeId([1; 32]), DAY_MS);
        record.expire_claim(|_| false, DAY_MS);
        assert!(!record.is_due(DAY_MS + CLAIM_MS / 2));
        record.expire_claim(|_| true, DAY_MS);
        assert!(!record.is_due(DAY_MS + 1) && record.is_due(DAY_MS + CLAIM_MS / 2));
    }

    #[test]
    fn at_most_five_orders_fail_in_an_hour() {
        let mut record = Certificate::default();
        let mut orders = 0;
        for now_ms in (DAY_MS..DAY_MS + 3_600_000).step_by(1_000) {
            if record.is_due(now_ms) {
                record.on_failed("refused".into(), now_ms);
                orders += 1;
            }
        }
        assert_eq!(orders, 5);
    }

    #[test]
    fn a_pause_from_a_clock_in_the_future_is_ignored() {
        let mut record = Certificate::default();
        record.on_failed("refused".into(), 400 * DAY_MS);
        assert!(record.is_due(DAY_MS));
    }
}
