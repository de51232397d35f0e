//! Hosts the standby replica of another zone's database.

use quorate_core::machine::NodeId;
use quorate_core::replication::Position;
use quorate_core::replication::local::{Disk, StandbyFile};

use super::SimulatedDatabase;
use super::interface::{DatabaseEvent, StandbyState};
use crate::node::disk::{DiskRecord, Owner};

const CLOSED: &str = "the standby replica is not open";

impl SimulatedDatabase {
    pub(super) fn open_standby(&mut self) -> Result<(), String> {
        self.close_standby();
        // The log of this zone's own replica no longer describes the file.
        self.disk.sync(DiskRecord::RemoveDirectory(Owner::Replica));
        self.disk.sync(DiskRecord::MarkStandby);
        self.disk.owner = Owner::Standby;
        let opened = StandbyFile::open(&mut self.disk);
        self.standby = Some(opened.inspect_err(|_| self.close_standby())?);
        Ok(())
    }

    pub(super) fn close_standby(&mut self) {
        if self.disk.owner == Owner::Standby {
            self.end_transfer(None);
            self.disk.release();
            (self.standby, self.disk.owner) = (None, Owner::Replica);
        }
    }

    pub(super) fn release_standby(&mut self) -> Result<(), String> {
        if self.standby.is_none() || !self.disk.is_untouched() {
            // Opening completes a partly applied change.
            self.open_standby()?;
        }
        self.close_standby();
        self.disk.sync(DiskRecord::RemoveDirectory(Owner::Standby));
        Ok(())
    }

    pub(super) fn fetch_standby(&mut self, ticket: u64, from: NodeId) {
        match self.standby {
            Some(_) => self.request_pages(ticket, from, true),
            None => self.emit(DatabaseEvent::Fetched { ticket, result: Err(CLOSED.to_owned()) }),
        }
    }

    pub(super) fn apply_standby(&mut self, to: Position, is_lost: bool) -> Result<(), String> {
        let (file, disk) = (self.standby.as_mut().ok_or(CLOSED)?, &mut self.disk);
        let saved = (file.is_own() && is_lost).then(|| StandbyFile::quarantine(disk)).transpose();
        saved.and_then(|_| file.apply(disk, to)).inspect_err(|_| self.close_standby())
    }

    pub(super) fn answer_standby(&mut self, ticket: u64, result: Result<(), String>) {
        let result = result.and_then(|()| {
            let file = self.standby.as_ref().ok_or(CLOSED)?;
            Ok(StandbyState {
                changes: file.changes(),
                checksum: self.disk.checksum(),
                is_untouched: self.disk.is_untouched(),
            })
        });
        self.emit(DatabaseEvent::Standby { ticket, result });
    }
}
