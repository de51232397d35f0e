# shellcheck shell=bash source=tests/e2e/packaging/common.sh
. "$(dirname "$0")/../common.sh"

release 1.0.0 "$binary" --only image --image localhost/quorate
containers
image=localhost/quorate:1.0.0
# Runs a node with the volume `data`, and waits until it serves.
single() {
    quietly podman run --detach --replace --name single --network none "$@" $image
    eventually podman exec single /quorate status
}

step "the image runs a node as an unprivileged user, and stops cleanly"
single --volume fresh:/data --read-only --cap-drop all
same 65532 stat --format %u "/proc/$(podman inspect --format '{{.State.Pid}}' single)"
quietly podman stop single
same 0 podman inspect --format '{{.State.ExitCode}}' single

step "a volume that was written as root can be taken over"
single --volume old:/data:U --user 0:0
quietly podman exec single /quorate put colour green
quietly podman stop single
single --volume old:/data:U
same green podman exec single /quorate get colour
quietly podman stop single

cd "$site"
podman system service --time=0 "unix://$work/engine" >"$work/engine.log" 2>&1 &
eventually test -S "$work/engine"
compose() { DOCKER_HOST=unix://$work/engine docker-compose "$@"; }
in_service() { podman exec "quorate-$1-1" /quorate "${@:2}"; }

step "Docker Compose forms a cluster, through Podman's Docker API"
echo "QUORATE_SECRET=$(head -c 24 /dev/urandom | base64)" >.env
quietly compose up --detach
for service in n1 n2 n3; do
    eventually voters 3 in_service $service
    eventually podman healthcheck run quorate-$service-1
done
token=$(in_service n1 token create test 2>/dev/null)
eventually curl --fail --header "Authorization: Bearer $token" --request PUT --data green \
    http://127.0.0.1:4482/v1/stores/main/keys/colour
eventually same green in_service n3 get colour
eventually in_service n1 reg put mode fast

step "the cluster survives the loss of a node, and the removal of all containers"
quietly compose kill n1
eventually in_service n2 reg put mode safe
quietly compose down
quietly compose up --detach
eventually same safe in_service n1 reg get mode
eventually voters 3 in_service n1
quietly compose down --volumes
