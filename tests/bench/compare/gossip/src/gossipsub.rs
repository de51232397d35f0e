//! libp2p-gossipsub has no simulator, so complete swarms run on one thread, over in-memory
//! connections that are delayed on tokio's paused clock. Its heartbeats use the real clock, so the
//! meshes get a few real seconds to form.

use std::cell::Cell;
use std::io;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::StreamExt;
use libp2p_core::transport::{MemoryTransport, Transport};
use libp2p_core::upgrade::Version;
use libp2p_core::{Multiaddr, multiaddr::Protocol};
use libp2p_gossipsub::{
    Behaviour, ConfigBuilder, DataTransform, Event, IdentTopic, Message, MessageAuthenticity,
    MessageId, RawMessage, TopicHash, ValidationMode,
};
use libp2p_identity::Keypair;
use libp2p_swarm::{Config, Swarm, SwarmEvent};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::compat::{FuturesAsyncReadCompatExt, TokioAsyncReadCompatExt};

use crate::{ENTRIES, Spread, WAY_MS};

/// Number of peers that each node dials, matching Quorate's number of neighbours. Other gossipsub
/// settings are the defaults.
const DIALS: usize = 8;
const HEARTBEATS: usize = 5;

/// Number of payloads received, including duplicates.
static PAYLOADS: AtomicU64 = AtomicU64::new(0);

/// Counts each payload before gossipsub deduplicates it.
struct Counted;

impl DataTransform for Counted {
    fn inbound_transform(&self, raw: RawMessage) -> io::Result<Message> {
        PAYLOADS.fetch_add(1, Ordering::Relaxed);
        Ok(Message {
            source: raw.source,
            data: raw.data,
            sequence_number: raw.sequence_number,
            topic: raw.topic,
        })
    }

    fn outbound_transform(&self, _: &TopicHash, data: Vec<u8>) -> io::Result<Vec<u8>> {
        Ok(data)
    }
}

pub(crate) fn run(nodes: u64, seed: u64) -> Spread {
    let began = std::time::Instant::now();
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    let spread =
        tokio::task::LocalSet::new().block_on(&runtime.expect("a runtime"), spread(nodes, seed));
    Spread { took: began.elapsed(), ..spread }
}

async fn spread(nodes: u64, seed: u64) -> Spread {
    let mut state = seed;
    let mut anybody = move || {
        state = state.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
        (state >> 33) % nodes
    };
    let address = |node: u64| Multiaddr::from(Protocol::Memory(seed * nodes + node));
    let mut swarms: Vec<_> = (0..nodes).map(|node| swarm(address(node))).collect();
    for (node, swarm) in (0..).zip(&mut swarms) {
        let others = std::iter::repeat_with(&mut anybody).filter(|other| *other != node);
        others
            .take(DIALS)
            .for_each(|other| swarm.dial(address(other)).expect("an address in memory"));
    }
    // The number of deliveries, and the time of the latest.
    let heard = Rc::new(Cell::new((0, Instant::now())));
    let authors: Vec<_> = swarms.into_iter().map(|swarm| drive(swarm, Rc::clone(&heard))).collect();
    for _ in 0..HEARTBEATS {
        sleep(Duration::from_secs(1)).await;
        #[expect(clippy::disallowed_methods, reason = "heartbeats follow the real clock")]
        std::thread::sleep(Duration::from_secs(1));
    }
    sleep(Duration::from_secs(1)).await;
    PAYLOADS.store(0, Ordering::Relaxed);
    let mut slowest = Duration::ZERO;
    for n in 0..ENTRIES {
        let (author, written) = (if n % 2 == 0 { n as u64 % 6 } else { anybody() }, Instant::now());
        authors[author as usize].send(n.to_le_bytes().to_vec()).expect("it runs");
        sleep(Duration::from_secs(2)).await;
        slowest = slowest.max(heard.get().1 - written);
    }
    let (needed, (had, _)) = (ENTRIES as u64 * (nodes - 1), heard.get());
    if had < needed {
        println!("libp2p-gossipsub, seed {seed}: {} entries were missed", needed - had);
    }
    let payloads = 1_000.0 * PAYLOADS.load(Ordering::Relaxed) as f64 / had as f64;
    Spread { payloads, slowest_ms: slowest.as_secs_f64() * 1_000.0, ..Spread::default() }
}

fn topic() -> IdentTopic {
    IdentTopic::new("news")
}

fn swarm(address: Multiaddr) -> Swarm<Behaviour<Counted>> {
    let key = Keypair::generate_ed25519();
    let transport = MemoryTransport::default()
        .map(|connection, _| delayed(connection.compat()).compat())
        .upgrade(Version::V1)
        .authenticate(libp2p_plaintext::Config::new(&key))
        .multiplex(libp2p_yamux::Config::default());
    let config = ConfigBuilder::default()
        .validation_mode(ValidationMode::Anonymous)
        .message_id_fn(|message| MessageId::new(&message.data))
        .build();
    let behaviour = Behaviour::new_with_transform(
        MessageAuthenticity::Anonymous,
        config.expect("its defaults"),
        Counted,
    );
    let mut behaviour = behaviour.expect("nothing is signed");
    behaviour.subscribe(&topic()).expect("any topic will do");
    let config =
        Config::with_tokio_executor().with_idle_connection_timeout(Duration::from_secs(3_600));
    let mut swarm = Swarm::new(transport.boxed(), behaviour, key.public().to_peer_id(), config);
    swarm.listen_on(address).expect("an address of its own");
    swarm
}

/// Runs a node, which publishes every payload sent to the returned channel.
fn drive(
    mut swarm: Swarm<Behaviour<Counted>>,
    heard: Rc<Cell<(u64, Instant)>>,
) -> mpsc::UnboundedSender<Vec<u8>> {
    let (write, mut written) = mpsc::unbounded_channel();
    tokio::task::spawn_local(async move {
        loop {
            tokio::select! {
                Some(entry) = written.recv() => drop(swarm.behaviour_mut().publish(topic(), entry).expect("it has peers")),
                event = swarm.select_next_some() => if let SwarmEvent::Behaviour(Event::Message { .. }) = event {
                    heard.set((heard.get().0 + 1, Instant::now()));
                },
            }
        }
    });
    write
}

/// Wraps a connection so that incoming data is delayed by one hop's latency.
fn delayed(connection: impl AsyncReadExt + AsyncWriteExt + Send + 'static) -> DuplexStream {
    let (near, far) = tokio::io::duplex(1 << 16);
    let ((mut comes, mut goes), (mut said, mut arrives)) =
        (tokio::io::split(connection), tokio::io::split(far));
    let (send, mut under_way) = mpsc::unbounded_channel();
    tokio::spawn(async move { tokio::io::copy(&mut said, &mut goes).await });
    tokio::spawn(async move {
        let mut bytes = [0; 1_024];
        while let Ok(count @ 1..) = comes.read(&mut bytes).await {
            let _ = send
                .send((Instant::now() + Duration::from_millis(WAY_MS), bytes[..count].to_vec()));
        }
    });
    tokio::spawn(async move {
        while let Some((at, bytes)) = under_way.recv().await {
            sleep_until(at).await;
            arrives.write_all(&bytes).await?;
        }
        io::Result::Ok(())
    });
    near
}
