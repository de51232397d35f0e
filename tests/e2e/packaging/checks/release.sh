# shellcheck shell=bash source=tests/e2e/packaging/common.sh
. "$(dirname "$0")/../common.sh"

step "one command builds every part, for two architectures"
# Only the header of a foreign binary is read, so any small executable can take its place.
other=arm64 machine=aarch64 code='\267'
[ "$(uname -m)" = x86_64 ] || other=amd64 machine=x86_64 code='\076'
cp /bin/true "$work/foreign"
printf %b "$code" | dd of="$work/foreign" bs=1 seek=18 conv=notrunc status=none
export CARGO_HOME=${CARGO_HOME:-~root/.cargo} RUSTUP_HOME=${RUSTUP_HOME:-~root/.rustup}
release 1.0.0-rc.1 "$binary" --binary "$work/foreign" --image registry.example.org/quorate
cd "$site"
sha256sum --check --quiet SHA256SUMS
same "$other 1.0.0~rc.1" dpkg-deb --show --showformat="\${Architecture} \${Version}" quorate_*_$other.deb
same "$machine 1.0.0~rc.1" rpm --query --nosignature --queryformat='%{ARCH} %{VERSION}' --package quorate-*.$machine.rpm
same 2 grep -c ^Package: Packages
blob() { tar -xOf quorate-*-$other.oci.tar "blobs/sha256/$(jq -r "$1" | cut -d : -f 2)"; }
tar -xOf quorate-*-$other.oci.tar index.json | blob '.manifests[0].digest' | blob .config.digest | same $other jq -r .architecture

step "a second build has the same archives and Debian packages"
site=$work/again release 1.0.0-rc.1 "$binary" --only archive deb role
(cd "$work/again" && cat SHA256SUMS) | sha256sum --check --quiet

step "the formula is valid Ruby, and names the source archive"
quietly ruby -wc quorate.rb
source=$(sed -n "s|^  url \"$url/\(.*\)\"|\1|p" quorate.rb)
grep -q "sha256 \"$(sha256sum "$source" | cut -c 1-64)\"" quorate.rb
quietly tar -tzf "$source" "quorate-1.0.0-rc.1/$(sed -n 's/.*path: "\(.*\)".*/\1/p' quorate.rb)/Cargo.toml"

step "the install script installs from a pipe, and from a directory with a given key"
serve
curl --silent $url/install.sh | quietly sh -s -- --prefix "$work/prefix"
cmp "$binary" "$work/prefix/bin/quorate"
zcat "$work/prefix/share/man/man1/quorate.1.gz" | same 1 grep -c '^.SH CLUSTER STATUS$'
quietly sh install.sh --prefix "$work/prefix" --url . --key quorate.asc

mkdir "$work/tampered"
archive=quorate-1.0.0-rc.1-$(dpkg --print-architecture).tar.gz
cp "$archive" SHA256SUMS* "$work/tampered"
cd "$work/tampered"
rejects() {
    refused "$1" sh "$site/install.sh" --prefix "$work/untouched" --url . "${@:2}"
    [ ! -e "$work/untouched" ]
}
step "it refuses a changed archive"
echo >>"$archive"
rejects "does not match its signed checksum"
step "it refuses matching checksums with the old signature, another key's, or none"
sha256sum "$archive" >SHA256SUMS
rejects "no valid signature"
new_key stranger
gpg --yes --armor --local-user stranger --detach-sign SHA256SUMS
rejects "no valid signature"
rm SHA256SUMS.asc
rejects "cannot fetch"
step "it refuses another version's signed release, and a release that --key did not sign"
rejects "does not offer" --url "$(site=$work/older release 0.9.0 "$work/foreign" --binary "$binary" --only archive && echo "$work/older")"
gpg --armor --export stranger >stranger.asc
rejects "no valid signature" --url "$site" --key stranger.asc
