# Installs the staged binary $1 and the unit $2, and restarts the node. With $3, it first writes those settings,
# and the secret on standard input.
set -e
put() {
    mkdir -p "$(dirname "$2")"
    (umask 077 && cat >"$2.new")
    chmod "$1" "$2.new"
    sync "$2.new"
    mv "$2.new" "$2"
}
if [ -n "$3" ]; then
    put 600 /etc/quorate/secret
    settings=/etc/quorate/quorate.toml
    [ ! -e $settings ] || [ -e $settings.before-setup ] || cp -p $settings $settings.before-setup
    printf %s "$3" | put 644 $settings
fi
printf %s "$2" | put 644 /usr/local/lib/systemd/system/quorate-apps.service
if systemctl is-active --quiet quorate-apps.service && ! cmp -s "$1" /usr/local/bin/quorate; then
    put 755 /usr/local/lib/quorate/previous </usr/local/bin/quorate
fi
put 755 /usr/local/bin/quorate <"$1"
systemctl daemon-reload
if command -v dockerd >/dev/null; then
    systemctl enable --quiet --now docker.service
elif command -v podman >/dev/null; then
    systemctl enable --quiet --now podman.socket
fi
systemctl enable --quiet quorate-apps.service
systemctl restart quorate-apps.service || {
    journalctl --unit quorate-apps.service --identifier quorate --lines 20 --output cat | grep -v ' INFO ' | tail -n 2 >&2
    exit 1
}
