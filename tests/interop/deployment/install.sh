#!/bin/sh
# Installs the tools that `run.sh` tries a node beside, where one is missing and this is Debian's root.
command -v apt-get >/dev/null && [ "$(id -u)" = 0 ] || exit 0
install() {
    DEBIAN_FRONTEND=noninteractive apt-get install --yes --quiet --no-install-recommends \
        prometheus chromium lintian systemd nginx-light podman crun </dev/null >/dev/null 2>&1
}
for tool in prometheus chromium lintian systemctl nginx podman crun; do
    command -v "$tool" >/dev/null && continue
    install || { apt-get update --quiet >/dev/null 2>&1 && install; } ||
        echo "$tool is missing, and apt-get could not install it: what needs it is not run" >&2
    break
done
