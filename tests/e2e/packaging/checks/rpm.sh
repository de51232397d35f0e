# shellcheck shell=bash source=tests/e2e/packaging/common.sh
. "$(dirname "$0")/../common.sh"

release 1.0.0 "$previous" --only rpm dnf
serve
boot 1
use_rpm 1
on 1 curl --silent --output /etc/yum.repos.d/quorate.repo $url/quorate.repo

step "dnf refuses the repository with another key"
new_key stranger
gpg --armor --export stranger >"$site/stranger.asc"
refused "GPG signature" on 1 dnf install --assumeyes --setopt=quorate.gpgkey=$url/stranger.asc quorate

step "dnf installs the signed package, which does not start by itself"
quietly on 1 dnf install --assumeyes quorate
same "" on 1 rpm --verify quorate
refused inactive on 1 systemctl is-active quorate
on 1 systemctl enable --quiet --now quorate
runs 1 "$previous"
quietly node 1 put colour green

check_units
step "an upgrade restarts both, and keeps the data and the settings"
release 1.0.1 "$binary" --only rpm dnf
check_upgrade dnf upgrade --assumeyes --refresh quorate
same 1.0.1 on 1 rpm --query --queryformat='%{VERSION}' quorate

step "removal keeps the data"
check_removal rpm --erase quorate
same "" on 1 find /etc/systemd/system -name 'quorate@*' -o -name quorate.service

step "rpm installs and upgrades files, and a stopped node stays stopped"
quietly on 1 rpm --install "$url/quorate-1.0.0-1.$(uname -m).rpm"
quietly on 1 rpm --upgrade "$url/quorate-1.0.1-1.$(uname -m).rpm"
refused inactive on 1 systemctl is-active quorate
on 1 systemctl start quorate
same green node 1 get colour
