#!/bin/sh
# Issues the certificates of one release of the chart, and stores them in its two Secrets.
#
# The first run creates two authorities in DIR. Their keys stay there, and never get into Kubernetes.
# Each further run issues all certificates again: to renew them, or for more nodes.
set -eu

if [ $# -lt 4 ] || [ $# -gt 5 ] || ! [ "$4" -ge 3 ]; then
    echo "usage: [DAYS=365] $0 DIR NAMESPACE RELEASE REPLICAS ['kafka-{node}.example.com']" >&2
    exit 2
fi
dir=$1 namespace=$2 release=$3 replicas=$4 outside=${5:-} days=${DAYS:-365}
domain=$release.$namespace.svc
umask 077

# The nodes would refuse the certificates of another authority, and fail at their next start.
stored=$(kubectl --namespace "$namespace" get secret "$release-nodes" --ignore-not-found \
    --output 'go-template={{index .data "ca.pem" | base64decode}}')
if [ -n "$stored" ] && ! grep -qsF -e "$(echo "$stored" | sed -n '/BEGIN/{n;p;}')" "$dir/nodes/ca.pem"; then
    echo "the Secret $release-nodes has an authority that is not in $dir/nodes: name the DIR of the first run" >&2
    exit 1
fi
# A node without its certificate would fail at its next start, too.
running=$(kubectl --namespace "$namespace" get statefulset "$release" --ignore-not-found \
    --output 'jsonpath={.spec.replicas}')
if [ "${running:-0}" -gt "$replicas" ]; then
    echo "the StatefulSet $release has $running pods, but REPLICAS is $replicas: name at least $running" >&2
    exit 1
fi
# Clients would refuse a certificate that has lost their host.
[ -n "$outside" ] || [ ! -e "$dir/outside" ] || outside=$(cat "$dir/outside")

[ -e "$dir/nodes/ca.pem" ] || tidelog certs create --dir "$dir/nodes"
echo "$outside" > "$dir/outside"
# The certificates of earlier runs stay valid, and a revocation needs their files.
if [ -e "$dir/nodes/admin.pem" ]; then
    mkdir -p "$dir/replaced"
    cp "$dir/nodes/admin.pem" "$dir"/nodes/node-*.pem "$(mktemp -d "$dir/replaced/$(date +%F).XXXX")"
fi
issued=$(tidelog certs issue --dir "$dir/nodes" --client admin --days "$days" --json)
cat > "$dir/nodes/admin.toml" <<END
cluster_id = "$(echo "$issued" | sed -n 's/.*"cluster_id": *"\([0-9a-f]*\)".*/\1/p')"
ca = "ca.pem"
cert = "admin.pem"
key = "admin.key"
END

files="ca.pem admin.toml admin.pem admin.key"
# `localhost` is the name of the console behind `kubectl port-forward`.
hosts="--host $domain --host localhost"
for node in $(seq 0 $((replicas - 1))); do
    tidelog certs issue --dir "$dir/nodes" --node "$node" --days "$days"
    printf '\n[[nodes]]\nid = %s\nnative = "%s:7400"\n' "$node" "$release-$node.$domain" >> "$dir/nodes/admin.toml"
    files="$files node-$node.pem node-$node.key"
    hosts="$hosts --host $release-$node.$domain"
    [ -z "$outside" ] || hosts="$hosts --host $(echo "$outside" | sed "s/{node}/$node/g")"
done
# shellcheck disable=SC2086 # host names have no spaces
tidelog certs kafka --dir "$dir/hosts" --days "$days" $hosts

# Unlike a plain `apply`, this leaves no second copy of the keys in an annotation.
store() {
    secret=$(kubectl --namespace "$namespace" create secret generic "$@" --dry-run=client --output json)
    printf '%s\n' "$secret" | kubectl --namespace "$namespace" apply --server-side --filename -
}
set --
for file in $files; do set -- "$@" --from-file "$dir/nodes/$file"; done
store "$release-nodes" "$@"
store "$release-hosts" --type kubernetes.io/tls --from-file "ca.crt=$dir/hosts/ca.pem" \
    --from-file "tls.crt=$dir/hosts/$domain.pem" --from-file "tls.key=$dir/hosts/$domain.key"
