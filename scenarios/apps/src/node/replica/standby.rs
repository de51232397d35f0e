//! Hosts the standby replica of another zone's database.

use quorate_core::apps::zone::standby::LocalFile;
use quorate_core::machine::NodeId;
use quorate_core::replication::Position;
use quorate_core::replication::local::{Disk, StandbyFile};

use super::SimulatedDatabase;
use super::interface::DatabaseEvent;
use crate::node::disk::{LAST_PART, Owner};

const CLOSED: &str = "the standby replica is not open";

impl SimulatedDatabase {
    pub(super) fn open_standby(&mut self) -> Result<(), String> {
        self.close_standby();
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
        self.disk.owner = Owner::Standby;
        let released = StandbyFile::release(self.standby.take(), &mut self.disk);
        self.close_standby();
        released
    }

    pub(super) fn inspect_standby(&mut self, reads_pages: bool) -> Result<(), String> {
        let is_scrub_due = self.is_scrub_due();
        let file = self.standby.as_mut().ok_or(CLOSED)?;
        if is_scrub_due {
            // The inspection reports what this finds.
            let _ = file.scrub(&mut self.disk, LAST_PART);
        }
        file.inspect(&mut self.disk, reads_pages).inspect_err(|_| self.close_standby())
    }

    pub(super) fn fetch_standby(&mut self, ticket: u64, from: NodeId) {
        match self.standby {
            Some(_) => self.request_pages(ticket, from, true),
            None => self.emit(DatabaseEvent::Fetched { ticket, result: Err(CLOSED.to_owned()) }),
        }
    }

    pub(super) fn apply_standby(&mut self, to: Position, is_lost: bool) -> Result<(), String> {
        let file = self.standby.as_mut().ok_or(CLOSED)?;
        file.apply(&mut self.disk, to, is_lost).map(drop).inspect_err(|_| self.close_standby())
    }

    pub(super) fn answer_standby(&mut self, ticket: u64, result: Result<(), String>) {
        let result = result.and_then(|()| {
            let file = self.standby.as_ref().ok_or(CLOSED)?;
            Ok(LocalFile { changes: file.changes(), checksum: self.disk.checksum() })
        });
        self.emit(DatabaseEvent::Standby { ticket, result });
    }
}
