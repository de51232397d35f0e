//! The standard input of `quorate exec` and `app migrate`.

use quorate_app_host::instances::exec::PIECE_BYTES;

use crate::app::Apps;
use crate::declaration::prelude::*;

pub(super) const DECLARATION: Declaration = declare::<Input>().routes(&[post(
    "/v1/executions/{id}/input",
    "feedCommand",
    Permission::Owner,
)
.summary("Write the body to a command's input; an empty one closes it")
.sends(|it| Ok(Input { id: it.segment()?, bytes: Blob(it.body.to_vec()) }.into()))
.takes_bytes()]);

/// Writes to the standard input of a command from [`Exec`](super::Exec). No bytes close it.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Input {
    pub id: u64,
    pub bytes: Blob,
}

impl Operation for Input {
    const FAMILY: Family = Family::App;
    const NAME: &str = "input";
    type Reply = Nothing;

    fn properties(&self) -> Properties<'_> {
        change()
    }

    async fn run(self, context: Context<'_>, _: &Replies<Nothing>) -> Result<(), Failure> {
        let (apps, bytes) = (Apps::new(context), &self.bytes.0[..]);
        let closing = bytes.is_empty().then_some(bytes);
        for piece in bytes.chunks(PIECE_BYTES).chain(closing) {
            if !apps.instances()?.feed(self.id, piece.to_vec()).await {
                return Err(Failure::not_found("that command is no longer running"));
            }
        }
        Ok(())
    }
}
