//! Pagination of reports from a relay that returns only a limited number of the newest events per
//! query.
//!
//! Each further page is requested with `until` set to the timestamp of the oldest report so far.
//! That second is requested again because the page may have ended partway through it, and events
//! that were already delivered are skipped. If a whole page has the same timestamp, that second may
//! have more events than the relay returns, and the protocol has no way to reach them. This is
//! counted, and the scan moves on to the preceding second.

use quorate_machine::sorted::SortedSet;
use quorate_quorum::nostr::EventId;

use crate::rollout::relay::frames::PAGE;

/// Maximum number of pages in one scan. It allows for one report from every possible node for each
/// tracked rollout.
const MAX_PAGES: u32 = 8_192;
/// Maximum number of event IDs of the oldest second that are remembered between pages.
const MAX_EDGE: usize = 1_024;

/// The cursor of a scan of reports.
#[derive(Debug, Default)]
pub(super) struct Pages {
    since: u64,
    /// The `until` filter of the current page.
    until: Option<u64>,
    oldest: Option<u64>,
    taken: usize,
    /// IDs of the events in the oldest second of this page. `edge_before` has those of the previous
    /// page.
    edge: SortedSet<EventId>,
    edge_before: SortedSet<EventId>,
    pages: u32,
}

/// The result of finishing a page.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct NextPage {
    /// The next page's `until` filter, or `None` if the scan is complete.
    pub(super) until: Option<u64>,
    /// Whether the oldest second may have more events than the relay returns.
    pub(super) crowded: bool,
}

impl Pages {
    /// Starts a scan of reports back to `since`, in seconds since the Unix epoch. The first page
    /// has no `until`.
    pub(super) fn back_to(since: u64) -> Pages {
        Pages { since, ..Pages::default() }
    }

    pub(super) fn since(&self) -> u64 {
        self.since
    }

    pub(super) fn until(&self) -> Option<u64> {
        self.until
    }

    /// Records an event of the current page. Returns whether it is new.
    pub(super) fn take(&mut self, created_at: u64, id: EventId) -> bool {
        if self.until.is_some_and(|until| created_at > until) || created_at < self.since {
            // The event is outside the requested range, so it must not move the cursor.
            return true;
        }
        self.taken += 1;
        if self.oldest.is_none_or(|oldest| created_at < oldest) {
            self.oldest = Some(created_at);
            self.edge.clear();
        }
        let at_edge = self.oldest == Some(created_at);
        if at_edge && self.edge.len() < MAX_EDGE {
            self.edge.insert(id);
        }
        self.until != Some(created_at) || !self.edge_before.contains(&id)
    }

    /// Finishes the current page and advances the cursor.
    pub(super) fn advance(&mut self) -> NextPage {
        let over = |crowded| NextPage { until: None, crowded };
        let Some(oldest) = self.oldest else { return over(false) };
        let whole_page_of_it = self.until == Some(oldest);
        let crowded = whole_page_of_it && self.taken >= PAGE;
        let next = if whole_page_of_it { oldest.checked_sub(1) } else { Some(oldest) };
        self.pages += 1;
        let Some(next) = next.filter(|next| *next >= self.since && self.pages < MAX_PAGES) else {
            return over(crowded);
        };
        let edge_before = std::mem::take(&mut self.edge);
        let Pages { since, pages, .. } = *self;
        *self = Pages { since, pages, until: Some(next), edge_before, ..Pages::default() };
        NextPage { until: Some(next), crowded }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Scans a simulated relay that has events at `times` and returns the newest `cap` per query.
    fn read(times: &[u64], cap: usize, since: u64) -> (Vec<usize>, usize, usize) {
        let mut stored: Vec<(u64, usize)> = times.iter().copied().zip(0..).collect();
        stored.sort_by_key(|(at, number)| (u64::MAX - at, *number));
        let id = |number: usize| EventId([u8::try_from(number % 251).unwrap(); 32]);
        let mut pages = Pages::back_to(since);
        let (mut seen, mut request_count, mut crowded, mut until) = (Vec::new(), 0, 0, None);
        loop {
            request_count += 1;
            let fits = |at: u64| at >= since && until.is_none_or(|until| at <= until);
            let page = stored.iter().filter(|(at, _)| fits(*at)).take(cap);
            seen.extend(page.filter(|(at, n)| pages.take(*at, id(*n))).map(|(_, n)| *n));
            let turned = pages.advance();
            crowded += usize::from(turned.crowded);
            until = turned.until;
            if until.is_none() {
                return (seen, request_count, crowded);
            }
        }
    }

    #[test]
    fn all_reports_are_read_and_each_once() {
        // Three events per second, so that pages end partway through a second.
        let times: Vec<u64> = (0..250).map(|n| 1_000 + n / 3).collect();
        let (mut seen, request_count, crowded) = read(&times, 100, 0);
        assert_eq!((request_count, crowded), (5, 0));
        seen.sort_unstable();
        assert_eq!(seen, (0..250).collect::<Vec<_>>());
        assert_eq!(read(&[], 100, 0), (vec![], 1, 0));
        let (seen, _, _) = read(&times, 100, 1_080);
        assert_eq!(seen.len(), times.iter().filter(|at| **at >= 1_080).count());
    }

    #[test]
    fn a_relay_that_shows_fewer_at_once_is_read_as_well() {
        let times: Vec<u64> = (0..200).map(|n| 1_000 + n / 2).collect();
        let (mut seen, _, _) = read(&times, 7, 0);
        seen.sort_unstable();
        assert_eq!(seen, (0..200).collect::<Vec<_>>());
    }

    #[test]
    fn a_second_with_more_than_a_page_is_counted_and_left_behind() {
        let mut times = vec![1_001; 150];
        times.extend([1_000; 20]);
        let (seen, _, crowded) = read(&times, PAGE, 0);
        assert_eq!((seen.len(), crowded), (PAGE + 20, 1));
    }

    #[test]
    fn a_relay_that_ignores_until_does_not_move_the_cursor() {
        let mut pages = Pages::back_to(0);
        assert!(pages.take(1_000, EventId([1; 32])));
        assert_eq!(pages.advance().until, Some(1_000));
        for _ in 0..500 {
            pages.take(2_000, EventId([2; 32]));
        }
        assert_eq!(pages.advance(), NextPage { until: None, crowded: false });
        // A relay that returns older events forever is abandoned at the page limit.
        let mut pages = Pages::back_to(0);
        let turns = (0..u64::MAX).take_while(|n| {
            pages.take(u64::MAX / 2 - n, EventId([3; 32]));
            pages.advance().until.is_some()
        });
        assert_eq!(turns.count(), MAX_PAGES as usize - 1);
    }
}
