//! `quorate peers`

use std::io;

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
            let rest = measurements(["rtt", "clock", "last sync", "in", "out", "bulk"]);
            print_row(output, "node", "state", "address", &rest)?;
        }
        let rtt = self.rtt_us.map_or("-".to_owned(), |us| format!("{:.1} ms", us as f64 / 1e3));
        let clock = self.clock_offset_ms.map_or("-".to_owned(), |ms| format!("{ms:+} ms"));
        let (all, bulk) = (self.carried.all(), self.carried.bulk);
        let pages = (bulk.bytes_in + bulk.bytes_out) * 100;
        let bulk = pages.checked_div(all.bytes_in + all.bytes_out);
        let bulk = bulk.map_or("-".to_owned(), |percent| format!("{percent} %"));
        let (received, sent) = (size(all.bytes_in), size(all.bytes_out));
        let last_sync = self.last_sync.as_deref().unwrap_or("-");
        let mut rest = measurements([&rtt, &clock, last_sync, &received, &sent, &bulk]) + "\n";

        let indent = column("");
        if let dropped @ 1.. = all.dropped {
            let messages = if dropped == 1 { "message" } else { "messages" };
            rest += &format!("{indent}  {dropped} outgoing {messages} dropped\n");
        }
        if let Some(relay) = &self.relay {
            rest += &format!("{indent}  relayed by {}\n", short(relay));
        }
        rest.extend(self.remarks().iter().map(|remark| format!("{indent}  {remark}\n")));

        // A secondary store's address has a `/ROOM` suffix after the port.
        let address = self.address.as_deref().and_then(|address| address.split('/').next());
        let state = self.state.node_state().as_str();
        print_row(output, &self.node, state, address.unwrap_or("-"), &rest)
    }
}

fn print_row(
    out: &mut Output,
    node: &str,
    state: &str,
    address: &str,
    rest: &str,
) -> io::Result<()> {
    out.row(&[(column(node).as_str(), 0), ("  ", 0), (state, 12), (address, 22)], rest)
}

fn measurements([rtt, clock, last_sync, received, sent, bulk]: [&str; 6]) -> String {
    format!("{rtt:>8} {clock:>9}  {last_sync:<9}{received:>9} {sent:>9}{bulk:>6}")
}
