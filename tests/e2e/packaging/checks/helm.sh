# shellcheck shell=bash source=tests/e2e/packaging/common.sh
. "$(dirname "$0")/../common.sh"

release 1.0.0 "$binary" --only image chart --image localhost/quorate
serve
cd "$work"
chart=$site/quorate-1.0.0.tgz

step "helm lint"
quietly helm lint --strict "$chart"
refused replicas helm template "$chart" --set replicas=2
refused listen helm template "$chart" --set settings.listen=elsewhere
refused image.repository helm template "$packaging/helm/quorate"

step "a kube-apiserver accepts the chart, and its pod under the restricted security standard"
etcd --data-dir etcd >etcd.log 2>&1 &
echo secret,admin,1,system:masters >tokens
quietly openssl req -x509 -newkey rsa:2048 -nodes -keyout key -out cert -subj /CN=kube -addext subjectAltName=IP:127.0.0.1
kube-apiserver --etcd-servers http://127.0.0.1:2379 --bind-address 127.0.0.1 --advertise-address 127.0.0.1 \
    --endpoint-reconciler-type none --service-cluster-ip-range 192.0.2.0/24 --token-auth-file tokens \
    --tls-cert-file cert --tls-private-key-file key --service-account-issuer https://127.0.0.1:6443 \
    --service-account-key-file key --service-account-signing-key-file key >apiserver.log 2>&1 &
quietly kubectl config set-cluster test --server https://127.0.0.1:6443 --certificate-authority cert
quietly kubectl config set-credentials test --token secret
quietly kubectl config set-context test --cluster test --user test --namespace trial
quietly kubectl config use-context test
eventually kubectl get --raw /readyz
quietly kubectl create namespace trial
quietly kubectl create serviceaccount default
quietly kubectl label namespace trial pod-security.kubernetes.io/enforce=restricted
quietly helm repo add test $url
quietly helm install db test/quorate --set settings.prune=30d,settings.backup=/data/backups/,settings.backup_keep=7
statefulset() { kubectl get statefulset db-quorate --output json | jq -r "$@"; }
statefulset '.spec.template | .apiVersion = "v1" | .kind = "Pod" | .metadata.name = "probe"
    | .spec.volumes += [{name: "data", emptyDir: {}}]' | quietly kubectl create --dry-run=server --filename -
same 1 statefulset '.spec.template.spec.affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution | length'
same 12Gi statefulset '.spec.template.spec.containers[0].resources.limits.memory'

step "and with every optional value"
cat >values.yaml <<'END'
image: {tag: other, pullSecrets: [{name: registry}]}
existingSecret: mine
settings: {http_certificate: /tls/tls.pem}
persistence: {storageClass: fast}
service: {type: LoadBalancer, annotations: {a: b}}
antiAffinity: preferred
topologySpreadConstraints: [{maxSkew: 1, topologyKey: zone, whenUnsatisfiable: ScheduleAnyway}]
nodeSelector: {disk: ssd}
tolerations: [{operator: Exists}]
priorityClassName: high
podAnnotations: {a: b}
podLabels: {a: b}
extraEnv: [{name: RUST_LOG, value: info}]
extraVolumes: [{name: tls, secret: {secretName: tls}}]
extraVolumeMounts: [{name: tls, mountPath: /tls}]
END
helm template other "$chart" --values values.yaml | quietly kubectl apply --dry-run=server --validate=strict --filename -

# There is no kubelet. This does its part for pod N: volumes, variables, an address and a DNS record.
containers
touch hosts
declare -a address
next=0
start_pod() {
    local name=db-quorate-$1 options arguments
    local container='.spec.template.spec.containers[0]'
    address[$1]=$((++next))
    connect $next
    echo "10.77.0.$next $name.$(statefulset .spec.serviceName).trial.svc.cluster.local" >>hosts
    install -d -m 2775 -g "$(statefulset .spec.template.spec.securityContext.fsGroup)" "volumes/$1"/{data,settings,secret}
    kubectl get configmap db-quorate --output 'jsonpath={.data.quorate\.toml}' >"volumes/$1/settings/quorate.toml"
    kubectl get secret db-quorate --output 'jsonpath={.data.secret}' | base64 -d >"volumes/$1/secret/secret"
    chmod "$(printf %o "$(statefulset '.spec.template.spec.volumes[].secret.defaultMode // empty')")" "volumes/$1/secret/secret"
    mapfile -t options < <(statefulset "(.spec.template.spec.securityContext | \"--user=\(.runAsUser):\(.runAsGroup)\"),
        ($container | (.env[] | \"--env=\(.name)=\(.value // \"$name\")\"),
        (.volumeMounts[] | \"--volume=$work/volumes/$1/\(.name):\(.mountPath)\"), .image)")
    mapfile -t arguments < <(statefulset "$container.args[]" | sed "s/\$(POD_NAME)/$name/")
    quietly podman run --detach --name "$name" --network "ns:/run/netns/h$next" --no-hosts --dns none \
        --volume "$work/hosts:/etc/hosts" --read-only --read-only-tmpfs=false --cap-drop all \
        --security-opt no-new-privileges "${options[@]}" "${arguments[@]}"
    (eventually probe "$1" startupProbe) || fail "$(podman logs "$name" 2>&1)"
}
delete_pod() {
    quietly podman rm --force --time 30 "db-quorate-$1"
    ip link delete "h${address[$1]}"
    # In place, because the containers have this file mounted.
    printf '%s\n' "$(sed "/ db-quorate-$1\./d" hosts)" >hosts
}
probe() {
    curl --fail --no-progress-meter --max-time 5 "http://10.77.0.${address[$1]}:$(statefulset ".spec.template.spec.containers[0]
        | .$2.httpGet as \$get | \"\(.ports[] | select(.name == \$get.port).containerPort)\(\$get.path)\"")"
}
pod() { podman exec "db-quorate-$1" /quorate "${@:2}"; }

step "the StatefulSet's pods form a cluster, and are ready only then"
same Parallel statefulset .spec.podManagementPolicy
same true kubectl get service "$(statefulset .spec.serviceName)" --output 'jsonpath={.spec.publishNotReadyAddresses}'
start_pod 2
start_pod 0
quietly probe 0 livenessProbe
refused 503 probe 0 readinessProbe
start_pod 1
for n in 0 1 2; do eventually probe $n readinessProbe; done
eventually voters 3 pod 0
eventually pod 0 reg put colour green
pod 0 config show | grep -q 'prune.*30d'

step "they find each other when all return with new addresses"
for n in 0 1 2; do delete_pod $n; done
for n in 0 1 2; do start_pod $n; done
for n in 0 1 2; do eventually same green pod $n reg get colour; done

step "the founder loses its volume, and joins as a new voter"
delete_pod 0
rm -r volumes/0
eventually pod 1 cluster remove db-quorate-0
start_pod 0
eventually voters 3 pod 0
eventually same green pod 0 reg get colour

step "an upgrade to five replicas keeps the secret, and adds two voters"
secret=$(kubectl get secret db-quorate --output 'jsonpath={.data.secret}')
quietly helm upgrade db test/quorate --reuse-values --set replicas=5
same "$secret" kubectl get secret db-quorate --output 'jsonpath={.data.secret}'
for n in 3 4; do start_pod $n; done
for n in 3 4; do eventually probe $n readinessProbe; done
for n in 2 1 0; do
    delete_pod $n
    start_pod $n
    eventually probe $n readinessProbe
done
eventually voters 5 pod 4
eventually same green pod 4 reg get colour

step "replicas can be lowered only after the last voters have been removed"
refused "cannot be lowered" helm upgrade db test/quorate --reuse-values --set replicas=3
for n in 4 3; do
    eventually pod 1 cluster remove db-quorate-$n
    quietly kubectl scale statefulset db-quorate --replicas $n
    delete_pod $n
done
quietly helm upgrade db test/quorate --reuse-values --set replicas=3
eventually voters 3 pod 1
