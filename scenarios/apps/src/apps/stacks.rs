//! Good and broken deploys of a stack, which replace its services while its program keeps running.
//!
//! Properties: services start only beside a running program, and under its lock. Without other faults,
//! neither a deploy nor its rollback restarts the program, which stands for the unchanged services. In the
//! end, the services are those of the last good version.

use quorate_core::apps::definition::Definition;
use quorate_core::apps::definition::strategy::Policy;
use quorate_core::apps::record::update::{Phase, Update};
use quorate_core::apps::record::{App, Key, encode};
use quorate_core::apps::stack::{Service, Stack, VOLUME};
use quorate_core::apps::update::{self, Trial};
use quorate_sim::trial::Named;
use quorate_sim::{HostCx, Kind as Harm, Plan, Rng, SimTime, Span, Swarm, ms, scenarios};

use super::kind::{Kind, SINGLE};
use super::operations::Flaw;
use super::plans::begun;
use super::{Act, Apps, Command, Name};

pub(crate) static SCENARIOS: [Named; 2] = scenarios! { "apps", Apps;
    app_stack "a stack gets good and broken versions, and its program is never restarted" ["stack deployed", "services started", "deploy rolled back"];
    app_stack_faults "a stack gets good and broken versions while nodes crash, pause and are partitioned" ["deploy rolled back", "lease ended"];
};

const STACK: Kind = Kind { stack: true, ..SINGLE };
const FLAWS: [Flaw; 4] = [Flaw::Missing, Flaw::Dies, Flaw::Hangs, Flaw::Crashes];
/// How long a new version must be ready. It is longer than one that crashes lasts.
const TRIAL_US: u64 = ms(4_000);

/// Makes `definition` that of a stack. Its image names the version, and any flaw.
pub(super) fn make_stack(definition: &mut Definition, version: u64, flaw: Option<Flaw>) {
    let mut service = Service::default();
    service.image = format!("web:{version}{}", flaw.map_or(String::new(), |it| format!("-{it:?}")));
    let mut stack = Stack::new("PROJECT".parse().expect("a secret's name"));
    stack.services.insert("web".to_owned(), service);
    let volume = serde_json::from_str(r#"{"path":"/stack"}"#).expect("a volume");
    definition.volume.insert(VOLUME.parse().expect("a name"), volume);
    definition.run.clear();
    definition.stack = Some(stack);
    definition.update = Some(Policy::default());
    // Reading it adds the volume's image to its databases.
    *definition = serde_json::from_slice(&encode(definition)).expect("it has been encoded");
    definition.check().expect("it is valid");
}

fn image_of(definition: &Definition) -> String {
    definition.images().next().cloned().unwrap_or_default()
}

fn flaw_of(image: &str) -> Option<Flaw> {
    FLAWS.into_iter().find(|flaw| image.contains(&format!("{flaw:?}")))
}

impl Apps {
    fn put_version(&mut self, app: &App, update: Option<&Update>) {
        let name = &app.definition.name;
        self.registry.put(&Key::App(name.clone()).text(), encode(app), None);
        update.inspect(|it| self.registry.put(&Key::Update(name.clone()).text(), encode(it), None));
    }

    pub(super) fn deploy(&mut self, app: u8, flaw: Option<Flaw>) {
        let records = self.records();
        let name = Apps::name(app);
        // `apply` gives a stopped application no trial.
        let Some(app) = records.app(&name).filter(|it| it.runs()) else { return };
        let revision = self.registry.revision();
        let mut next = app.definition.clone();
        make_stack(&mut next, revision, flaw);
        let applied = update::apply((app, records.update(&name)), &next, revision);
        let (app, update) = applied.expect("the volume stays the same");
        self.put_version(&app, update.as_ref());
    }

    /// Plays the placer's part in a trial, which `node_deploys` has in full.
    pub(super) fn judge_trials(&mut self, cx: &mut HostCx<'_, Self>) {
        if self.kinds != [STACK] || self.outage || cx.rng().below(4) > 0 {
            return;
        }
        let records = self.records();
        let name = Apps::name(0);
        let Some((app, trial)) = records.app(&name).zip(Trial::of(&records, &name)) else { return };
        let is_proven = |it: &super::Program| {
            it.services == image_of(&app.definition)
                && flaw_of(&it.services).is_none()
                && it.ready.is_some_and(|ready| ready.after_us(TRIAL_US) <= cx.now())
        };
        if let Some(why) = trial.failure() {
            cx.mark("deploy rolled back");
            let (app, update) = update::roll_back(app, trial.update, self.registry.revision(), why);
            self.put_version(&app, Some(&update));
        } else if self.programs.iter().any(is_proven) {
            let mut update = trial.update.clone();
            update.phase = Phase::Complete;
            self.put_version(app, Some(&update));
        }
    }

    pub(super) fn start_services(
        &mut self,
        node: usize,
        (run, token): (u64, u64),
        definition: &Definition,
        cx: &mut HostCx<'_, Self>,
    ) {
        let app = definition.name.clone();
        if self.seat(node, &app).map(|(_, granted)| granted) != Some(token) {
            return cx.fail(format!("services must start under their lock: {app} has {token}"));
        }
        // Only a watchdog ends a program without telling a live agent at once.
        let program = self.programs.iter_mut().rfind(|it| it.node == node && it.app == app);
        let Some(program) = program else { return };
        if program.ends.is_some() {
            return cx.fail(format!("services must not start in a stack that stops: {app}"));
        }
        program.services = image_of(definition);
        program.ready = None;
        let flaw = flaw_of(&program.services);
        let takes_us = ms(1 + cx.rng().below(600));
        let lasts_us = match flaw {
            Some(Flaw::Dies) => Some(ms(1 + cx.rng().below(30))),
            Some(Flaw::Crashes) => Some(ms(400 + cx.rng().below(2_600))),
            _ => None,
        };
        if let Some(lasts_us) = lasts_us {
            let why = "`web` keeps exiting".to_owned();
            cx.command_after(takes_us + lasts_us, Command::Broke { app: app.clone(), run, why });
        }
        let result = if flaw == Some(Flaw::Missing) { Err("no image".to_owned()) } else { Ok(()) };
        cx.command_after(takes_us, Command::Ended { app, run, result });
    }

    pub(super) fn has_hung_services(&self, node: usize, app: &Name) -> bool {
        let mut own = self.programs.iter().filter(|it| it.node == node && it.app == *app);
        own.any(|it| flaw_of(&it.services) == Some(Flaw::Hangs))
    }

    pub(super) fn check_services(
        &self,
        definition: &Definition,
        now: SimTime,
    ) -> Result<(), String> {
        let wanted = image_of(definition);
        match self.alive(&definition.name, now).find(|it| it.services != wanted) {
            Some(it) => {
                Err(format!("a stack must run its version: {} is not {wanted}", it.services))
            }
            None if flaw_of(&wanted).is_some() => Err(format!("{wanted} must be rolled back")),
            None => Ok(()),
        }
    }
}

/// Returns a plan whose deploys are at least `apart_ms` apart.
fn deploys(rng: &mut Rng, apart_ms: u64) -> Plan<Act> {
    let mut plan = begun(&[STACK], 90);
    let mut at = 8_000;
    while at < 85_000 {
        let flaw = FLAWS.get(rng.below(6) as usize).copied();
        plan = plan.op(SimTime::ms(at), 0, Act::Deploy(0, flaw));
        at += apart_ms + rng.below(8_000);
    }
    plan
}

/// `quorate deploy` waits for the deploy before it to end.
fn app_stack(seed: u64) -> (Apps, Plan<Act>) {
    let plan = deploys(&mut Rng::stream(seed, "app stack", 0), 12_000);
    (Apps { starts_max: Some(1), ..Apps::new(3, &[STACK]) }, plan)
}

fn app_stack_faults(seed: u64) -> (Apps, Plan<Act>) {
    let mut rng = Rng::stream(seed, "app stack faults", 0);
    let mut plan = deploys(&mut rng, 50);
    let span = |least, most| Span::new(ms(least), ms(most));
    let swarm = Swarm::calm().with(Harm::Crash, span(3_000, 20_000), span(50, 9_000));
    plan.swarm = swarm.with(Harm::Pause, span(3_000, 20_000), span(50, 5_000));
    for _ in 0..8 {
        let at = SimTime::ms(8_000 + rng.below(70_000));
        let node = rng.below(3) as usize;
        let back = at.after_us(ms(100 + rng.below(9_000)));
        plan = match rng.below(3) {
            0 => plan.op(at, node, Act::Cut(true)).op(back, node, Act::Cut(false)),
            1 => plan.op(at, node, Act::Move(0, node)),
            _ => plan.op(at, node, Act::Stop(0, true)).op(back, node, Act::Stop(0, false)),
        };
    }
    (Apps::new(3, &[STACK]), plan)
}
