//! `quorate app explain`

use std::io::{self, Write};

use quorate_core::apps::placement::{Reason, awaits, explain};
use quorate_core::apps::values::Name;
use quorate_core::machine::WallTime;

use crate::app::{Apps, missing};
use crate::client::text::{column, plain};
use crate::date::now_ms;
use crate::declaration::prelude::*;

pub(super) const DECLARATION: Declaration = declare::<Explain>()
    .commands(&[sends::<Explain>("app explain", &["quorate app explain shop"])])
    .routes(&[get("/v1/apps/{name}/placement", "explainApp", Permission::ReadAll)
        .summary("Get each node's score for an application")
        .derived::<Explain>()
        .responds(Response::List)]);

/// Explain an application's placement: each node's scheduling score and the reasons for it
#[derive(Clone, Debug, Args, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Explain {
    /// The application's name
    name: Name,
}

impl Operation for Explain {
    const FAMILY: Family = Family::App;
    const NAME: &str = "explain";
    type Reply = JudgedDoc;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<JudgedDoc>) -> Result<(), Failure> {
        let apps = Apps::new(context);
        let name = &self.name;
        let view = apps.view().await?;
        view.app(name).ok_or_else(|| missing(name))?;

        let waits = awaits(&view, name, WallTime(now_ms()));
        for judged in explain(&view, name) {
            let (node, score, mut reasons) = (judged.node, judged.score, judged.reasons);
            if let Some((_, window, _)) = waits.filter(|(to, ..)| *to == node) {
                let text = format!(
                    "the application will move to this node during the maintenance window \
                     {window} UTC, and stays where it is until then"
                );
                reasons.push(Reason { bars: false, points: 0, text });
            }
            let node = node.to_string();
            replies.send(JudgedDoc { node, score, reasons }).await?;
        }
        Ok(())
    }
}

/// One node's placement score, with the reasons for it.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "PlacementScore")]
struct JudgedDoc {
    node: String,
    /// The score, or `None` if the node is not eligible.
    score: Option<i64>,
    reasons: Vec<Reason>,
}

impl Document for JudgedDoc {
    const TAGS: Tags<'static> = Tags::answer("app", "judged");
}

impl Show for JudgedDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let JudgedDoc { node, score, reasons } = self;
        let score = score.map_or("not eligible".to_owned(), |score| format!("{score} points"));
        writeln!(out, "{}  {score}", column(node))?;
        for reason in reasons {
            let points = if reason.bars { "no".to_owned() } else { format!("{:+}", reason.points) };
            writeln!(out, "    {points:>14}  {}", plain(&reason.text))?;
        }
        Ok(())
    }
}
