"""What `server replace` says of DNS, and a script of the laptop's that the servers run."""

from quorate_harness import until
from servers_case import ServersCase, prepare
from servers_site import ip_of

NAME = "site.example.com"
SITE = f'name = "site"\nrun = ["/bin/sleep", "9999"]\nhttp = {{ port = 8080, https = false, host = "{NAME}" }}\n'
SCRIPT = '#!/bin/sh\necho "$DNS_NAMES: $DNS_ADDRESSES, not $DNS_WITHDRAWN" > /root/told\n'


def setUpModule() -> None:
    prepare()


class HostNames(ServersCase):
    def test_a_replaced_server_leaves_dns(self) -> None:
        servers = self.start(4, 0)
        hosts = "".join(f"{ip_of(it)} {NAME}\n" for it in (1, 2, 3))
        for machine in (1, 2, 3, 4):
            files = {"etc/hosts": f"127.0.0.1 localhost s{machine}\n{hosts}", "etc/host.conf": "multi on\n"}
            servers.create(machine, {**files, "etc/nsswitch.conf": "passwd: files\ngroup: files\nhosts: files\n"})
        self.quorate("setup", "root@s1", "root@s2", "root@s3")
        (servers.laptop / "site.toml").write_text(SITE)
        self.quorate("app", "apply", "site.toml")
        until("all know their addresses", lambda: len(self.document("dns", "status")["servers"]) == 3)

        servers.power_off(3)
        until("status warns", lambda: f"{NAME} still leads to s3" in self.quorate("status"), 90, interval_s=1)
        said = self.quorate("server", "replace", "s3", "root@s4", "--yes")
        self.assertIn(f"{NAME} still leads to a server that was removed ({ip_of(3)})", said)
        self.assertIn(ip_of(4), said.splitlines()[-1])

        (servers.laptop / "hook.sh").write_text(SCRIPT)
        self.assertIn("--allow-private", self.refusal("dns", "connect", "--command", "hook.sh"))
        self.quorate("dns", "connect", "--command", "hook.sh", "--allow-private")
        told = "".join(servers.on(it, "cat /root/told 2>/dev/null || true") for it in (1, 2, 4))
        self.assertEqual(told, f"{NAME}: {ip_of(1)} {ip_of(2)} {ip_of(4)}, not {ip_of(3)}\n")
