//! The events that were published, and the checks of what each subscriber prints.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use serde_json::Value;
use tokio::os::Process;

use crate::plan::{HOSTS, Host, is_same_zone};
use crate::report::require;

#[derive(Default)]
pub struct Events {
    /// The numbers of the events whose `publish` has succeeded, by host.
    pub published: [BTreeSet<u64>; HOSTS.len()],
    /// Held during a `publish`, so that a host's numbers are in order.
    pub locks: [Rc<tokio::sync::Mutex<()>>; HOSTS.len()],
    pub subscribers: BTreeMap<Host, Subscriber>,
}

/// One run of `event listen`.
pub struct Subscriber {
    pub process: Process,
    /// For each publishing host, the number after which no event may be missing without notice.
    /// Empty before `live`, and after `missed`.
    expected_after: BTreeMap<Host, u64>,
    /// The number of the last event from each host.
    last: [u64; HOSTS.len()],
    pub received: BTreeSet<u64>,
    /// The subjects that have arrived from the other zone.
    pub imported: BTreeSet<String>,
}

impl Events {
    /// Checks what the subscribers have printed since the last call. `now` is less than the number
    /// of any later event.
    pub fn read(&mut self, now: u64) {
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
    pub fn new(process: Process) -> Subscriber {
        Subscriber {
            process,
            expected_after: BTreeMap::new(),
            last: [0; HOSTS.len()],
            received: BTreeSet::new(),
            imported: BTreeSet::new(),
        }
    }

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
