"""A setting that protects a member is applied, or the member does not start."""

import os
import socket
import ssl
import struct
from contextlib import closing
from http.client import HTTPSConnection
from pathlib import Path

from quorate_harness import TIMEOUT_S
from quorate_harness.process import attempt
from servers import BINARY, Case, Etcd, EtcdError, Gateway, Member, certificate, etcdctl, eventually, serving

SERVER = "cert-file: server.pem, key-file: server.key"
MUTUAL = "client-cert-auth: true, trusted-ca-file: ca.pem"
# Each of these makes etcd ask its clients for a certificate.
MUTUAL_FILES = {
    "a list of merges": f"a: &a {{{SERVER}}}\nb: &b {{{MUTUAL}}}\nclient-transport-security: {{<<: [*a, *b]}}",
    "a merge at the top": f"x: {{y: &all {{client-transport-security: {{{SERVER}, {MUTUAL}}}}}}}\n<<: *all",
    "a merge after its key": f"client-transport-security: {{{SERVER}, trusted-ca-file: '', <<: {{{MUTUAL}}}}}",
    "capitals": f"Client-Transport-Security: {{{SERVER}, CLIENT-CERT-AUTH: On, truſted-ca-file: ca.pem}}",
    "a repeated key": f"client-transport-security: {{{SERVER}, client-cert-auth: n, {MUTUAL}}}",
    "tabs and margins": f"client-transport-security:\t{{\n{SERVER},#why\n\t{MUTUAL}\n}}\nversion: 3",
    "a line separator": f"client-transport-security: {{{SERVER}, # both ends\u2028{MUTUAL}\n}}",
}


class Files(Case):
    def accepts(self, port: int, has_certificate: bool) -> bool:
        root = self.servers.root
        context = ssl.create_default_context(cafile=root / "ca.pem")
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        if has_certificate:
            context.load_cert_chain(root / "server.pem", root / "server.key")
        with closing(HTTPSConnection("127.0.0.1", port, timeout=TIMEOUT_S, context=context)) as connection:
            try:
                connection.request("GET", "/version")
                return connection.getresponse().status == 200
            except OSError:
                return False

    def test_client_certificates_are_required_wherever_etcd_requires_them(self) -> None:
        root = self.servers.root
        certificate(root, "ca")
        certificate(root, "server", "ca")
        started = []
        for form, text in MUTUAL_FILES.items():
            for server in map(self.servers.add, (Etcd, Member)):
                url = f"https://127.0.0.1:{server.port}"
                lines = [f"data-dir: {server.data}", f"initial-cluster: default={server.peer_url}"]
                lines += [f"{kind}-client-urls: {url}" for kind in ("listen", "advertise")]
                lines += [f"{kind}-peer-urls: {server.peer_url}" for kind in ("listen", "initial-advertise")]
                file = server.data.with_suffix(".yml")
                file.write_text("\n".join([*lines, text]), encoding="utf-8")
                started.append((form, server.spawn(server.binary, "--config-file", file, cwd=root)))
        for form, server in started:
            with self.subTest(form, server=server.data.name):
                eventually(lambda port=server.port: self.accepts(port, has_certificate=True))
                self.assertFalse(self.accepts(server.port, has_certificate=False))
            server.kill()


class Refusals(Case):
    def refusal(self, *flags: str, file: str | None = None, **variables: str) -> str:
        """The start must fail before it has a data directory."""
        root = self.servers.root
        if file is not None:
            (root / "etcd.yml").write_text(file, encoding="utf-8")
            flags += ("--config-file=etcd.yml",)
        done = attempt(BINARY, "etcd", *flags, env=os.environ | variables, cwd=root)
        self.assertEqual(done.returncode, 2, done.stderr)
        self.assertFalse((root / "default.etcd").exists())
        return done.stderr.decode()

    def test_a_key_that_would_protect_nothing(self) -> None:
        for text, named in [
            ("client-transport-security: {allowed-cn: [shop]}", "allowed-cn is not supported"),
            ("peer-transport-security: {allowed-hostname: '*'}", "allowed-hostname is not supported"),
            ("peer-transport-security: {allowed-cn: ['Shop, Inc']}", "without commas"),
            ("client-transport-security: {client-certs-auth: true}", "`client-certs-auth` is no setting"),
            ("client-transport-security: {client-cert-auth:true}", "`client-cert-auth:true` is no setting"),
            ("client_cert_auth: true", "`client_cert_auth` in line 1"),
            ("ClientTLSInfo:\n  CRLFile: revoked.pem", "`CRLFile` in line 2"),
            ("PeerTLSInfo: {AllowedCN: db}", "`peer-cert-allowed-cn`"),
            ("HostWhitelist: {db1: {}}", "`HostWhitelist`"),
            ("client-security: {trusted-ca-file: ca.pem}", "inside a key that has no effect"),
            (f"client-transport-security: {{{MUTUAL}}}\nclient-transport-security: {{}}", "a later key"),
            ("tls-min-version: TLS1.3\n<<: {tls-min-version: TLS1.2}", "a later key or `<<`"),
            ("CLIENT-CERT-AUTH: true\nclient-cert-auth: false", "a second time"),
            (f"name: a\n---\nclient-transport-security: {{{MUTUAL}}}", "only the first document"),
        ]:
            with self.subTest(text):
                self.assertIn(named, self.refusal(file=text))

    def test_a_flag_or_a_variable_that_would_protect_nothing(self) -> None:
        self.assertIn("--config-file is given", self.refusal("--client-crl-file=revoked.pem", file=""))
        self.assertIn("ETCD_CIPHER_SUITES", self.refusal(file="", ETCD_CIPHER_SUITES="TLS_AES_128_GCM_SHA256"))
        self.assertIn("flag is given too", self.refusal("--client-cert-auth=0", ETCD_CLIENT_CERT_AUTH="1"))
        self.assertIn("`peer-trusted-ca-file`", self.refusal(ETCD_PEER_CA_FILE="ca.pem"))
        self.assertIn("`true` or `false`", self.refusal("--client-cert-auth="))
        self.assertIn("no entry", self.refusal("--peer-cert-allowed-cn=,"))
        self.assertIn("`simple` or `jwt`", self.refusal("--auth-token=oauth"))
        self.assertIn("--peer-cert-file", self.refusal("--peer-key-file=peer.key"))
        for flag in ("--trusted-ca-file=ca.pem", "--client-crl-file=revoked.pem"):
            self.assertIn("no URL to listen on has https", self.refusal(flag))

    def test_a_setting_of_the_node_that_would_protect_nothing(self) -> None:
        self.assertIn("QUORATE_ETCD_AUTH", self.refusal(QUORATE_ETCD_AUTH="token"))
        self.assertIn("QUORATE_ETCD_CLIENT_CA", self.refusal(QUORATE_ETCD_CLIENT_CA="ca.pem"))
        self.assertIn("does not exist", self.refusal(QUORATE_JOIN="127.0.0.1", QUORATE_SECRET_FILE="absent"))
        self.assertIn("not UTF-8", self.refusal(QUORATE_HTTP_AUTH=os.fsdecode(b"token\xa0")))
        data = self.servers.root / "linked"
        data.mkdir()
        (data / "quorate.toml").symlink_to(Path("../unmounted/quorate.toml"))
        self.assertIn("the settings file", self.refusal(f"--data-dir={data}"))

    def test_a_small_file_that_needs_much_memory_or_stack(self) -> None:
        levels = (f"l{n}: &l{n} [{f'*l{n - 1}, ' * 9}]" for n in range(1, 12))
        self.assertIn("aliases", self.refusal(file="\n".join(["l0: &l0 leaf", *levels])))
        self.assertIn("nesting", self.refusal(file="cors:\n" + "- " * 200_000))


class Applied(Case):
    def test_an_ignored_setting_may_repeat_one_that_is_in_effect(self) -> None:
        member = self.servers.add(Member)
        flags = ["--max-concurrent-streams=7"]
        variables = {"ETCD_MAX_CONCURRENT_STREAMS": "7", "ETCD_CA_FILE": "", "ETCD_CERT_DIR": "/etc/ssl"}
        flags += [f"--data-dir={member.data}", f"--listen-client-urls={member.url}"]
        flags += [f"--{kind}-peer-urls={member.peer_url}" for kind in ("listen", "initial-advertise")]
        serving(member.spawn(member.binary, *flags, env=os.environ | variables))
        with socket.create_connection(("127.0.0.1", member.port), TIMEOUT_S) as client, client.makefile("rb") as sent:
            client.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0")
            settings = sent.read(int.from_bytes(sent.read(9)[:3]))
        # 3 is SETTINGS_MAX_CONCURRENT_STREAMS.
        self.assertEqual(dict(struct.iter_unpack("!HI", settings))[3], 7)

    def test_a_login_ends_although_in_use_after_the_ttl_of_a_jwt(self) -> None:
        [member] = self.servers.members(1, "--auth-token=jwt,sign-method=RS256,ttl=1s", "--bcrypt-cost=4")
        etcdctl(member, "user", "add", "root:word")
        etcdctl(member, "user", "grant-role", "root", "root")
        etcdctl(member, "auth", "enable")
        client = Gateway(member.port, member.gateway().call("auth/authenticate", name="root", password="word")["token"])

        def has_ended() -> bool:
            try:
                client.items()
            except EtcdError as error:
                return "invalid auth token" in error.args[1]
            return False

        eventually(has_ended)
