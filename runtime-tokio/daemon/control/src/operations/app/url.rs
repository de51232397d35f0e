//! `quorate app url`

use std::io::{self, Write};

use quorate_core::apps::values::Name;

use crate::app::{Apps, deployment, missing};
use crate::declaration::prelude::*;

pub(super) const DECLARATION: Declaration = declare::<Url>()
    .commands(&[sends::<Url>("app url", &["quorate app url shop"])])
    .routes(&[get("/v1/apps/{name}/urls", "appUrls", Permission::ReadAll)
        .summary("Get the URLs at which the ingress serves an application")
        .derived::<Url>()]);

/// Print the URLs at which the ingress serves an application, one per line
#[derive(Clone, Debug, Args, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Url {
    /// The application's name
    name: Name,
}

impl Operation for Url {
    const FAMILY: Family = Family::App;
    const NAME: &str = "url";
    type Reply = UrlsDoc;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<UrlsDoc>) -> Result<(), Failure> {
        let name = &self.name;
        let view = Apps::new(context).view().await?;
        let definition = &view.app(name).ok_or_else(|| missing(name))?.definition;

        let urls = deployment::describe(&view, definition).urls;
        if urls.is_empty() {
            let why = match definition.http.as_ref().is_some_and(|http| !http.host.is_empty()) {
                true => "no node runs an ingress for it; see `quorate doctor`",
                false => "it has no host name: set `http.host`, or deploy a stack with `--host`",
            };
            return Err(Failure::not_found(format!("`{name}` has no URL, because {why}")));
        }
        replies.send(UrlsDoc { urls }).await
    }
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "AppUrls")]
struct UrlsDoc {
    urls: Vec<String>,
}

impl Document for UrlsDoc {
    const TAGS: Tags<'static> = Tags::answer("app", "urls");
}

impl Show for UrlsDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        self.urls.iter().try_for_each(|url| writeln!(out, "{url}"))
    }
}
