//! Shared fixtures: Nostr relays, maintainers and a rollout state machine.
#![allow(dead_code, reason = "each test file uses some of it")]

pub mod fake;

use std::io::ErrorKind;
use std::net::IpAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nostr_relay_builder::builder::RateLimit;
use nostr_relay_builder::error::Error;
use nostr_relay_builder::{LocalRelay, RelayBuilder};
use quorate_core::identity::{self, Identity};
use quorate_core::machine::{Cx, Input, Machine, NodeId, Recorded, Time, WallTime};
use quorate_core::quorum::maintainers::Maintainers;
use quorate_core::quorum::nostr::{self, SecretKey};
use quorate_core::quorum::signal::{Action, Artifact, Proposal, Signal, Version};
use quorate_core::quorum::waves::Policy;
use quorate_core::quorum::{Command, Config, Event, Quorum};
use quorate_runtime_tokio::rollout::relay::{Incoming, Pool, Settings};
use tokio::sync::mpsc;
use tokio::time::timeout;

/// Timeout that only a failing test reaches.
pub const LONG: Duration = Duration::from_secs(30);
pub const NETWORK: &str = "hqz";

pub fn key(n: u8) -> SecretKey {
    SecretKey::from_bytes(&[n; 32]).unwrap()
}

pub fn keys(range: std::ops::RangeInclusive<u8>) -> Vec<nostr::PublicKey> {
    range.map(|n| key(n).public()).collect()
}

pub fn now_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()
}

pub fn release(version: &str, hash: u8) -> Proposal {
    Proposal {
        action: Action::Upgrade,
        network: NETWORK.into(),
        version: Version::parse(version).unwrap(),
        artifact: Artifact([hash; 32]),
        genesis: None,
        rollback_of: None,
    }
}

pub fn signal(maintainer: u8, proposal: &Proposal, at: u64) -> nostr::Event {
    key(maintainer).sign(Signal::draft(proposal, at, None))
}

/// Configures a third-party relay with generous limits. It listens on an address that clients never
/// use as their source, so that no connection can occupy the port of a restarting relay.
pub fn builder() -> RelayBuilder {
    let rate_limit = RateLimit { max_reqs: 100, notes_per_minute: 100_000 };
    let addr = IpAddr::from([127, 0, 0, 2]);
    RelayBuilder::default().addr(addr).rate_limit(rate_limit).max_filter_limit(100)
}

/// Starts a relay and returns it with its URL. The relay picks a free port before binding it, so
/// this retries if the port was taken in between.
pub async fn relay(builder: RelayBuilder) -> (LocalRelay, String) {
    loop {
        let relay = LocalRelay::new(builder.clone());
        match relay.run().await {
            Ok(()) => {
                let url = relay.url().await.to_string();
                return (relay, url);
            }
            Err(Error::IO(error)) if error.kind() == ErrorKind::AddrInUse => {}
            Err(error) => panic!("the relay does not run: {error}"),
        }
    }
}

pub fn settings(relays: &[&str], follow: Vec<nostr::PublicKey>) -> Settings {
    Settings {
        relays: relays.iter().map(|url| (*url).to_owned()).collect(),
        follow,
        key: None,
        check_every: Duration::from_secs(3_600),
        reports_for_s: 1_000_000,
    }
}

/// Starts a pool and returns it with the receiver of its events.
pub fn pool(settings: Settings) -> (Pool, mpsc::Receiver<Incoming>) {
    let (sender, events) = mpsc::channel(16);
    (Pool::start(settings, sender).unwrap(), events)
}

/// Starts a pool that only publishes, and authenticates with `key` if required.
pub fn publisher(relays: &[&str], key: Option<SecretKey>) -> Pool {
    pool(Settings { key, ..settings(relays, vec![]) }).0
}

pub async fn next(events: &mut mpsc::Receiver<Incoming>) -> Incoming {
    timeout(LONG, events.recv()).await.expect("an event comes").expect("the pool lives")
}

/// Returns the next event's id. Ids are compared because relays serialize events differently.
pub async fn next_id(events: &mut mpsc::Receiver<Incoming>) -> nostr::EventId {
    nostr::Event::from_json(&next(events).await.event).expect("an event").id
}

/// The rollout state machine of a node that follows five maintainers with a signature quorum of
/// three.
pub struct Node {
    pub quorum: Quorum,
    me: NodeId,
    steps: u64,
}

impl Node {
    pub fn start() -> Node {
        let identity = Identity::from_seed([100; 32]);
        let me = identity.id();
        let quorum = Quorum::new(Config {
            identity,
            network: NETWORK.into(),
            maintainers: Maintainers::new(keys(1..=5), 3).unwrap(),
            nodes: [].into(),
            policy: Policy::default(),
            installed: None,
            lifetime_s: 30 * 86_400,
            frozen_after_s: 60 * 86_400,
            timeout_us: 60_000_000,
            verify: identity::verify,
            verify_maintainer: nostr::verify,
        });
        let mut node = Node { quorum, me, steps: 0 };
        node.step(Input::Start);
        // End the initial backfill, so that each event is acted on immediately.
        node.step(Input::Command(Command::HeardOut));
        node
    }

    pub fn take(&mut self, incoming: Incoming) -> Vec<Event> {
        self.step(Input::Command(Command::Carried(incoming.event)))
    }

    fn step(&mut self, input: Input<Quorum>) -> Vec<Event> {
        self.steps += 1;
        let (now, wall) = (Time(self.steps), WallTime(now_s() * 1_000));
        let cx = Cx { me: self.me, now, wall, entropy: 0 };
        let out = Recorded::step(&mut self.quorum, cx, input);
        self.quorum.check();
        out.events
    }

    /// Feeds events to the state machine until it requests a fetch, and returns that proposal.
    pub async fn fetches(&mut self, events: &mut mpsc::Receiver<Incoming>) -> Proposal {
        loop {
            let emitted = self.take(next(events).await);
            let fetched = emitted.into_iter().find_map(|event| match event {
                Event::Fetch(proposal) => Some(proposal),
                _ => None,
            });
            if let Some(proposal) = fetched {
                return proposal;
            }
        }
    }
}
