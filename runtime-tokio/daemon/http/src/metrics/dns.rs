//! Whether visitors are sent only to servers that work. Host names are not labels, because they need a token.

use quorate_control::dns::status;
use quorate_control::exposition::Exposition;

use crate::ApiState;

pub(super) async fn export(out: &mut Exposition, state: &ApiState) {
    let dns = status::current(&state.handles).await;
    out.gauge("quorate_dns_connected", "Whether the cluster has a DNS provider");
    out.sample(&[], u64::from(dns.provider.is_some()));
    out.gauge("quorate_dns_failing", "Whether the latest attempt to publish addresses has failed");
    out.sample(&[], u64::from(dns.error.is_some()));
    out.gauge("quorate_dns_addresses", "Addresses to which the DNS provider is to send visitors");
    out.sample(&[], dns.addresses.len());
    out.gauge("quorate_dns_misdirected_names", "Host names that lead to a server that is gone");
    out.sample(&[], dns.misdirected.len());
}
