#!/bin/sh
# Installs Quorate from a release archive, after verifying its signature. make.py fills in the release and its key.
set -eu

version='@VERSION@'
url='@URL@'
release_key='@KEY@'

usage() {
    cat <<END
Installs Quorate $version: the binary, its manual page and shell completions.

usage: install.sh [--prefix DIR] [--url URL] [--key FILE]

  --prefix DIR   where to install (default: /usr/local for root, otherwise ~/.local)
  --url URL      the release's URL or directory${url:+ (default: $url)}
  --key FILE     trust this OpenPGP public key instead of the one in this script
END
}

fail() {
    echo "install.sh: $*" >&2
    exit 1
}

has() { command -v "$1" >/dev/null; }

fetch() {
    case $url in
    file://*) cp "${url#file://}/$1" "$work/$1" ;;
    *://*)
        if has curl; then
            curl --fail --silent --show-error --location --retry 3 --output "$work/$1" "$url/$1"
        else
            wget -q -O "$work/$1" "$url/$1"
        fi
        ;;
    *) cp "$url/$1" "$work/$1" ;;
    esac || fail "cannot fetch $url/$1"
}

# gpgv reads only binary keys.
keyring() {
    if [ -z "$key" ]; then
        echo "$release_key" | base64 -d
    elif grep -q '^-----BEGIN PGP' "$key"; then
        tr -d '\r' <"$key" | sed '/^-----/d; /:/d; /^=....$/d' | base64 -d
    else
        cat "$key"
    fi
}

# The rename replaces a running binary, and never leaves half a file.
place() {
    mkdir -p "$(dirname "$prefix/$2")"
    cp "$work/quorate-$version/$1" "$prefix/$2.new"
    chmod "$3" "$prefix/$2.new"
    mv -f "$prefix/$2.new" "$prefix/$2"
}

main() {
    key='' prefix=/usr/local
    [ "$(id -u)" = 0 ] || prefix=$HOME/.local
    while [ $# -gt 0 ]; do
        case $1 in
        --prefix) prefix=${2:?needs a directory} ;;
        --url) url=${2:?needs a URL} ;;
        --key) key=${2:?needs a file} ;;
        -h | --help) usage && exit ;;
        *) usage >&2 && exit 2 ;;
        esac
        shift 2
    done
    [ -n "$url" ] || fail "give the release's URL or directory with --url"
    case $(uname -sm) in
    'Linux x86_64') archive=quorate-$version-amd64.tar.gz ;;
    'Linux aarch64') archive=quorate-$version-arm64.tar.gz ;;
    *) fail "there is no archive for $(uname -sm): build Quorate from source" ;;
    esac
    for tool in gpgv sha256sum base64 tar; do
        has "$tool" || fail "$tool is missing: install it first"
    done

    umask 022
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    trap 'exit 1' HUP INT TERM
    keyring >"$work/key.gpg" || fail "cannot read the key"
    fetch SHA256SUMS
    fetch SHA256SUMS.asc
    gpgv --homedir "$work" --keyring "$work/key.gpg" "$work/SHA256SUMS.asc" "$work/SHA256SUMS" 2>"$work/log" || {
        cat "$work/log" >&2
        fail "SHA256SUMS has no valid signature by the trusted key; nothing was installed"
    }
    # The name contains the version, so the signed files of another release do not pass.
    expected=$(awk -v name="$archive" '$2 == name { print $1 }' "$work/SHA256SUMS")
    [ -n "$expected" ] || fail "$url does not offer $archive; nothing was installed"
    fetch "$archive"
    [ "$(sha256sum <"$work/$archive")" = "$expected  -" ] ||
        fail "$archive does not match its signed checksum; nothing was installed"

    tar -xzf "$work/$archive" -C "$work"
    place quorate bin/quorate 755
    place quorate.1.gz share/man/man1/quorate.1.gz 644
    place quorate.bash share/bash-completion/completions/quorate 644
    place quorate.zsh share/zsh/site-functions/_quorate 644
    place quorate.fish share/fish/vendor_completions.d/quorate.fish 644
    echo "installed Quorate $version as $prefix/bin/quorate"
    case :$PATH: in
    *":$prefix/bin:"*) ;;
    *) echo "add $prefix/bin to your PATH" ;;
    esac
}

# Called last, so that a truncated download of this script does nothing.
main "$@"
