//! `quorate app usage`

use std::io::{self, Write};

use quorate_core::apps::values::Name;
use quorate_units::format_size;

use super::service::{SERVICE_QUERY, ServiceQuery};
use crate::app::Apps;
use crate::client::text::{column, plain};
use crate::declaration::prelude::*;
use crate::operations::program::StackService;
use crate::protocol::app::AppUsageDoc;
use crate::protocol::deploy::{StackServiceRequest, UsageDoc};

pub(super) const DECLARATION: Declaration = declare::<Usage>()
    .commands(&[runs::<UsageArgs>("app usage", &["quorate app usage shop"])])
    .routes(&[get("/v1/apps/{name}/usage", "appUsage", Permission::ReadAll)
        .summary("Get each instance's processor time and memory in the last ten minutes")
        .lists(|it| Ok(request(it.segment()?, it.query::<ServiceQuery>()?.service)))
        .query(SERVICE_QUERY)]);

/// Returns the processor time and memory of each ready instance.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Usage {
    name: Name,
}

impl Operation for Usage {
    const FAMILY: Family = Family::App;
    const NAME: &str = "usage";
    type Reply = AppUsageDoc;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<AppUsageDoc>,
    ) -> Result<(), Failure> {
        for usage in Apps::new(context).usage(&self.name, None).await? {
            replies.send(usage).await?;
        }
        Ok(())
    }
}

impl Show for AppUsageDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let AppUsageDoc { node, samples, problem, services, .. } = self;
        writeln!(out, "{}  {}", column(node), describe(samples, problem.as_deref()))?;
        services.iter().try_for_each(|(service, samples)| {
            out.row(&[("  ", 0), (service.as_str(), 16)], &format!(" {}", describe(samples, None)))
        })
    }
}

fn describe(samples: &[UsageDoc], problem: Option<&str>) -> String {
    let Some(last) = samples.last() else {
        return problem.map_or("not measured yet".to_owned(), plain);
    };
    let now_and_peak =
        |of: fn(&UsageDoc) -> u64| [of(last), samples.iter().map(of).fold(0, u64::max)];
    let [cpu, peak_cpu] = now_and_peak(|it| it.millicores.div_ceil(10));
    let [memory, peak_memory] =
        now_and_peak(|it| it.memory_bytes.next_multiple_of(1 << 20)).map(format_size);
    format!("{cpu} % of a core (peak {peak_cpu} %), {memory} of memory (peak {peak_memory})")
}

/// Show each instance's use of the processor and of memory, now and in the last ten minutes
#[derive(Args, Debug)]
struct UsageArgs {
    /// The application's name
    name: Name,
    /// Only this service of a Compose stack
    #[arg(long, value_name = "NAME")]
    service: Option<String>,
}

impl Command for UsageArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        client.ask(request(self.name, self.service)).await
    }
}

fn request(name: Name, service: Option<String>) -> Request {
    match service {
        Some(service) => StackService { name, service, ask: StackServiceRequest::Usage }.into(),
        None => Usage { name }.into(),
    }
}
