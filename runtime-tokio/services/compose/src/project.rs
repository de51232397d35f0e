//! Converts a whole Compose file.

use std::collections::BTreeMap;
use std::mem;
use std::path::Path;

use crate::draft::{Application, Draft, Refusal, Validate};
use crate::error::{Error, Located, Problem};
use crate::interpolate::Scope;
use crate::note::{FLATTEN, Note, NoteKind, Notes};
use crate::selection::{self, Service};
use crate::source::{Options, Source};
use crate::volumes::{Declarations, Mount};
use crate::yaml::{self, Node};
use crate::{environment, health, network, ports, replication, service, text};

/// Maximum number of mounts of all services. Each is compared with all others.
const MAX_MOUNTS: usize = 2_048;

/// The result of a conversion.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Conversion {
    /// The applications, each after its dependencies.
    pub applications: Vec<Application>,
    /// The notes that concern no single application.
    pub notes: Vec<Note>,
}

/// A service during its conversion.
struct Member<'a> {
    service: Service,
    draft: Draft<'a>,
    networks: Vec<String>,
}

/// Converts a Compose file. It writes nothing. Each definition has passed `validate`.
///
/// # Errors
///
/// Fails if the Compose file or one of its dotenv files cannot be read or is invalid.
pub fn convert(options: &Options, validate: Validate<'_>) -> Result<Conversion, Error> {
    let in_file = |located: Located| located.in_file(&options.file);
    let mut notes = Notes::default();
    let mut root = yaml::parse(&text::read(&options.file)?).map_err(in_file)?;
    let mut source = Source::new(options, &mut notes)?;
    interpolate(&mut root, &mut source, &mut notes).map_err(in_file)?;
    let networks = root.take_map("networks").map_err(in_file)?;
    let mut members = members(&mut root, &source, validate, &mut notes).map_err(in_file)?;
    let drafts = members.iter_mut().map(|it| (&mut it.draft, &it.networks[..])).collect();
    network::connect(drafts, &networks, &source, &mut notes).map_err(in_file)?;
    // Compose ignores it too.
    root.take("version");
    notes.leftovers(root);
    report_override(&options.file, &mut notes);
    if let Some(files) = source.variables.get("COMPOSE_FILE") {
        notes.add(NoteKind::LeftOut, format!("COMPOSE_FILE={files}: {FLATTEN}"));
    }
    // A service that has exceeded the limit may have been left out for that.
    source.budget.check(1).map_err(in_file)?;
    let notes = notes.into_sorted(1).map_err(in_file)?;
    let mut applications = Vec::new();
    for Member { mut service, mut draft, .. } in members {
        environment::convert(&mut service.node, &source, &mut draft)?;
        if let Some(variable) = &options.project_variable
            && let Err(why) = draft.try_set(&format!("env.{variable}"), source.project.as_str())
        {
            draft.note(NoteKind::LeftOut, format!("the variable `{variable}`: {why}"));
        }
        draft.notes.leftovers(service.node);
        applications.push(draft.finish(&notes).map_err(in_file)?);
    }
    Ok(Conversion { applications, notes })
}

fn interpolate(root: &mut Node, source: &mut Source<'_>, notes: &mut Notes) -> Result<(), Located> {
    let mut expand = |node: &mut Node, source: &Source<'_>| {
        let layers = [&source.variables];
        let mut scope = Scope::new(&layers);
        node.interpolate(&mut scope).map(|()| notes.unset_variables(&scope.unset))
    };
    // The other values can refer to the project's name.
    let mut name = root.take("name").unwrap_or_default();
    expand(&mut name, source)?;
    source.name_project(name.as_text());
    expand(root, source)
}

/// Converts all of each service but its network and its variables.
fn members<'a>(
    root: &mut Node,
    source: &'a Source<'_>,
    validate: Validate<'a>,
    notes: &mut Notes,
) -> Result<Vec<Member<'a>>, Located> {
    let services = root.take_map("services")?;
    if !services.is_map() && root.get("include").is_none() {
        return Err(Located(1, Problem::NoServices));
    }
    let declarations = Declarations::take(root, source, notes)?;
    let mut members = Vec::new();
    for mut service in selection::select(services, source, notes)? {
        match begin(&mut service, source, validate)? {
            Ok(draft) => members.push(Member { service, draft, networks: Vec::new() }),
            Err(why) => selection::left_out(&service, &why.to_string(), notes),
        }
    }
    let names: BTreeMap<String, String> =
        members.iter().map(|it| (it.service.key.clone(), it.service.name.clone())).collect();
    let mut mounts: Vec<(String, Vec<Mount>)> = Vec::new();
    for Member { service, draft, networks } in &mut members {
        service::convert(&mut service.node, draft)?;
        *networks = network::convert(&mut service.node, draft)?;
        health::convert(&mut service.node, draft)?;
        ports::convert(&mut service.node, draft)?;
        wait_for(&service.dependencies, &names, draft);
        draft.check_budget()?;
        mounts
            .push((draft.name.clone(), declarations.mounts(&mut service.node, &mut draft.notes)?));
        if mounts.iter().map(|(_, own)| own.len()).sum::<usize>() > MAX_MOUNTS {
            return Err(Located(service.node.line, Problem::TooLarge(MAX_MOUNTS, "mounts")));
        }
    }
    mount(&mut members, &mounts, &declarations);
    Ok(members)
}

/// Converts each member's `mounts`. Of those that share a network, only one has replicated data.
fn mount(
    members: &mut [Member<'_>],
    mounts: &[(String, Vec<Mount>)],
    declarations: &Declarations<'_>,
) {
    let mut ranked: Vec<_> = members.iter_mut().zip(mounts).collect();
    ranked.sort_by_key(|(member, _)| replication::rank(&member.draft));
    let mut leader = None;
    for (Member { draft, networks, .. }, (name, own)) in ranked {
        let others = mounts.iter().filter(|(other, _)| other != name);
        let others = others.flat_map(|(other, all)| all.iter().map(move |it| (&**other, it)));
        let others: Vec<_> = others.collect();
        let is_connected = !networks.is_empty();
        replication::convert(own, &others, leader.filter(|_| is_connected), declarations, draft);
        if is_connected && draft.has_data() {
            leader = Some(name.as_str());
        }
    }
}

/// Returns a definition with only a name and an image, or else why there can be none.
fn begin<'a>(
    service: &mut Service,
    source: &'a Source<'_>,
    validate: Validate<'a>,
) -> Result<Result<Draft<'a>, Refusal>, Located> {
    let Service { key, name, node, notes, .. } = service;
    let build = node.take("build");
    let built = build.as_ref().map(|_| format!("{}-{}", source.project, key.to_lowercase()));
    let Some(image) = node.take_text("image")?.or(built) else {
        return Ok(Err(Refusal::NoImage));
    };
    if let Some(build) = build {
        let why = format!("run `docker compose build`, and put the image `{image}` on each node");
        notes.left_out(&build, &why);
    }
    if !name.eq_ignore_ascii_case(key) {
        let message =
            format!("the service `{key}` is named `{name}`: change any address that has it");
        notes.add(NoteKind::ToDo, message);
    }
    Ok(Draft::new(name, &image, mem::take(notes), validate, &source.budget, node.line))
}

fn wait_for(dependencies: &[String], names: &BTreeMap<String, String>, draft: &mut Draft<'_>) {
    for key in dependencies {
        let name = names.get(key).ok_or(Refusal::NotConverted);
        if let Err(why) = name.and_then(|name| draft.try_extend("after", vec![name.clone()])) {
            draft.note(NoteKind::LeftOut, format!("the dependency on `{key}`: {why}"));
        }
    }
}

/// Reports a file that Compose would merge into this one.
fn report_override(file: &Path, notes: &mut Notes) {
    for extension in ["override.yaml", "override.yml"] {
        let path = file.with_extension(extension);
        if path.exists() {
            notes.add(NoteKind::LeftOut, format!("{}: {FLATTEN}", path.display()));
        }
    }
}
