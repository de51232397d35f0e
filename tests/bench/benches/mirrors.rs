//! Cost of a mirror's admissions, lease renewals and garbage collections as its number of stores
//! grows.
//!
//! `cargo bench -p quorate-bench --bench mirrors`

use std::time::Duration;

use quorate_bench::timed;
use quorate_core::identity::{Identity, verify};
use quorate_core::machine::{Cx, Input, Machine, NodeId, Time, WallTime, discard};
use quorate_core::mirror::accounting::{NEW_STORE_BYTES, Terms};
use quorate_core::mirror::{Command, Config, Message, Mirror};
use quorate_core::store::Founding;

const STORES: [u32; 3] = [1_000, 10_000, 90_000];
/// Number of requests per measurement.
const TIMES: u32 = 200;
/// Number of stores evicted per collection.
const GO: u32 = 10;
/// Number of stores per owner.
const EACH: u32 = 100;

struct Host {
    mirror: Mirror,
    me: NodeId,
    now: Time,
}

fn owner(n: u32) -> NodeId {
    let mut id = [7; 32];
    id[..4].copy_from_slice(&n.to_be_bytes());
    NodeId(id)
}

fn founding(n: u32) -> Founding {
    Founding { founder: owner(n / EACH), nonce: [n as u8; 16] }
}

impl Host {
    /// Creates a mirror with `stores` stores and spare capacity.
    fn of(stores: u32) -> Host {
        let identity = Identity::from_seed([1; 32]);
        let me = identity.id();
        let owner_quota_bytes = u64::from(2 * EACH) * NEW_STORE_BYTES;
        let quota_bytes = u64::from(stores / EACH + 10) * owner_quota_bytes;
        let terms = Terms { owner_quota_bytes, ..Terms::of(quota_bytes) };
        let config = Config { identity, verify, terms: Some(terms), audit_every_ms: 1 << 30 };
        let mut host = Host { mirror: Mirror::new(config), me, now: Time(1) };
        host.step(Input::Start);
        host.command(Command::Members((0..stores / EACH + 10).map(owner).collect()));
        host.command(Command::Surveyed);
        (0..stores).for_each(|n| host.ask(n));
        assert_eq!(
            host.mirror.accounting().map(|accounting| accounting.stores().count()),
            Some(stores as usize)
        );
        host
    }

    fn step(&mut self, input: Input<Mirror>) {
        let wall = WallTime(1_800_000_000_000);
        let cx = Cx { me: self.me, now: self.now, wall, entropy: self.now.0 };
        self.mirror.handle(cx, input, &mut discard());
    }

    fn command(&mut self, command: Command) {
        self.step(Input::Command(command));
    }

    fn ask(&mut self, n: u32) {
        let (founding, contacts) = (founding(n), Vec::new());
        let message = Message::Ask { serial: 1, founding, contacts, priority: 0, token: None };
        self.step(Input::Message { from: owner(n / EACH), message });
    }

    /// Returns the mean time of `times` lease requests, starting at store number `from`.
    fn asked(&mut self, from: u32, times: u32) -> Duration {
        timed(|| (from..from + times).for_each(|n| self.ask(n))).0 / times
    }
}

fn main() {
    println!("microseconds of a core for one, as a mirror holds more stores");
    println!("{:>8} {:>10} {:>10} {:>22}", "stores", "admission", "renewal", "collection of 10");
    for stores in STORES {
        let mut host = Host::of(stores);
        let admission = host.asked(stores, TIMES);
        // Advance by more than 1 % of the lease, so that each renewal is persisted.
        host.now = host.now.after_ms(86_400_000);
        let renewal = host.asked(stores / 2, TIMES);
        // Add unleased stores for the collection to evict.
        let mut collections = Duration::ZERO;
        for round in 0..TIMES / GO {
            for n in round * GO..(round + 1) * GO {
                let founding = Founding { founder: owner(u32::MAX), nonce: [n as u8; 16] };
                host.command(Command::Found { founding, bytes: NEW_STORE_BYTES });
            }
            let accounting = host.mirror.accounting().expect("a mirror");
            let low_bytes =
                accounting.staying_bytes().saturating_sub(u64::from(GO) * NEW_STORE_BYTES);
            collections += timed(|| host.command(Command::Collect { low_bytes })).0;
        }
        let collection = collections / (TIMES / GO);
        let us = |time: Duration| time.as_nanos() as f64 / 1_000.0;
        let (admission, renewal, collection) = (us(admission), us(renewal), us(collection));
        println!("{stores:>8} {admission:>10.1} {renewal:>10.1} {collection:>22.1}");
    }
}
