//! When a login ends. Its token has the first deadline, so every member accepts it without a write.
//! As in etcd, each use postpones that deadline on the member that serves it.

use quorate_machine::sorted::{SortedMap, SortedSet};

use crate::users::Login;

/// A use that would gain less than this part of the idle limit is not recorded. So the many clients
/// that log in for a single call take no room.
const PRECISION: u64 = 100;

/// The logins that one member has extended.
#[derive(Clone, Debug)]
pub struct Logins {
    idle_ms: u64,
    capacity: usize,
    ends_ms: SortedMap<[u8; 32], u64>,
    by_end: SortedSet<(u64, [u8; 32])>,
}

impl Logins {
    /// A use keeps a login valid for `idle_ms`, which is 0 if logins have a fixed lifetime. Beyond
    /// `capacity` logins, the one that has been idle for longest loses its extension.
    #[must_use]
    pub fn new(idle_ms: u64, capacity: usize) -> Logins {
        Logins { idle_ms, capacity, ends_ms: SortedMap::new(), by_end: SortedSet::new() }
    }

    /// Returns whether `login` is still valid, and if so counts this as a use.
    pub fn admit(&mut self, login: &Login<'_>, now_ms: u64) -> bool {
        let extended_ms = self.ends_ms.get(&login.id).copied();
        let end_ms = login.expires_ms.max(extended_ms.unwrap_or(0));
        if end_ms <= now_ms {
            return false;
        }
        let later_ms = now_ms.saturating_add(self.idle_ms);
        if later_ms.saturating_sub(end_ms) > self.idle_ms / PRECISION {
            if let Some(extended_ms) = extended_ms {
                self.by_end.remove(&(extended_ms, login.id));
            }
            self.ends_ms.insert(login.id, later_ms);
            self.by_end.insert((later_ms, login.id));
        }
        while let Some(&(end_ms, id)) = self.by_end.first()
            && (end_ms <= now_ms || self.by_end.len() > self.capacity)
        {
            self.by_end.remove(&(end_ms, id));
            self.ends_ms.remove(&id);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn login(id: u8, expires_ms: u64) -> Login<'static> {
        Login { name: "ada", id: [id; 32], expires_ms }
    }

    #[test]
    fn a_login_lasts_while_it_is_used_and_ends_when_it_is_idle() {
        let mut logins = Logins::new(1_000, 8);
        assert!((0..=9_000).step_by(900).all(|now_ms| logins.admit(&login(1, 1_000), now_ms)));
        assert!(!logins.admit(&login(2, 1_000), 9_000));
        assert!(!logins.admit(&login(1, 1_000), 10_000));
        assert!(!logins.admit(&login(1, 1_000), 10_001), "a refused use extends nothing");
    }

    #[test]
    fn a_fixed_lifetime_is_not_extended() {
        let mut logins = Logins::new(0, 8);
        assert!(logins.admit(&login(1, 1_000), 999));
        assert!(!logins.admit(&login(1, 1_000), 1_000));
    }

    #[test]
    fn brief_logins_displace_none_and_others_the_idlest() {
        let mut logins = Logins::new(1_000, 2);
        assert!(logins.admit(&login(1, 1_000), 500) && logins.admit(&login(2, 1_000), 600));
        assert!((10..99).all(|id| logins.admit(&login(id, 1_700), 705)));
        assert!(logins.admit(&login(3, 1_000), 800));
        assert_eq!([1, 2, 3].map(|id| logins.admit(&login(id, 1_000), 1_200)), [false, true, true]);
    }
}
