//! Events between [zones](quorate_core::apps::definition::federation). Each member of a cluster subscribes to the
//! shared subjects on one endpoint of every other zone, and resumes there like any other subscriber.

use std::io;
use std::sync::Arc;

use quorate_core::apps::event::{Event, EventCursor, FeedItem, RelayedEvents, Selector};
use quorate_core::apps::record::{APPS, Key, View};
use quorate_core::apps::values::Name;
use quorate_core::apps::zone::{Gate, ZoneId};
use quorate_core::apps::zone_events::{EventImport, EventRequest};
use quorate_core::machine::bug;
use quorate_core::machine::sorted::SortedMap;
use quorate_runtime_tokio::net::messages::{Trailing, read_message, write_messages};
use quorate_runtime_tokio::net::streams::{Stream, Streams};
use quorate_runtime_tokio::node::follow::{Update, follow};
use quorate_runtime_tokio::task;
use serde::{Deserialize, Serialize};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use crate::events::links::{HEARTBEAT_INTERVAL, MAX_MESSAGE_BYTES, PEER_TIMEOUT, RECONNECT_DELAY};
use crate::events::{Events, MAX_NODES, SubscriptionUpdate};

const ROOM: &str = "zone-events";

/// A message to the subscribing zone. Each is paired with the position from which to resume.
#[derive(Serialize, Deserialize)]
enum Message {
    Refused(String),
    Heartbeat,
    Gap,
    Event(Event, Option<Name>),
    /// An event with its origin. Earlier versions cannot decode it, and do not request it.
    Sequenced(Event, Option<Name>, EventCursor),
}

#[derive(Clone)]
struct Bridge {
    events: Events,
    streams: Streams,
    /// The applications' records.
    view: watch::Sender<View>,
    /// Outlives the link to a zone, because the subscribers do.
    relayed: watch::Sender<RelayedEvents>,
}

pub(crate) async fn run(events: Events, streams: Streams) {
    let bridge = Bridge {
        events,
        streams,
        view: watch::Sender::default(),
        relayed: watch::Sender::default(),
    };
    let apply = |update| {
        let (is_complete, mut entries) = match update {
            Update::NoCluster => (true, Vec::new()),
            Update::Loaded(_, all) => (true, all),
            Update::Changed(_, changes) => (false, changes),
        };
        entries.retain(|(key, _)| matches!(Key::read(key), Some(Key::App(_))));
        bridge.view.send_if_modified(|view| {
            if is_complete {
                *view = View::default();
            }
            entries.iter().for_each(|(key, value)| view.take(key, value.as_deref()));
            is_complete || !entries.is_empty()
        });
    };
    tokio::select! {
        () = follow(bridge.events.node.cluster(), APPS, apply) => {}
        () = bridge.import_all() => {}
        () = bridge.export_all() => {}
    }
}

impl Bridge {
    async fn import_all(&self) {
        let (mut view, mut tasks) = (self.view.subscribe(), SortedMap::new());
        loop {
            let wanted = EventImport::all(&view.borrow_and_update());
            tasks.retain(|zone, (request, _)| {
                wanted.get(zone).is_some_and(|it| it.request == *request)
            });
            self.events
                .zone_errors
                .send_modify(|all| all.retain(|zone, _| tasks.contains_key(zone)));
            for (zone, EventImport { request, .. }) in wanted {
                tasks.entry(zone).or_insert_with(|| {
                    let import = self.clone().import(zone, request.clone());
                    (request, AbortOnDropHandle::new(task::spawn(import)))
                });
            }
            if view.changed().await.is_err() {
                return;
            }
        }
    }

    async fn import(self, zone: ZoneId, request: EventRequest) {
        let (mut cursor, mut current) = (None, None::<Gate>);
        for attempt in 0..=usize::MAX {
            let endpoints =
                EventImport::all(&self.view.borrow()).remove(&zone).map(|it| it.endpoints);
            // Only the endpoint that issued the cursor can resume without a gap.
            let others = endpoints.map(|all| all[attempt % all.len()].clone());
            for endpoint in current.clone().into_iter().chain(others) {
                let mut has_received = false;
                let Err(error) =
                    self.receive((zone, &endpoint), &request, &mut cursor, &mut has_received).await;
                if has_received {
                    current = Some(endpoint);
                    break;
                }
                let why = format!("{}: {error}", endpoint.address);
                self.events.zone_errors.send_modify(|all| drop(all.insert(zone, why)));
            }
            sleep(RECONNECT_DELAY).await;
        }
    }

    async fn receive(
        &self,
        (zone, endpoint): (ZoneId, &Gate),
        request: &EventRequest,
        cursor: &mut Option<EventCursor>,
        has_received: &mut bool,
    ) -> io::Result<std::convert::Infallible> {
        let room = format!("{}/{ROOM}", endpoint.address);
        let mut stream = timeout(PEER_TIMEOUT, self.streams.open(&room, endpoint.node.0)).await??;
        let wants_origins = true;
        timeout(PEER_TIMEOUT, write_messages(&mut stream, &[(request, *cursor, wants_origins)]))
            .await??;
        let deliver = |item| self.events.recent.send_modify(|recent| recent.hear(item));
        loop {
            let (message, next, Trailing(context)): (_, Option<_>, _) =
                timeout(PEER_TIMEOUT, read_message(&mut stream, MAX_MESSAGE_BYTES)).await??;
            if cursor.is_none() && next.is_some() {
                // Existing subscribers have missed the events from before the first connection.
                deliver(FeedItem::ZoneGap);
            }
            *cursor = next.or(*cursor);
            bug!(zone_gap_is_not_reported => if matches!(message, Message::Gap) {
                continue;
            });
            match message {
                Message::Refused(why) => return Err(io::Error::other(why)),
                Message::Gap => deliver(FeedItem::ZoneGap),
                Message::Sequenced(event, _, origin)
                    if !self.relayed.send_if_modified(|it| it.accept(event.node, origin)) => {}
                Message::Event(event, app) | Message::Sequenced(event, app, _)
                    if request.wants(&event.subject) =>
                {
                    let item = FeedItem::Event(Arc::new(Event { app, zone: Some(zone), ..event }));
                    self.events.recent.send_modify(|recent| {
                        recent.hear(item);
                        self.events.traces.record(recent, context);
                    });
                }
                Message::Event(..) | Message::Sequenced(..) | Message::Heartbeat => {}
            }
            if !std::mem::replace(has_received, true) {
                self.events.zone_errors.send_modify(|all| drop(all.remove(&zone)));
            }
        }
    }

    async fn export_all(&self) {
        let (mut incoming, permits) =
            (self.streams.listen(ROOM), Arc::new(Semaphore::new(MAX_NODES)));
        let stop = CancellationToken::new();
        let _stop_on_drop = stop.clone().drop_guard();
        while let Some((peer, mut stream)) = incoming.next().await {
            let Ok(permit) = Arc::clone(&permits).try_acquire_owned() else { continue };
            let (bridge, stop) = (self.clone(), stop.clone());
            task::spawn(async move {
                if let Some(Err(error)) = stop.run_until_cancelled(bridge.export(&mut stream)).await
                {
                    debug!(peer = %peer.short(), %error, "stopped sending events to another zone");
                }
                drop(permit);
            });
        }
    }

    fn relay(&self, event: &Event, at: EventCursor, wants_origins: bool) -> Message {
        let app = event.app.clone();
        match self.events.recent.borrow().origin(at) {
            _ if !wants_origins => Message::Event(event.clone(), app),
            Some(origin) => Message::Sequenced(event.clone(), app, origin),
            // The other zone reads too slowly for this node's buffer.
            None => Message::Gap,
        }
    }

    async fn export(&self, stream: &mut Stream) -> io::Result<()> {
        let (request, from, Trailing(wants_origins)): (EventRequest, _, _) =
            timeout(PEER_TIMEOUT, read_message(stream, MAX_MESSAGE_BYTES)).await??;
        let mut view = self.view.subscribe();
        let subjects = request.granted(&view.borrow());
        if subjects.is_empty() {
            let why = "that zone has no `zones.events`, or has unlinked from this one".to_owned();
            return write_messages(stream, &[(Message::Refused(why), None::<EventCursor>)]).await;
        }
        let selector =
            Selector { subjects: subjects.clone(), is_export: true, ..Selector::default() };
        let mut listener = self.events.subscribe(selector, from).await.map_err(io::Error::other)?;
        let mut sent_at = Instant::now();
        loop {
            let (message, cursor) =
                match timeout_at(sent_at + HEARTBEAT_INTERVAL, listener.next()).await {
                    Ok(None) => return Ok(()),
                    Ok(Some((SubscriptionUpdate::Event(event), at)))
                        if request.wants(&event.subject) =>
                    {
                        (self.relay(&event, at, wants_origins == Some(true)), Some(at))
                    }
                    Ok(Some((SubscriptionUpdate::Event(_), _)))
                        if sent_at.elapsed() < HEARTBEAT_INTERVAL =>
                    {
                        continue;
                    }
                    Ok(Some((SubscriptionUpdate::Missed, at))) => (Message::Gap, Some(at)),
                    Ok(Some((_, at))) => (Message::Heartbeat, Some(at)),
                    Err(_) => {
                        (Message::Heartbeat, listener.live.is_none().then_some(listener.position))
                    }
                };
            if view.has_changed().unwrap_or(true)
                && request.granted(&view.borrow_and_update()) != subjects
            {
                return Ok(());
            }
            let event_at =
                cursor.filter(|_| matches!(message, Message::Event(..) | Message::Sequenced(..)));
            let context = Trailing(event_at.and_then(|at| self.events.traces.before(at.next)));
            timeout(PEER_TIMEOUT, write_messages(stream, &[(message, cursor, context)])).await??;
            sent_at = Instant::now();
        }
    }
}
