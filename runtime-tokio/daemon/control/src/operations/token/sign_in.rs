//! The code in a link to the console.

use std::io::{self, Write};

use crate::declaration::prelude::*;
use crate::owner::sign_in_link;
use crate::token::owner_of;

pub(super) const DECLARATION: Declaration = declare::<SignIn>();

/// Creates a code that the console exchanges for `token`, or else for the owner's rights.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SignIn {
    pub token: Option<String>,
}

impl Operation for SignIn {
    const FAMILY: Family = Family::Token;
    const NAME: &str = "sign_in";
    type Reply = SignInDoc;

    fn properties(&self) -> Properties<'_> {
        read().online()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<SignInDoc>) -> Result<(), Failure> {
        let (url, code) = owner_of(context.handles)?.create_code(self.token)?;
        replies.send(SignInDoc { url, code }).await
    }
}

/// The node's URL on its own machine, and a code that signs in once.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct SignInDoc {
    pub url: String,
    pub code: String,
}

impl Document for SignInDoc {
    const TAGS: Tags<'static> = Tags::answer("token", "sign_in");
}

impl Show for SignInDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        writeln!(out, "{}", sign_in_link(&self.url, &self.code))
    }
}
