//! `quorate peers`

use std::io::{self, Write};

use crate::client::text::{column, short, size};
use crate::declaration::prelude::*;
use crate::protocol::PeerDoc;
use crate::report;

pub(super) const DECLARATION: Declaration = declare::<Peers>()
    .commands(&[sends::<Peers>("peers", &["quorate peers"]).store(StoreOption::Selects)])
    .routes(&[get("/v1/peers", "listPeers", Permission::ReadAll)
        .summary("List the peers and their connections")
        .lists(|_| Ok(Peers.into()))]);

/// List the known peers and their connections
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
pub struct Peers;

impl Operation for Peers {
    const FAMILY: Family = Family::Plain;
    const NAME: &str = "peers";
    type Reply = PeerDoc;

    fn properties(&self) -> Properties<'_> {
        read().with_ids()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<PeerDoc>) -> Result<(), Failure> {
        for peer in report::peers(&context.handles.node).await? {
            replies.send(peer).await?;
        }
        Ok(())
    }
}

impl Document for PeerDoc {
    const TAGS: Tags<'static> = Tags::reply("peer");
}

impl Show for PeerDoc {
    fn show(&self, output: &mut Output) -> io::Result<()> {
        if output.shown() == 1 {
            writeln!(
                output,
                "{}  {:<12}{:<22}{:>8} {:>9}  {:<9}{:>9} {:>9}{:>6}",
                column("node"),
                "state",
                "address",
                "rtt",
                "clock",
                "last sync",
                "in",
                "out",
                "bulk"
            )?;
        }
        let rtt = self.rtt_us.map_or("-".into(), |us| format!("{:.1} ms", us as f64 / 1e3));
        let clock = self.clock_offset_ms.map_or("-".into(), |ms| format!("{ms:+} ms"));
        let (all, bulk) = (self.carried.all(), self.carried.bulk);
        let pages = (bulk.bytes_in + bulk.bytes_out) * 100;
        let bulk = pages.checked_div(all.bytes_in + all.bytes_out);
        writeln!(
            output,
            "{}  {:<12}{:<22}{rtt:>8} {clock:>9}  {:<9}{:>9} {:>9}{:>6}",
            column(&self.node),
            self.state.node_state().as_str(),
            // A secondary store's address has a `/ROOM` suffix after the port.
            self.address.as_deref().and_then(|address| address.split('/').next()).unwrap_or("-"),
            self.last_sync.as_deref().unwrap_or("-"),
            size(all.bytes_in),
            size(all.bytes_out),
            bulk.map_or("-".into(), |percent| format!("{percent} %")),
        )?;
        if let dropped @ 1.. = all.dropped {
            let messages = if dropped == 1 { "message" } else { "messages" };
            writeln!(output, "{}  {dropped} outgoing {messages} dropped", column(""))?;
        }
        if let Some(relay) = &self.relay {
            writeln!(output, "{}  relayed by {}", column(""), short(relay))?;
        }
        self.remarks().iter().try_for_each(|remark| writeln!(output, "{}  {remark}", column("")))
    }
}
