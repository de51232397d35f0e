//! Incidents in which another replica takes over.

use bytes::Bytes;
use quorate_core::machine::Input;
use quorate_core::replication::{Command, Event, MAX_PEERS, Why};
use quorate_sim::{ensure, ms, require, secs};

use super::{Drill, NODES, RETRY_US, check_time};
use crate::replicas::Outcome;
use crate::replicas::links::FETCH_US;
use crate::replicas::world::id;

impl Drill {
    /// Returns the duration of a takeover in which all members answer.
    fn takeover_us(&self) -> u64 {
        self.links.registry_us + self.round_trip_us
    }

    pub(super) fn switchover(&mut self) -> Outcome {
        let old = self.primary;
        let node = self.rng.below(NODES as u64) as usize;
        let resigns = self.rng.one_in(2);
        if resigns {
            self.links.command(old, Command::Resign);
        }
        let lost_writes = u64::from(self.round_trip_us < ms(100) && self.rng.one_in(4));
        self.links.lost_writes = lost_writes;
        let expected_us = self.takeover_us() + lost_writes * RETRY_US;
        let promise = "a takeover takes a write to the registry and a round trip";
        check_time(promise, expected_us..=expected_us, self.take_over(node))?;
        self.links.wait_us(secs(2));
        let found =
            [self.writes(), self.fetches(), self.links.sent.len(), self.links.members().len()];
        let promise = "a takeover fences each member once, and keeps them all";
        require(promise, &[1 + lost_writes as usize, 0, NODES - 1, NODES], &found)?;
        let deposed = self.links.count(|it| matches!(it, Event::Deposed(_)));
        require("a primary that has not resigned is deposed", &usize::from(!resigns), &deposed)
    }

    /// The primary or a member stops answering. The primary's last change may have reached only the third replica.
    pub(super) fn failover(&mut self) -> Outcome {
        let old = self.primary;
        let [node, third] = self.others();
        let mute = if self.rng.one_in(4) { third } else { old };
        let is_behind = mute == old && self.rng.one_in(2);
        if is_behind {
            self.links.replicas[node].is_mute = true;
            self.change();
            self.links.replicas[node].is_mute = false;
        }
        self.links.replicas[old].is_mute = true;
        let is_silent = self.rng.one_in(2);
        if is_silent {
            self.links.command(old, Command::Resign);
            self.links.wait_us(self.config.patience_us);
        }
        self.links.replicas[old].is_mute = false;
        self.links.replicas[mute].is_mute = true;
        let expected = self.links.machine(old).stand();
        let wait_us = match is_silent && mute == old {
            true => self.round_trip_us + self.config.patience_us / 8,
            false => self.timeout_us(),
        };
        let expected_us = self.links.registry_us + wait_us + u64::from(is_behind) * FETCH_US;
        // On a slow link, the primary's last message is older than the timeout anyway.
        let least_us = if self.round_trip_us < ms(100) || mute != old { expected_us } else { 0 };
        let promise =
            "a takeover waits for a member until its timeout, but not for a silent primary";
        check_time(promise, least_us..=expected_us, self.take_over(node))?;
        let promise = "a new primary has each change that a member has";
        require(promise, &expected, &self.links.machine(node).stand())?;
        let quarantined = self.links.count(|it| matches!(it, Event::Replaced { aside: true, .. }));
        require("a replica that is only behind is not quarantined", &0, &quarantined)?;
        self.links.wait_us(self.links.registry_us);
        let stays = |it: &usize| *it != mute || self.config.copies == NODES;
        let promise = "a takeover removes exactly the members that have not answered";
        require(promise, &(0..NODES).filter(stays).collect(), &self.links.members())
    }

    /// A replica loses its data, and possibly takes over.
    pub(super) fn lose_replica(&mut self) -> Outcome {
        let expected = self.links.machine(self.primary).stand();
        let node = self.rng.below(NODES as u64) as usize;
        self.links.command(node, Command::Lost);
        let deposed = self.links.count(|it| matches!(it, Event::Deposed(_)));
        require("a primary that is lost is deposed", &usize::from(node == self.primary), &deposed)?;
        if self.rng.one_in(2) {
            // It adopts whatever file it finds.
            self.links.change(node, Bytes::new());
        }
        let may_lead =
            |it: &Drill| [true, false].map(|has| it.links.machine(node).may_lead(id(node), has));
        let promise = "a lost replica can take over exactly if another member is connected";
        require(promise, &[true; 2], &may_lead(self))?;
        if node != self.primary && self.rng.one_in(2) {
            let most_us = 2 * self.round_trip_us + FETCH_US;
            check_time(
                "a lost replica is repaired by the next commit",
                0..=most_us,
                self.commit(),
            )?;
            return require("a repair compares pages once", &1, &self.fetches());
        }
        self.links.connect(node, false);
        require(promise, &[false; 2], &may_lead(self))?;
        require("a lost replica does not take over alone", &None, &self.take_over(node))?;
        let refusal = Event::CannotLead { token: self.token, why: Why::NotInSync };
        require("a failed takeover says why", &1, &self.links.count(|it| *it == refusal))?;
        self.links.connect(node, true);
        // One of the two members may fail to send its pages.
        let failures = self.rng.below(2);
        self.links.failed_fetches = failures;
        let most_us = self.takeover_us() + (1 + failures) * FETCH_US;
        check_time(
            "a lost replica takes over with a member's data",
            0..=most_us,
            self.take_over(node),
        )?;
        require("a new primary has every commit", &expected, &self.links.machine(node).stand())?;
        require("a replica needs a database to take over", &[true, false], &may_lead(self))
    }

    /// Takeovers that must fail.
    pub(super) fn stale_takeover(&mut self) -> Outcome {
        let [node, third] = self.others();
        let refusals =
            |it: &Drill, token, why| it.links.count(|it| *it == Event::CannotLead { token, why });
        self.links.command(node, Command::Lead(self.token));
        require("a token is used only once", &1, &refusals(self, self.token, Why::Overtaken))?;
        if self.config.copies == NODES {
            return Ok(());
        }
        self.links.replicas[node].is_mute = true;
        self.commit();
        ensure(
            !self.links.machine(node).may_lead(id(node), true),
            "only a member can take over",
            false,
            true,
        )?;
        let writes = self.writes();
        require("only a member takes over", &None, &self.take_over(node))?;
        let found = [refusals(self, self.token, Why::NotInSync), self.writes()];
        require("a replica that is not in sync says so, and writes nothing", &[1, writes], &found)?;
        // A replica that is no member may have any change, which the new primary must not adopt.
        let expected = self.links.machine(third).stand();
        for _ in 0..3 {
            self.links.change(node, Bytes::new());
        }
        self.links.replicas[node].is_mute = false;
        check_time(
            "a takeover waits only for members",
            0..=self.takeover_us(),
            self.take_over(third),
        )?;
        require("only members decide a takeover", &expected, &self.links.machine(third).stand())
    }

    /// A member has found changes in its file. They are adopted, unless its disk was rolled back before.
    pub(super) fn roll_back(&mut self) -> Outcome {
        let [node, third] = self.others();
        let image = self.links.replicas[third].clone();
        self.commit();
        self.links.command(self.primary, Command::Resign);
        let is_rolled_back = self.rng.one_in(2);
        if is_rolled_back {
            self.links.replicas[third] = image;
        }
        for _ in 0..=self.rng.below(3) {
            self.links.change(third, Bytes::new());
        }
        let expected = self.links.machine(if is_rolled_back { node } else { third }).stand();
        let most_us = self.takeover_us() + FETCH_US;
        check_time("a takeover compares pages once", 0..=most_us, self.take_over(node))?;
        let promise = "a member's changes are adopted exactly if it has every commit";
        require(promise, &expected, &self.links.machine(node).stand())
    }

    pub(super) fn crowd(&mut self) -> Outcome {
        let [node, _] = self.others();
        for up in [true, false] {
            for peer in NODES..NODES + MAX_PEERS {
                self.links.step(node, Input::Link { peer: id(peer), up });
            }
            let expected = if up { MAX_PEERS } else { NODES - 1 };
            require(
                "peers are limited, and forgotten",
                &expected,
                &self.links.machine(node).peers().count(),
            )?;
        }
        Ok(())
    }
}
