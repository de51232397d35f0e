//! What `quorate debug capture` saves.

use bytes::Bytes;

use crate::declaration::prelude::*;

/// Size of the pieces in which a capsule is sent, in bytes.
const PIECE_BYTES: usize = 256 << 10;

pub(super) const DECLARATION: Declaration =
    declare::<Capture>().routes(&[get("/v1/debug/capsule", "capture", Permission::Owner)
        .summary("Download the flight recorder's capsule")
        .downloads(|_| Ok(Capture.into()))
        .cli(&["debug capture"])]);

/// Sends the flight recorder's capsule, in pieces.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Capture;

impl Operation for Capture {
    const FAMILY: Family = Family::Plain;
    const NAME: &str = "capture";
    type Reply = Nothing;

    // It changes nothing, but is audited because it discloses data and store keys.
    fn properties(&self) -> Properties<'_> {
        read().online().audited("capture capsule", "")
    }

    async fn run(self, context: Context<'_>, replies: &Replies<Nothing>) -> Result<(), Failure> {
        let capsule = context.handles.node.capture().await?.ok_or_else(|| {
            let message = "the flight recorder is off: restart the node with `--flight-recorder 64MB`, \
                           or set `flight_recorder` in quorate.toml";
            Failure::refused(message)
        })?;

        let capsule = Bytes::from(capsule);
        for piece in capsule.chunks(PIECE_BYTES) {
            replies.send_piece(capsule.slice_ref(piece)).await?;
        }
        Ok(())
    }
}
