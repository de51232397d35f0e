//! Events within and between zones. Throughout a run, every host publishes numbered events, and has
//! a subscriber to all subjects.

use std::rc::Rc;
use std::time::Duration;

use tokio::time::sleep;

use crate::plan::{HOSTS, Host};
use crate::report::{require, say};
use crate::services::UNSHARED;
use crate::subscribers::Subscriber;
use crate::world::{World, insist};

/// Interval between the events of one host.
const INTERVAL: Duration = Duration::from_secs(3);
/// Time that an event is given to arrive before another is published.
const DELIVERY_TIME: Duration = Duration::from_millis(200);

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
        events.subscribers.insert(host, Subscriber::new(process));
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
