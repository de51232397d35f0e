//! Links an application to other clusters, and unlinks it. The supervisors act on the record.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use quorate_apps::definition::Definition;
use quorate_apps::record::App;
use quorate_apps::values::{Mode, Name};
use quorate_apps::zone::witness::Terms;
use quorate_apps::zone::{Gate, Zone, ZoneAnnouncement, ZoneId};
use quorate_cluster::client::Connection;

use crate::{Error, Refusal, Registry};

/// Lets other zones follow the application. Returns the secret for their tickets, which is `new_secret`
/// unless it already has one.
pub async fn invite<C: Connection, E>(
    registry: &Registry<C>,
    name: &Name,
    own: ZoneId,
    new_secret: &str,
) -> Result<String, Error<E>> {
    let link = |existing: Option<App>, _| {
        let mut app = existing.ok_or(Refusal::Missing)?;
        check_followable(&app.definition)?;
        if app.zone.get_or_insert_with(|| Zone::new(own, new_secret.into())).is_witness() {
            return Err(Refusal::OnlyWitness.into());
        }
        Ok(app)
    };
    let app = registry.replace_app(name, link).await?;
    Ok(app.zone.expect("the application was just linked").secret)
}

/// A ticket, and the answer of the zone that has issued it.
#[derive(Clone, Debug)]
pub struct Invitation {
    /// The application.
    pub name: Name,
    /// The secret of its zones.
    pub secret: String,
    /// The issuing zone's endpoints.
    pub gates: Vec<Gate>,
    /// Its status.
    pub announcement: ZoneAnnouncement,
    /// Its definition, unless this version cannot read that.
    pub definition: Option<Definition>,
}

/// Registers the application of another zone in the zone `own`: as a standby or, with `witness`, as a witness
/// on those terms. The operator may supply a `definition` for this zone.
pub async fn follow<C: Connection, E>(
    registry: &Registry<C>,
    own: ZoneId,
    invitation: Invitation,
    definition: Option<Definition>,
    witness: Option<Terms>,
) -> Result<(), Error<E>> {
    let Invitation { name, secret, gates, announcement, definition: theirs } = invitation;
    if announcement.zone == own {
        return Err(Refusal::OwnTicket.into());
    }
    let definition = definition.or_else(|| theirs.clone()).ok_or(Refusal::ZoneIsTooNew)?;
    definition.check().map_err(|why| Refusal::InvalidDefinition(why.to_string()))?;
    check_followable(&definition)?;
    if let (Some(settings), Some(_)) = (&definition.zones, witness) {
        settings.check_witness().map_err(|why| Refusal::Unsupported(why.to_string()))?;
    }
    if definition.name != name {
        return Err(Refusal::OtherName(definition.name).into());
    }
    theirs.map_or(Ok(()), |theirs| check_same_data(&definition, &theirs))?;
    // As a standby, an application of this name would have its databases replaced.
    let (_, previous, build) = registry.app(&name).await?;
    if previous > 0 {
        return Err(Refusal::AlreadyDefined.into());
    }
    let supported = definition.check_supported(&registry.view().await?, &[]);
    supported.map_err(|why| Refusal::Unsupported(why.to_string()))?;
    let mut zone = Zone::new(own, secret);
    // With the other zone's claim, this one does not take itself for the primary.
    zone.claim = announcement.claim;
    zone.began = announcement.began;
    // The ticket has the cluster's ID, which `cluster recover` changes. The zone keeps its own.
    zone.gates.insert(announcement.zone, gates);
    if let Some(terms) = witness {
        zone = zone.witnessing(terms);
    }
    let app = App { definition, build, stopped: false, moved: None, zone: Some(zone) };
    Ok(registry.put_app(&app, previous).await?)
}

/// Unlinks the primary zone from the others.
pub async fn part<C: Connection, E>(registry: &Registry<C>, name: &Name) -> Result<(), Error<E>> {
    let unlink = |existing: Option<App>, _| {
        let app = existing.ok_or(Refusal::Missing)?;
        // An unlinked application runs here, so it must be known to run nowhere else.
        match &app.zone {
            None => Err(Refusal::NoOtherZones.into()),
            Some(zone) if zone.gives.is_some() => Err(Refusal::HandoverInProgress.into()),
            Some(zone) if zone.owns() => Ok(App { zone: None, ..app }),
            Some(_) => Err(Refusal::NotPrimaryZone.into()),
        }
    };
    registry.replace_app(name, unlink).await.map(drop)
}

fn check_followable(definition: &Definition) -> Result<(), Refusal> {
    if definition.artifact.is_some() {
        return Err(Refusal::HasArtifact);
    }
    if definition.mode == Mode::Singleton { Ok(()) } else { Err(Refusal::NotSingleton) }
}

/// After a promotion, the program would lack any data that only one of the definitions has.
fn check_same_data(own: &Definition, theirs: &Definition) -> Result<(), Refusal> {
    let (setting, part) = if own.files != theirs.files {
        ("`files`", "paths")
    } else if !own.volume.keys().eq(theirs.volume.keys()) {
        ("volumes", "names")
    } else if !own.database.keys().eq(theirs.database.keys()) {
        ("databases", "names")
    } else {
        return Ok(());
    };
    Err(Refusal::DataDiffers { setting, part })
}
