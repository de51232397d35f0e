//! Events within and between zones. Throughout a run, every host publishes numbered events, and has
//! a subscriber to all subjects.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use serde_json::Value;
use tokio::os::Process;
use tokio::time::sleep;

use crate::apps::is_same_zone;
use crate::plan::{HOSTS, Host};
use crate::report::{require, say};
use crate::services::UNSHARED;
use crate::world::{World, insist};

/// Interval between the events of one host.
const INTERVAL: Duration = Duration::from_secs(3);
/// Time that an event is given to arrive before another is published.
const DELIVERY_TIME: Duration = Duration::from_millis(200);

#[derive(Default)]
pub struct Events {
    /// The numbers of the events whose `publish` has succeeded, by host.
    published: [BTreeSet<u64>; HOSTS.len()],
    /// Held during a `publish`, so that a host's numbers are in order.
    locks: [Rc<tokio::sync::Mutex<()>>; HOSTS.len()],
    subscribers: BTreeMap<Host, Subscriber>,
}

/// One run of `event listen`.
struct Subscriber {
    process: Process,
    /// For each publishing host, the number after which no event may be missing without notice.
    /// Empty before `live`, and after `missed`.
    expected_after: BTreeMap<Host, u64>,
    /// The number of the last event from each host.
    last: [u64; HOSTS.len()],
    received: BTreeSet<u64>,
    /// The subjects that have arrived from the other zone.
    imported: BTreeSet<String>,
}

impl Events {
    /// Checks what the subscribers have printed since the last call. `now` is less than the number
    /// of any later event.
    fn read(&mut self, now: u64) {
        for (host, subscriber) in &mut self.subscribers {
            let output = std::mem::take(&mut subscriber.process.state.borrow_mut().stdout);
            for line in String::from_utf8_lossy(&output).lines() {
                tracing::debug!(host = HOSTS[*host], line, "a subscriber prints");
                let line: Value = serde_json::from_str(line).expect("`event listen` prints JSON");
                match line["event"].as_str() {
                    Some("live") => {
                        subscriber.expected_after = (0..HOSTS.len()).map(|it| (it, now)).collect()
                    }
                    Some("missed") => subscriber.expected_after.clear(),
                    _ => subscriber.receive(*host, &line, &self.published),
                }
            }
        }
    }
}

impl Subscriber {
    fn receive(&mut self, host: Host, event: &Value, published: &[BTreeSet<u64>]) {
        let (name, subject) = (HOSTS[host], event["subject"].as_str().unwrap_or_default());
        if event["zone"].is_string() {
            self.imported.insert(subject.to_owned());
        }
        let sender = subject.strip_prefix("orders.from.");
        let Some(sender) = HOSTS.iter().position(|it| Some(*it) == sender) else { return };
        let number = event["value"].as_str().and_then(|it| it.parse().ok()).expect("a number");
        let is_labelled = event["zone"].is_string() != is_same_zone(host, sender);
        require!(Delivery, is_labelled, "{name} receives an event with the wrong zone: {event}");
        let which = format!("event {number} of {}", HOSTS[sender]);
        require!(Delivery, self.received.insert(number), "{name} receives {which} twice");
        // An interrupted `publish` may take effect at any time.
        if !published[sender].contains(&number) {
            return;
        }
        let last = std::mem::replace(&mut self.last[sender], number);
        require!(Delivery, last < number, "{name} receives {which} after {last}");
        if let Some(after) = self.expected_after.insert(sender, number).filter(|it| *it < number) {
            let lost =
                published[sender].range(after + 1..number).find(|it| !self.received.contains(it));
            require!(
                Delivery,
                lost.is_none(),
                "{name} receives {which}, but neither {lost:?} nor `missed` before it"
            );
        }
    }
}

/// Publishes and subscribes on one host, whenever its node runs.
pub async fn run(world: Rc<World>, host: Host) {
    loop {
        if world.has_started(host) && !world.machines.borrow()[host].is_paused {
            subscribe(&world, host);
            publish(&world, host).await;
        }
        sleep(INTERVAL).await;
    }
}

/// Starts the host's subscriber, unless it is running.
fn subscribe(world: &World, host: Host) {
    let mut events = world.events.borrow_mut();
    events.read(world.unique());
    if events.subscribers.get(&host).is_none_or(|it| it.process.code().is_some()) {
        let process = world.spawn(host, "event listen --json");
        let (expected_after, last, received, imported) = Default::default();
        events
            .subscribers
            .insert(host, Subscriber { process, expected_after, last, received, imported });
    }
}

/// Publishes the host's next event, and returns its number.
async fn publish(world: &World, host: Host) -> u64 {
    let lock = Rc::clone(&world.events.borrow().locks[host]);
    let (_lock, number) = (lock.lock().await, world.unique());
    let line = format!("event publish orders.from.{} {number}", HOSTS[host]);
    if world.look(host, &line).await.is_ok() {
        world.events.borrow_mut().published[host].insert(number);
    }
    number
}

/// Checks that every subscriber receives the shared events of every host, in a healthy system.
pub async fn verify(world: &World) {
    say("# every host publishes an event");
    let check = async || {
        world.hosts.iter().for_each(|host| subscribe(world, *host));
        // While the operator's mistakes last, the zones may list other subjects.
        world.events.borrow_mut().subscribers.values_mut().for_each(|it| it.imported.clear());
        let mut numbers = Vec::new();
        for host in &world.hosts {
            for subject in UNSHARED {
                world.look(*host, &format!("event publish {subject} 1")).await;
            }
            numbers.push((HOSTS[*host], publish(world, *host).await));
        }
        sleep(DELIVERY_TIME).await;
        let mut events = world.events.borrow_mut();
        events.read(world.unique());
        for (host, Subscriber { received, imported, .. }) in &events.subscribers {
            let name = HOSTS[*host];
            let leaked = imported.iter().find(|subject| !subject.starts_with("orders."));
            require!(
                Isolation,
                leaked.is_none(),
                "{name} receives {leaked:?}, which is not shared"
            );
            if let Some((sender, _)) = numbers.iter().find(|(_, it)| !received.contains(it)) {
                return Err(format!("{name} does not receive the events of {sender}"));
            }
        }
        Ok(())
    };
    insist(check).await;
}
