//! Finding each other on a LAN: who is lonely asks everybody at once, and a few answer.
//!
//! **Intuition.** On a LAN one packet reaches all. So whoever lacks somebody asks "who is of this mesh?", and whoever is
//! says where it listens. The danger is the number of answers: a thousand nodes that each answer each question are a
//! storm, and have been one for others (32,000 packets a second in one library's tracker). So everybody listens to what
//! the others say, and keeps silent about what was said:
//!
//! - *Who hears a question of its own mesh need not ask*, since it hears the answers as well.
//! - *Who is asked waits for a moment* drawn by chance, and says nothing once [`ENOUGH`] others have. A few addresses are
//!   enough: members tell each other of the rest.
//! - *Who lacks somebody itself waits for less long*: two halves of a mesh find each other by those who look for the other.
//! - *Questions become rarer* while nobody new is found, from [`FIRST_MS`] to [`LAST_MS`] apart.
//!
//! That is the rule of Trickle (Levis et al., NSDI 2004; RFC 6206) for both.
//!
//! **What is told** is a [`tag`], and a port. The tag is a hash of the store and the day, so that nobody else can tell which
//! mesh it is, or follow it from one day to the next. Where somebody listens is no proof of who that is: whoever dials there
//! asks for it in the handshake, and liars cost attempts that have a limit.
//!
//! A plain value: whoever carries the packets tells it what was heard ([`Lan::hear`]), and says what it is told to
//! ([`Lan::due`]).

use alloc::format;
use alloc::string::String;

use quorate_machine::{Time, WallTime};
use quorate_store::hash::Hash;

/// The first question comes within so many milliseconds, and the next after about as many; each further one after twice as
/// many,
pub const FIRST_MS: u64 = 1_000;
/// up to so many.
pub const LAST_MS: u64 = 300_000;
/// Answers are spread over so many milliseconds; of those who lack somebody themselves, over half as many.
pub const SPREAD_MS: u64 = 400;
/// So many answers to a question are enough.
pub const ENOUGH: u32 = 3;
/// Who was asked and answered, or was spared to, says nothing for so many milliseconds, whoever asks.
pub const QUIET_MS: u64 = 1_000;

const DAY_MS: u64 = 86_400_000;

/// What is said to everybody on the LAN.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Say {
    /// Who is of this mesh?
    Who,
    /// I am, and listen here.
    Here,
}

/// When to say what.
#[derive(Clone, Debug, Default)]
pub struct Lan {
    /// When to ask next, and how long the pause after it is; nothing while nobody is lacking.
    ask: Option<(Time, u64)>,
    /// When to answer, unless enough others have.
    answer_at: Option<Time>,
    /// Answers to the last question.
    answers: u32,
    quiet_until: Time,
}

impl Lan {
    /// Whether somebody is to be found whom this node has no link to. `chance` is any number.
    pub fn lacks(&mut self, somebody: bool, now: Time, chance: u64) {
        match (somebody, self.ask) {
            (true, None) => self.ask = Some((now.after_ms(chance % FIRST_MS), FIRST_MS)),
            (false, Some(_)) => self.ask = None,
            _ => {}
        }
    }

    /// Somebody of the same mesh has said this.
    pub fn hear(&mut self, said: Say, now: Time, chance: u64) {
        match said {
            Say::Who => {
                // As if it had asked itself.
                self.put_off(now, chance);
                if self.answer_at.is_none() && now >= self.quiet_until {
                    let within = if self.ask.is_some() { SPREAD_MS / 2 } else { SPREAD_MS };
                    self.answer_at = Some(now.after_us(pause_us(1_000 * within, chance)));
                    self.answers = 0;
                }
            }
            Say::Here => {
                // Somebody has asked, heard here or not.
                if let Some((at, pause_ms)) = &mut self.ask {
                    *at = (*at).max(now.after_ms(QUIET_MS + chance % *pause_ms));
                }
                self.answers = self.answers.saturating_add(1);
                let enough = self.answers >= ENOUGH && !bug!(everybody_answers);
                if enough && self.answer_at.take().is_some() {
                    self.quiet_until = now.after_ms(QUIET_MS);
                }
            }
        }
    }

    /// What to say now, if anything.
    pub fn due(&mut self, now: Time, chance: u64) -> Option<Say> {
        if self.answer_at.is_some_and(|at| at <= now) {
            self.answer_at = None;
            self.quiet_until = now.after_ms(QUIET_MS);
            return Some(Say::Here);
        }
        if self.ask.is_some_and(|(at, _)| at <= now) {
            self.put_off(now, chance);
            return Some(Say::Who);
        }
        None
    }

    /// When there is something to say, unless something is heard before.
    #[must_use]
    pub fn deadline(&self) -> Option<Time> {
        quorate_machine::earliest(self.answer_at, self.ask.map(|(at, _)| at))
    }

    fn put_off(&mut self, now: Time, chance: u64) {
        if let Some((at, pause_ms)) = &mut self.ask {
            *at = now.after_ms(*pause_ms + chance % *pause_ms);
            // Chance adds as much again.
            let most_ms =
                if bug!(questions_grow_rare_without_bound) { 1 << 40 } else { LAST_MS / 2 };
            *pause_ms = u64::min(most_ms, 2 * *pause_ms);
        }
    }
}

/// A part of `within`: a half of all who draw one gets the last tenth, a quarter the tenth before that, and so on. So the first
/// of a thousand are as far apart as the first of ten (Nonnenmacher and Biersack, "Scalable feedback for large groups",
/// 1999), and the others hear them in time.
fn pause_us(within: u64, chance: u64) -> u64 {
    let tenth = within / 10;
    let early = u64::from(chance.leading_zeros());
    within.saturating_sub(tenth * early + chance % tenth)
}

/// By what those of one mesh know each other on a day: 32 hexadecimal digits.
#[must_use]
pub fn tag(store: &Hash, day: u64) -> String {
    let mut of = alloc::vec::Vec::from(&b"quorate: a mesh on a LAN"[..]);
    of.extend_from_slice(&store.0);
    of.extend_from_slice(&day.to_le_bytes());
    format!("{}", Hash::of(&of)).chars().take(32).collect()
}

/// The days that count as today: clocks differ.
#[must_use]
pub fn days(now: WallTime) -> [u64; 3] {
    let today = now.0 / DAY_MS;
    [today, today.saturating_sub(1), today + 1]
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use rand_chacha::ChaCha8Rng;
    use rand_core::{Rng, SeedableRng};

    use super::*;

    /// Nodes on one LAN, on which a packet takes a part of a millisecond, and one in ten is lost on its way to each.
    struct Cable {
        nodes: Vec<Lan>,
        /// Who is still to hear what.
        packets: Vec<(Time, usize, Say)>,
        rng: ChaCha8Rng,
        said: Vec<(Time, usize, Say)>,
    }

    impl Cable {
        fn new(nodes: usize, seed: u64) -> Cable {
            let nodes = alloc::vec![Lan::default(); nodes];
            let rng = ChaCha8Rng::seed_from_u64(seed);
            Cable { nodes, packets: Vec::new(), rng, said: Vec::new() }
        }

        fn run(&mut self, until: Time) {
            loop {
                let node = (0..self.nodes.len()).min_by_key(|at| self.due(*at)).expect("some");
                let packet = self.packets.iter().map(|(at, ..)| *at).min();
                let Some(now) = quorate_machine::earliest(packet, self.nodes[node].deadline())
                    .filter(|now| *now <= until)
                else {
                    return;
                };
                if packet == Some(now) {
                    let at = self.packets.iter().position(|(at, ..)| *at == now).expect("it is");
                    let (_, from, say) = self.packets.swap_remove(at);
                    for to in (0..self.nodes.len()).filter(|to| *to != from) {
                        let (is_lost, chance) =
                            (self.rng.next_u64().is_multiple_of(10), self.rng.next_u64());
                        if !is_lost {
                            self.nodes[to].hear(say, now, chance);
                        }
                    }
                } else if let Some(say) = self.nodes[node].due(now, self.rng.next_u64()) {
                    self.said.push((now, node, say));
                    let late_us = 100 + self.rng.next_u64() % 400;
                    self.packets.push((now.after_us(late_us), node, say));
                }
            }
        }

        fn due(&self, node: usize) -> Time {
            self.nodes[node].deadline().unwrap_or(Time(u64::MAX))
        }

        fn lack(&mut self, nodes: impl IntoIterator<Item = usize>, now: Time) {
            for node in nodes {
                let chance = self.rng.next_u64();
                self.nodes[node].lacks(true, now, chance);
            }
        }

        /// The most packets within any second.
        fn busiest(&self) -> usize {
            let within = |at: &Time| {
                let soon = at.after_ms(1_000);
                self.said.iter().filter(|(said, ..)| said >= at && *said < soon).count()
            };
            self.said.iter().map(|(at, ..)| within(at)).max().unwrap_or(0)
        }
    }

    #[test]
    fn a_thousand_that_start_at_once_are_no_storm() {
        for seed in 0..8 {
            let mut cable = Cable::new(1_000, seed);
            cable.lack(0..1_000, Time::ZERO);
            cable.run(Time(60_000_000));
            let said = |wanted| cable.said.iter().filter(|(.., say)| *say == wanted).count();
            assert!(cable.busiest() <= 10, "seed {seed}: {} packets in a second", cable.busiest());
            assert!(said(Say::Who) >= 3 && said(Say::Here) >= 6, "seed {seed}: {:?}", cable.said);
        }
    }

    #[test]
    fn who_comes_later_is_answered_at_once_and_asks_ever_less() {
        for seed in 0..50 {
            let mut cable = Cable::new(20, seed);
            let came = Time(5_000_000);
            cable.lack([7], came);
            cable.run(Time(3_600_000_000));
            let asked = cable.said.iter().filter(|(.., say)| *say == Say::Who).count();
            let answered = cable.said.iter().find(|(.., say)| *say == Say::Here).expect("somebody");
            assert!(answered.0 <= came.after_ms(2 * FIRST_MS + SPREAD_MS), "seed {seed}");
            assert!((9..40).contains(&asked), "seed {seed}: asked {asked} times in an hour");
            let by_others =
                cable.said.iter().all(|(_, node, say)| (*node == 7) == (*say == Say::Who));
            assert!(by_others, "seed {seed}");
        }
    }

    #[test]
    fn who_has_found_all_asks_no_more() {
        let mut lan = Lan::default();
        lan.lacks(true, Time::ZERO, 7);
        assert_eq!(lan.due(Time(7_000), 1), Some(Say::Who));
        lan.lacks(false, Time(8_000), 7);
        assert_eq!((lan.deadline(), lan.due(Time(u64::MAX), 1)), (None, None));
    }

    #[test]
    fn a_tag_says_nothing_of_another_day_and_counts_for_a_day_more() {
        let store = Hash::of(b"a store");
        let (one, next) = (days(WallTime(10 * DAY_MS - 1)), days(WallTime(10 * DAY_MS + 1)));
        assert_ne!(tag(&store, one[0]), tag(&store, next[0]));
        assert!(next.contains(&one[0]) && one.contains(&next[0]));
        assert!(tag(&store, 1).len() == 32 && tag(&Hash::ZERO, 1) != tag(&store, 1));
    }
}
