#!/usr/bin/env bash
# Tests the package from installation to purge. `installed.py` runs this script in an isolated system, with two
# package versions.
set -euo pipefail
package=$1 newer=$2
export DEBIAN_FRONTEND=noninteractive LC_ALL=C.UTF-8

step() { printf '%s\n' "- $*"; }
is() { [ "$(systemctl is-active quorate)" = "$1" ] || { systemctl status --no-pager quorate; exit 1; }; }
ours() { runuser -u quorate -- quorate --data /var/lib/quorate "$@"; }
holds() { [ "$(ours get "$1")" = "$2" ]; }
install() { apt-get install --yes --quiet --allow-downgrades "$1" >/tmp/apt 2>&1 || { cat /tmp/apt; exit 1; }; }
# Prints the service's main pid according to systemd.
process() { systemctl show --property MainPID --value quorate; }

step "after the installation the node serves"
begun=$(date +%s%N)
install "$package"
printf '  %s ms\n' $((($(date +%s%N) - begun) / 1000000))
is active
[ "$(systemctl show --property StatusText --value quorate)" = serving ]
ours put kept "across upgrades" >/dev/null
curl --fail --silent http://127.0.0.1:4480/livez >/dev/null
[ "$(stat --format '%U %a' /var/lib/quorate)" = "quorate 700" ]

step "it can do little but serve"
exposure=$(systemd-analyze security --no-pager quorate | sed -n 's/.*exposure level for quorate.service: \([0-9.]*\).*/\1/p')
printf '  %s of 10\n' "$exposure"
awk -v exposure="$exposure" 'BEGIN { exit !(exposure != "" && exposure <= 1.5) }'

step "a reload is no restart"
before=$(process)
systemctl reload quorate
is active
[ "$(process)" = "$before" ]

step "a node that is killed comes back"
kill -KILL "$before"
while [ "$(process)" = "$before" ] || [ "$(systemctl is-active quorate)" != active ]; do sleep 0.05; done
holds kept "across upgrades"

step "an upgrade runs the new version, with the settings that were changed"
echo "# Changed by hand." >>/etc/quorate/quorate.toml
before=$(process)
install "$newer"
is active
[ "$(process)" != "$before" ]
[ "$(readlink "/proc/$(process)/exe")" = /usr/bin/quorate ]
holds kept "across upgrades"
grep --quiet "Changed by hand" /etc/quorate/quorate.toml

step "a manually stopped service stays stopped after an upgrade"
systemctl stop quorate
is inactive
install "$package"
is inactive
systemctl start quorate
is active

step "a removal keeps the data and the settings"
apt-get remove --yes --quiet quorate >/dev/null 2>&1
is inactive
[ -e /var/lib/quorate/journal ] || [ -n "$(ls /var/lib/quorate)" ]
[ -e /etc/quorate/quorate.toml ]
install "$newer"
is active
holds kept "across upgrades"

step "a purge leaves nothing"
apt-get purge --yes --quiet quorate >/dev/null 2>&1
is inactive
[ ! -e /var/lib/quorate ] && [ ! -e /etc/quorate ]
