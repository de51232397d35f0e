//! Per-token rate limiting with the generic cell rate algorithm (GCRA). Each token has a time at
//! which its allowance is fully replenished. A request moves that time forward by one interval, and
//! is refused if it would then be more than one period ahead. This allows a burst of one period's
//! requests, followed by one request per interval.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::protocol::token::Rate;

/// Maximum number of tokens tracked at once, equal to the maximum number of tokens in a store.
const MAX_BUSY: usize = 4_096;

/// The rate limiter state of each token, by token id.
#[derive(Debug, Default)]
pub(super) struct Rates {
    unused_from: BTreeMap<String, Instant>,
}

impl Rates {
    /// Counts a request by the token `id`, or returns how long the client must wait before
    /// retrying.
    pub(super) fn admit(&mut self, id: &str, rate: Rate, now: Instant) -> Result<(), Duration> {
        if !self.unused_from.contains_key(id) && self.unused_from.len() >= MAX_BUSY {
            self.unused_from.retain(|_, unused_from| *unused_from > now);
            if self.unused_from.len() >= MAX_BUSY {
                return Err(rate.interval());
            }
        }
        let unused_from = self.unused_from.entry(id.to_owned()).or_insert(now);
        let next = (*unused_from).max(now) + rate.interval();
        match next.checked_duration_since(now + rate.period()) {
            Some(early) if !early.is_zero() => Err(early),
            _ => {
                *unused_from = next;
                Ok(())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_of_one_period_is_allowed() {
        let (mut rates, start) = (Rates::default(), Instant::now());
        let rate = "4/s".parse().unwrap();
        let mut admit =
            |id: &str, at_ms| rates.admit(id, rate, start + Duration::from_millis(at_ms));
        for _ in 0..4 {
            assert_eq!(admit("a", 0), Ok(()));
        }
        assert_eq!(admit("a", 0), Err(Duration::from_millis(250)));
        assert_eq!(admit("a", 200), Err(Duration::from_millis(50)));
        assert_eq!(admit("b", 200), Ok(()), "another token");
        assert_eq!(admit("a", 250), Ok(()));
        assert!(admit("a", 250).is_err());
        // A long idle time earns no more than one period's burst.
        assert_eq!((0..9).filter(|_| admit("a", 60_000).is_ok()).count(), 4);
    }

    #[test]
    fn the_table_is_bounded() {
        let (mut rates, start) = (Rates::default(), Instant::now());
        let rate = "1/s".parse().unwrap();
        for n in 0..MAX_BUSY {
            assert_eq!(rates.admit(&n.to_string(), rate, start), Ok(()));
        }
        assert!(rates.admit("one more", rate, start).is_err());
        assert_eq!(rates.admit("one more", rate, start + Duration::from_secs(1)), Ok(()));
        assert_eq!(rates.unused_from.len(), 1);
    }
}
