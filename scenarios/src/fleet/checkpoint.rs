//! Checks that a long-running node writes a checkpoint from which it can restart, which bounds its
//! log. No run is long enough for one, so a clone of the node is paused and resumed until one is
//! due.

use quorate_core::machine::{Cx, Input, Machine as _, Recorded};
use quorate_core::quorum::signal::{Artifact, Version};
use quorate_core::quorum::{Command, Config, Quorum, Record};
use quorate_sim::{View, require};

use super::{Fleet, FleetRecord, heirs};

/// Number of records between checkpoints, counted across restarts.
const CHECKPOINT_EVERY: u64 = 4_096;

impl Fleet {
    pub(super) fn checkpoints(&self, node: usize, view: &View<'_, Self>) -> Result<(), String> {
        let cx =
            Cx { me: view.id(node), now: view.monotonic(node), wall: view.wall(node), entropy: 0 };
        let mut copy = Quorum::new(self.config(node));
        for (_, written) in view.log(node).iter() {
            if let FleetRecord::Node(record) = written {
                copy.restore(record.clone());
            }
        }
        let mut journal = Recorded::step(&mut copy, cx, Input::Start);
        let due = CHECKPOINT_EVERY - view.log(node).len();
        while (journal.records.len() as u64) < due {
            let command = if copy.kept().is_held() { Command::Resume } else { Command::Hold };
            copy.handle(cx, Input::Command(command), &mut journal);
        }
        let Some(checkpoint @ Record::Checkpoint(_)) = journal.records.get(due as usize) else {
            return Err(format!(
                "a node must write a checkpoint after {CHECKPOINT_EVERY} records: node {node} wrote none"
            ));
        };
        let mut restored = Quorum::new(self.config(node));
        restored.restore(checkpoint.clone());
        let (same, written) = (restored.kept() == copy.kept(), journal.records.len());
        copy.handle(cx, Input::Command(Command::Resume), &mut journal);
        if !same || journal.records.len() > written + 1 {
            return Err(format!(
                "a checkpoint must contain all persistent state and reset the record count: that \
                 of node {node} is incomplete, or another followed immediately"
            ));
        }
        // The operator has replaced the maintainers, and installed a version by hand.
        let version = Version::parse("99.0.0").expect("a valid version");
        let installed = Some((version, Artifact([99; 32])));
        let configured =
            Quorum::new(Config { maintainers: heirs(self.quorum), installed, ..self.config(node) });
        let mut restored = configured.clone();
        restored.restore(Record::Checkpoint(copy.kept().clone().into()));
        let [expected, actual] =
            [&configured, &restored].map(|it| (it.kept().maintainers(), it.kept().installed()));
        require("a checkpoint does not undo newer settings", &expected, &actual)
    }
}
