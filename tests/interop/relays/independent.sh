#!/bin/sh
# Runs the relay tests against each third-party relay that is installed:
#   nostr-rs-relay      cargo install nostr-rs-relay (wants protoc), on the PATH
#   @nostr-relay/core   npm install @nostr-relay/core @nostr-relay/validator \
#                       @nostr-relay/event-repository-sqlite ws; here, or in NODE_PATH
cd "$(dirname "$0")" || exit
found=
if command -v nostr-rs-relay >/dev/null; then
    found=yes
    QUORATE_RELAY=nostr-rs-relay ./run.sh --test independent -- --ignored || exit
fi
if node -e "require('@nostr-relay/event-repository-sqlite')" 2>/dev/null; then
    found=yes
    QUORATE_RELAY=@nostr-relay ./run.sh --test independent -- --ignored || exit
fi
[ -n "$found" ] || echo "SKIPPED: neither nostr-rs-relay nor the npm packages @nostr-relay/* are here"
