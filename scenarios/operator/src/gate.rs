//! What a simulated program and its watchdog exchange.

use serde_json::{Value, json};
use tokio::io::{AsyncWriteExt, WriteHalf};
use tokio::net::TcpStream as Socket;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

pub const EXITED: &str = "it exited with code 0";

/// What the node has told the watchdog.
#[derive(Default)]
pub struct Commands {
    /// The number of the last commit that was answered, and whether it is replicated.
    pub synced: (u64, bool),
    pub stop_at: Option<Instant>,
    pub is_disconnected: bool,
    pub orders: Vec<Order>,
}

#[derive(Clone, Copy)]
pub enum Order {
    /// Start the program that is held for its release command.
    Begin,
    /// Run the release command or a job, under this number.
    Run(u64),
    /// Replicate the directories, for a reply that waits for them.
    Capture,
    Stop,
}

/// The program's side of the watchdog.
pub struct Gate {
    events: WriteHalf<Socket>,
    commands: watch::Receiver<Commands>,
    commits: u64,
    orders_taken: usize,
}

impl Gate {
    pub fn new(events: WriteHalf<Socket>, commands: watch::Receiver<Commands>) -> Gate {
        Gate { events, commands, commits: 0, orders_taken: 0 }
    }

    pub async fn send(&mut self, event: Value) {
        let _ = self.events.write_all(format!("{event}\n").as_bytes()).await;
    }

    /// Waits for the replicas of the database with this index. Returns whether the commit succeeds.
    pub async fn commit(&mut self, database: usize) -> bool {
        self.commits += 1;
        let number = self.commits;
        self.send(json!({ "syncs": [number, database] })).await;
        let answer = self.commands.wait_for(|it| it.synced.0 == number || it.is_disconnected).await;
        answer.is_ok_and(|it| it.synced == (number, true))
    }

    pub fn has_node(&self) -> bool {
        !self.commands.borrow().is_disconnected
    }

    /// Waits for the next order. That to stop is returned once the program has had the time for it.
    pub async fn next(&mut self) -> Order {
        let taken = self.orders_taken;
        let has_order = |it: &Commands| it.stop_at.is_some() || it.orders.len() > taken;
        let stop_at = self.commands.wait_for(has_order).await.map(|it| it.stop_at);
        if let Some(stop_at) = stop_at.expect("the watchdog outlives its program") {
            sleep_until(stop_at).await;
            return Order::Stop;
        }
        self.orders_taken += 1;
        self.commands.borrow().orders[taken]
    }

    /// Reports the end of a command.
    pub async fn ran(&mut self, number: u64, is_ok: bool) {
        self.send(json!({ "ran": [number, { "Ok": { "Code": i32::from(!is_ok) } }] })).await;
    }

    /// Reports that the replicas have all that the program has written to its directories.
    pub async fn captured(&mut self) {
        self.send("captured".into()).await;
    }

    pub async fn started(&mut self) {
        // No real process has this id, so the node's signals reach nothing.
        self.send(json!({ "started": i32::MAX })).await;
    }
}
