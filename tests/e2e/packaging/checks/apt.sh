# shellcheck shell=bash source=tests/e2e/packaging/common.sh
. "$(dirname "$0")/../common.sh"

# The commit whose make.py built the first published package, which had no environment file and no template.
first_packaging=edd1d6cb
old_package $first_packaging
release 100.0.0 "$binary" --only deb apt
serve
boot 1

step "the first package installs"
on 1 sh -c 'cat >/tmp/first.deb' <"$work"/old/out/*.deb
quietly on 1 apt-get install --yes /tmp/first.deb
quietly node 1 put colour green
on 1 sh -c 'echo "prune = \"30d\"" >>/etc/quorate/quorate.toml'
id=$(node 1 id)

step "apt refuses the repository with another key"
new_key stranger
gpg --armor --export stranger | on 1 sh -c 'cat >/usr/share/keyrings/quorate.asc'
on 1 sh -c "echo 'deb [signed-by=/usr/share/keyrings/quorate.asc] $url ./' >/etc/apt/sources.list.d/quorate.list"
refused "not signed" on 1 apt-get update

step "an upgrade from the repository keeps the node's identity, data and settings"
on 1 curl --silent --output /usr/share/keyrings/quorate.asc $url/quorate.asc
quietly on 1 apt-get update --error-on=any
quietly on 1 apt-get install --yes quorate
runs 1 "$binary"
same "$id" node 1 id
same green node 1 get colour
on 1 grep -q '^prune' /etc/quorate/quorate.toml

check_units
step "the next upgrade restarts both"
release 100.0.1 "$binary" --only deb apt
quietly on 1 apt-get update
check_upgrade apt-get install --yes quorate
same 100.0.1 on 1 dpkg-query --show --showformat="\${Version}" quorate

step "removal keeps the data for an installation of the previous version"
check_removal apt-get remove --yes quorate
quietly on 1 apt-get install --yes quorate=100.0.0
same green node 1 get colour

step "a purge deletes the node's data, and keeps that of instances"
quietly on 1 apt-get purge --yes quorate
on 1 test ! -e /var/lib/quorate -a ! -e /etc/quorate/quorate.env -a -s /var/lib/quorate-second/identity.key
same "" on 1 find /etc/systemd/system -name 'quorate@*'
