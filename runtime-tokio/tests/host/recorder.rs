//! The flight recorder and the invariant checks of a real host, with a small machine that can fail.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use bytes::Bytes;
use quorate_capsule::{Capsule, Observed, Recordable, Verdict, catch, player, recorder};
use quorate_core::machine::{Cx, Effects, Input, Machine, Never, Time};
use quorate_runtime_tokio::host::delegate::{Actions, Delegate};
use quorate_runtime_tokio::host::{self, FlightRecorder, HostError, Running, Settings, Setup};
use quorate_runtime_tokio::net::TokioNet;
use quorate_runtime_tokio::net::frame::{Codec, Lane, WireError};
use quorate_runtime_tokio::net::shared_listener::Rooms;
use serde::{Deserialize, Serialize};

use crate::support::{HUNG, identity, memory};

const LIMIT_BYTES: u64 = 2_000;

/// An account that reports its balance. With `FEE`, it is a later version that charges for
/// deposits of 7.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Account<const FEE: i64 = 0> {
    balance: i64,
    noise: u64,
}

impl<const FEE: i64> Machine for Account<FEE> {
    type Message = Never;
    type Record = Never;
    type Command = i64;
    type Event = i64;

    fn restore(&mut self, _: Never) {}

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        self.noise ^= cx.entropy ^ cx.now.0 ^ cx.wall.0;
        if let Input::Command(amount) = input {
            assert!(amount != 0, "an empty deposit at a balance of {}", self.balance);
            self.balance += if amount == 7 { amount - FEE } else { amount };
            fx.emit(self.balance);
        }
    }

    fn deadline(&self) -> Option<Time> {
        None
    }

    fn check_cheap(&self) {
        assert!(self.balance >= 0, "the account is overdrawn");
    }
}

impl<const FEE: i64> Recordable for Account<FEE> {
    const NAME: &'static str = "account";

    fn describe(&self) -> Vec<(&'static str, String)> {
        vec![("balance", self.balance.to_string())]
    }
}

/// The delegate and codec of a machine without messages and records.
#[derive(Clone, Debug)]
struct Unused;

impl Delegate for Unused {
    type Machine = Account;
    fn event(&mut self, _: i64, _: &mut Actions<'_, Account>) {}
}

impl Codec<Account> for Unused {
    fn encode_message(&self, _: &Never, _: &mut Vec<u8>) {}
    fn decode_message(&self, _: Bytes) -> Result<Never, WireError> {
        Err(WireError("unexpected message".into()))
    }
    fn encode_record(&self, _: &Never, _: &mut Vec<u8>) {}
    fn decode_record(&self, _: Lane, _: Bytes) -> Result<Never, WireError> {
        Err(WireError("unexpected record".into()))
    }
}

/// Starts a host, with a recorder if there is a `panic_file`, and deposits `amounts`.
async fn start(panic_file: Option<&Path>, amounts: &[i64]) -> Running<Unused> {
    let setup = Setup {
        machine: Account::default(),
        delegate: Unused,
        net: TokioNet,
        rooms: Rooms::default(),
        codec: Unused,
        identity: identity(1),
        storage: memory(),
        journal: None,
        settings: Settings::default(),
    };
    let recorder = panic_file
        .map(|file| FlightRecorder { recorder: recorder(LIMIT_BYTES), panic_file: file.into() });
    let running = host::start_recording(setup, recorder).await.unwrap();
    for amount in amounts {
        running.handle().command(*amount).await.unwrap();
    }
    running
}

#[tokio::test]
async fn a_panic_leaves_a_private_capsule_that_reproduces_it() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("panic.capsule");
    let mut running = start(Some(&file), &[[1; 1_000].as_slice(), &[0]].concat()).await;
    assert!(matches!(running.stopped().await, Err(HostError::Panicked(_))));
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert!(file.metadata().unwrap().len() < LIMIT_BYTES + 300, "the window is bounded");

    let capsule = Capsule::read(std::fs::read(&file).unwrap()).unwrap();
    assert!(capsule.header().discarded > 0);
    let (mut player, mut last) = (player::<Account>(capsule).unwrap(), String::new());
    while player.verdict().is_none() {
        player.step(catch, &mut |_, observed| {
            if let Observed::Command(command) = observed {
                last = format!("{command:?}");
            }
        });
    }
    assert_eq!(last, "0");
    assert_eq!(player.finish(), Verdict::Panic("an empty deposit at a balance of 1000".into()));
}

#[tokio::test]
async fn a_replay_names_the_first_step_that_differs() {
    let dir = tempfile::tempdir().unwrap();
    let running = start(Some(&dir.path().join("panic.capsule")), &[1, 2, 7, 3]).await;
    let capsule = Capsule::read(running.handle().capture().await.unwrap().unwrap()).unwrap();
    assert_eq!(player::<Account>(capsule.clone()).unwrap().finish(), Verdict::Same);

    let mut changed = player::<Account<1>>(capsule).unwrap();
    assert!(matches!(changed.finish(), Verdict::Differs(_)));
    assert_eq!(changed.steps(), 4, "the start, and three deposits");
}

#[tokio::test]
async fn a_host_without_a_recorder_still_checks_invariants() {
    let mut running = start(None, &[]).await;
    let handle = running.handle();
    assert_eq!(handle.capture().await, Ok(None));
    let overdraw = async {
        while handle.command(-1).await.is_ok() {}
        running.stopped().await
    };
    let stopped = tokio::time::timeout(HUNG, overdraw).await.unwrap();
    assert!(stopped.unwrap_err().to_string().contains("the account is overdrawn"));
}
