//! Service discovery between zones. One node of each zone polls the others for the instances of the
//! [shared](quorate_apps::definition::federation) services, and registers them under its own lease.
//!
//! They are then ordinary entries of the catalogue, so DNS, the Consul API, Prometheus and watches
//! need nothing new. Forwarding queries would make every lookup depend on the link between the
//! zones.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use quorate_apps::record::{App, encode};
use quorate_apps::service::{Instance, Origin, key, read_key};
use quorate_apps::values::Name;
use quorate_apps::zone::ZoneId;
use quorate_cluster::cluster::Read;
use quorate_machine::Time;
use quorate_machine::sorted::SortedMap;

use super::HEARTBEAT_MS;
use super::exchange::Exchange;
use crate::io::{Io, Shared};
use crate::message::{Notice, ZoneReply};
use crate::protocol::{REQUEST_TIMEOUT_MS, RequestKind, ZoneResponse};
use crate::registry::List;

/// A zone's instances are delisted when it has not answered for this many milliseconds. That allows
/// for one endpoint to time out.
const EXPIRY_MS: u64 = 2 * REQUEST_TIMEOUT_MS;
/// Maximum size of the instances that a zone exports, in bytes: about two thousand.
const MAX_EXPORT_BYTES: usize = 768 << 10;

pub(super) fn shared_services(app: &App) -> &[Name] {
    app.definition.zones.as_ref().map_or(&[], |it| &it.services)
}

/// Decodes an instance, unless it was imported.
fn local(record: &[u8]) -> Option<Instance> {
    serde_json::from_slice(record).ok().filter(|it: &Instance| it.origin.is_none())
}

/// Answers a request for all shared instances, or for a connection to one.
#[derive(Clone, Debug)]
pub(super) struct Export {
    list: List,
    /// The key of the instance to connect to.
    target: Option<String>,
}

/// Why another zone's request for services is refused.
#[derive(Debug)]
pub(super) enum ExportError {
    NotShared,
    NoQuorum,
    Stopped,
    TooLarge,
}

impl From<ExportError> for String {
    fn from(error: ExportError) -> String {
        match error {
            ExportError::NotShared => "the service is not in that zone's `zones.services`".into(),
            ExportError::NoQuorum => "this node of the zone has no quorum".into(),
            ExportError::Stopped => "the instance has stopped".into(),
            ExportError::TooLarge => {
                format!(
                    "its shared instances exceed {MAX_EXPORT_BYTES} bytes: share fewer services"
                )
            }
        }
    }
}

impl Export {
    pub(super) fn start(
        io: &mut Io<'_>,
        app: &App,
        target: Option<(Name, String)>,
    ) -> Result<Export, ExportError> {
        let services = shared_services(app);
        if !services.iter().any(|it| target.as_ref().is_none_or(|(service, _)| service == it)) {
            return Err(ExportError::NotShared);
        }
        let target = target.map(|(service, id)| key(&service, &id));
        let (prefixes, read) = match &target {
            Some(key) => ([key.clone().into()].into(), Read::Local),
            // A node without a quorum would keep dead instances listed.
            None => (services.iter().map(|it| key(it, "").into()).collect(), Read::Linearizable),
        };
        Ok(Export { list: List::start(io.port, prefixes, read, REQUEST_TIMEOUT_MS / 2), target })
    }

    pub(super) fn poll(&mut self, io: &mut Io<'_>) -> Option<Result<ZoneReply, ExportError>> {
        let Ok((_, mut items)) = self.list.poll(io.port)? else {
            return Some(Err(ExportError::NoQuorum));
        };
        if let Some(key) = &self.target {
            // As for local calls, registering an address must not make nodes connect to it.
            let instance = items.iter().find(|it| it.key == *key).and_then(|it| local(&it.value));
            let tunnel = instance
                .filter(|it| it.app.is_some())
                .map(|it| ZoneReply::Tunnel(it.address, it.service.port));
            return Some(tunnel.ok_or(ExportError::Stopped));
        }
        items.retain(|it| local(&it.value).is_some());
        if items.iter().map(|it| it.key.len() + it.value.len()).sum::<usize>() > MAX_EXPORT_BYTES {
            return Some(Err(ExportError::TooLarge));
        }
        let records = items.iter().map(|it| (it.key.to_vec(), it.value.to_vec())).collect();
        Some(Ok(ZoneReply::Send(ZoneResponse::Services(records).into(), None)))
    }
}

/// The instances that this node imports, by zone.
#[derive(Clone, Debug, Default)]
pub(super) struct Importer(SortedMap<ZoneId, Import>);

#[derive(Clone, Debug, Default)]
struct Import {
    /// The index of the endpoint to ask.
    endpoint: usize,
    exchange: Option<Exchange>,
    next: Time,
    expires: Time,
    records: SortedMap<String, Vec<u8>>,
    /// The last refusal, which is logged once.
    refusal: String,
}

impl Importer {
    /// `app` is `None` unless this node imports.
    pub(super) fn poll(&mut self, io: &mut Io<'_>, shared: &mut Shared<'_>, app: Option<&App>) {
        let services = app.map_or(&[][..], shared_services);
        let zone = app.and_then(|app| app.zone.as_ref()).filter(|_| !services.is_empty());
        let is_peer =
            |other: &ZoneId| zone.is_some_and(|zone| zone.peers().any(|(it, _)| it == other));
        for (_, mut import) in self.0.extract_if(|other, _| !is_peer(other)) {
            import.publish(shared, SortedMap::new());
        }
        let Some(zone) = zone else { return };
        for (other, endpoints) in zone.peers() {
            let import = self.0.entry(*other).or_default();
            if let Some(result) = import.exchange.and_then(|it| it.poll(io)) {
                (import.exchange, import.next) = (None, io.after_ms(HEARTBEAT_MS));
                import.on_response(
                    io,
                    shared,
                    (*other, services),
                    result.ok().map(|(response, _)| response),
                );
            }
            if import.exchange.is_none() && io.reached(import.next) {
                let endpoint = &endpoints[import.endpoint % endpoints.len()];
                import.exchange = Some(Exchange::start(io, zone, endpoint, RequestKind::Services));
            }
            if !import.records.is_empty() && io.reached(import.expires) {
                import.publish(shared, SortedMap::new());
            }
        }
    }
}

impl Import {
    fn on_response(
        &mut self,
        io: &mut Io<'_>,
        shared: &mut Shared<'_>,
        (zone, services): (ZoneId, &[Name]),
        response: Option<ZoneResponse>,
    ) {
        let Some(ZoneResponse::Services(records)) = response else {
            if let Some(ZoneResponse::Refused(why)) = response
                && why != self.refusal
            {
                io.notice(Notice::Failed(format!("zone {zone} does not list its services: {why}")));
                self.refusal = why;
            }
            return self.endpoint += 1;
        };
        let convert = |(remote_key, record): &(Vec<u8>, Vec<u8>)| {
            let (service, id) = read_key(remote_key).filter(|(it, _)| services.contains(it))?;
            let mut instance = local(record).filter(|it| it.service.check().is_ok())?;
            instance.service.tags.insert(zone.tag());
            instance.origin = Some(Origin { zone, link: io.app.clone(), id: id.into() });
            // The importer is part of the key, because its predecessor deletes its own keys late.
            let id = format!("{id}.{}.{}.{}", zone.tag(), io.app, io.me().short());
            Some((key(&service, &id), encode(&instance)))
        };
        self.publish(shared, records.iter().filter_map(convert).collect());
        (self.expires, self.refusal) = (io.after_ms(EXPIRY_MS), String::new());
    }

    fn publish(&mut self, shared: &mut Shared<'_>, records: SortedMap<String, Vec<u8>>) {
        for key in records.keys().chain(self.records.keys()) {
            if records.get(key) != self.records.get(key) {
                shared.presence.set(key.clone(), records.get(key).cloned());
            }
        }
        self.records = records;
    }
}
