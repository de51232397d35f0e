//! Withdraws a switchover request that has timed out. Its command normally does that, but may have
//! been interrupted, and until then the program runs in neither zone.

use quorate_apps::record::App;
use quorate_apps::zone::{SwitchoverRequest, Zone};
use quorate_machine::Time;

use super::exchange::ZoneUpdate;
use super::{HANDOVER_MS, HEARTBEAT_MS};
use crate::io::Io;

/// Time by which a running command is first to cancel, and so reports the cause, in milliseconds.
const MARGIN_MS: u64 = 5_000;

#[derive(Clone, Debug, Default)]
pub(super) struct Expiry {
    /// The pending request, and when this node withdraws it.
    pending: Option<(SwitchoverRequest, Time)>,
    update: Option<ZoneUpdate>,
}

impl Expiry {
    pub(super) fn poll(&mut self, io: &mut Io<'_>, app: Option<&App>) {
        bug!(abandoned_switchover_never_expires => return);
        let request = app.and_then(|app| app.zone.as_ref()?.wish());
        if self.pending.map(|(pending, _)| pending) != request {
            let stop_ms = app.map_or(0, |app| app.definition.stop_within.0);
            let until = io.now().after_ms(HANDOVER_MS + stop_ms + MARGIN_MS);
            *self = Expiry { pending: request.map(|request| (request, until)), update: None };
        }
        let Some((request, until)) = &mut self.pending else { return };
        let Some(update) = &mut self.update else {
            self.update = io.reached(*until).then(|| ZoneUpdate::start(io));
            return;
        };
        let withdraw = |zone: &mut Zone| {
            if zone.wish() == Some(*request) {
                zone.call_off();
            }
        };
        if update.poll(io, withdraw).is_some() {
            (self.update, *until) = (None, io.after_ms(HEARTBEAT_MS));
        }
    }
}
