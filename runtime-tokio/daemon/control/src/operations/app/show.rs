//! `quorate app show`

use std::io::{self, Write};

use quorate_core::apps::definition::Definition;
use quorate_core::apps::values::Name;

use crate::app::{Apps, missing, too_new};
use crate::client::definition;
use crate::client::output::{self};
use crate::declaration::prelude::*;

pub(super) const DECLARATION: Declaration = declare::<Show>()
    .commands(&[sends::<Show>("app show", &["quorate app show shop > shop.toml"])])
    .routes(&[get("/v1/apps/{name}/definition", "showApp", Permission::Owner)
        .summary("Get an application's definition, in a form that `applyApp` accepts")
        .derived::<Show>()]);

/// Print an application's definition in the format that `apply` accepts
#[derive(Clone, Debug, Args, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Show {
    /// The application's name
    pub name: Name,
}

impl Operation for Show {
    const FAMILY: Family = Family::App;
    const NAME: &str = "show";
    type Reply = DefinedDoc;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<DefinedDoc>) -> Result<(), Failure> {
        let apps = Apps::new(context);
        let name = &self.name;
        let found = apps.registry.app(name).await;
        match found.map_err(|error| apps.failed(name.as_str(), &error))? {
            (Some(app), ..) => {
                replies.send(DefinedDoc { definition: Box::new(app.definition) }).await
            }
            (None, 0, _) => Err(missing(name)),
            (None, ..) => Err(too_new(name)),
        }
    }
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "AppDefined")]
pub struct DefinedDoc {
    pub definition: Box<Definition>,
}

impl Document for DefinedDoc {
    const TAGS: Tags<'static> = Tags::answer("app", "defined");
    const IS_VERBATIM: bool = true;
}

impl output::Show for DefinedDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        out.write_all(definition::write(&self.definition).map_err(io::Error::other)?.as_bytes())
    }
}
