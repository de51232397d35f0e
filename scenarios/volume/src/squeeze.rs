//! A disk on which something else leaves little space for a while.

use quorate_volume::promise::inviting_notes;
use quorate_volume::retention::Pressure;
use quorate_volume::{Error, Store};

use crate::state::Squeeze;
use crate::system::{Host, Volumes};

/// The room of a disk that is not squeezed, and what the volume uses of it, in bytes.
const ROOM_BYTES: u64 = 1 << 40;
const USED_BYTES: u64 = 1 << 20;

impl Volumes {
    pub(crate) fn squeeze(&mut self, ms: u64, cx: &mut Host<'_>) {
        let node = &mut self.nodes[cx.node()];
        let until = cx.now().after_us(ms * 1_000);
        node.squeeze = Some(Squeeze { until, holds_volume: !cx.rng().one_in(3) });
        node.disk.squeezed_to = Some(cx.rng().below(32_768) >> cx.rng().below(8));

        if node.open.is_none() {
            let budget = cx.rng().any(&[0, 0, 16_384]);
            match Store::shorten_closed(&mut node.disk, budget) {
                Ok(true) => cx.mark("closed history gave way"),
                Ok(false) => {}
                Err(error) => self.fail(&error, cx),
            }
        }
    }

    /// Returns what the disk's account asks of the history.
    pub(crate) fn pressure(&self, cx: &mut Host<'_>) -> Pressure {
        let rounds = if self.nodes[cx.node()].squeeze.is_some() { 8 } else { 200 };
        let shorten_above = cx.rng().one_in(rounds).then_some(0);
        let thin_above = cx.rng().one_in(rounds).then_some(0);
        Pressure { shorten_above, thin_above, ..Pressure::default() }
    }

    /// Exchanges the replicas' rooms, and lets an outdated one discard its contents.
    pub(crate) fn attend_to_space(&mut self, cx: &mut Host<'_>) {
        let node = &mut self.nodes[cx.node()];
        let (now, is_healed) = (cx.now(), cx.view().healed().is_some());
        if node.squeeze.take_if(|squeeze| is_healed || squeeze.until <= now).is_some() {
            node.disk.squeezed_to = None;
        }

        let own = if node.squeeze.is_none_or(|it| it.holds_volume) { ROOM_BYTES } else { 0 };
        let is_new = self.has_journal && self.old_node != Some(cx.node());
        let own = if is_new { inviting_notes(own) } else { own };
        let shared = self.call(cx, |open, io| {
            let limit = open.replica.share_room(io, own, USED_BYTES)?;
            let replica = &open.replica;
            Ok((limit, replica.limiting_peer(), replica.set_aside().count(), replica.lacks_room()))
        });
        let Some((limit, limiting, aside, lacks_room)) = shared else { return };

        if limit < own && limiting.is_none() {
            return cx.fail("a standby that limits the volume must be named");
        }
        if aside > 0 {
            cx.mark("standby set aside");
        }
        if lacks_room {
            self.offer_to_discard(cx);
        }
    }

    fn offer_to_discard(&mut self, cx: &mut Host<'_>) {
        let Some(set) = self.registry.entry.in_sync.clone() else { return };
        let is_member = set.members.contains(&cx.view().id(cx.node()));

        let mut result = Ok(());
        self.call(cx, |open, io| {
            result = open.replica.discard_if_outdated(io, &set);
            result.clone()
        });

        // Even an attempt that was cut short may have recorded the loss.
        self.nodes[cx.node()].has_existed &= result.is_ok();
        if result == Err(Error::Discarded) && is_member {
            cx.fail("a member of the in-sync set must not give its contents up");
        }
    }
}
