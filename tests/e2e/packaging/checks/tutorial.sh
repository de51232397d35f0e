# shellcheck shell=bash source=tests/e2e/packaging/common.sh
. "$(dirname "$0")/../common.sh"

release 1.0.0 "$binary" --only archive installer deb rpm
serve

# follow N BINARY: an ordinary user follows the web tutorial on a host that cannot see the checkout.
follow() {
    local page=docs/guides/web-tutorial.md
    on "$1" cmp "$2" - <"$binary"
    on "$1" mkdir /opt/manual
    tar -C "$root" -c --mode a+rX $page tests/e2e/guides tests/harness | on "$1" tar -C /opt/manual -x
    on "$1" mount --mkdir -t tmpfs none "$root"
    # The runner has its own network, and would not notice that the host's ports are taken.
    same "" on "$1" ss --no-header --listening --tcp
    quietly on "$1" runuser -u nobody -- env -C /opt/manual PYTHONPATH=tests/harness \
        python3 tests/e2e/guides/run_guides.py "$2" $page
}

step "the web tutorial works from the archive"
boot 1
quietly on 1 sh -c "curl -fsSL $url/install.sh | sh"
follow 1 /usr/local/bin/quorate

step "from the Debian package, once its service is stopped"
boot 2
on 2 sh -c 'cat >/tmp/quorate.deb' <"$site"/quorate_*.deb
quietly on 2 apt-get install --yes /tmp/quorate.deb
on 2 systemctl stop quorate
follow 2 /usr/bin/quorate

step "from the RPM"
boot 3
use_rpm 3
quietly on 3 rpm --install "$url/quorate-1.0.0-1.$(uname -m).rpm"
follow 3 /usr/bin/quorate
