#!/usr/bin/env bash
# Kubernetes 1.34.3: the rolling update of a StatefulSet stops a ready pod while another pod is already down.
#
# Guess:  a rolling update has at most one pod unavailable. If one is down, it waits, or replaces that one first.
#         A PodDisruptionBudget with `maxUnavailable: 1` would stop it anyway.
# Result: with `podManagementPolicy: Parallel`, it deletes the last pod while pod 0 is not ready and the budget allows
#         no disruption. One of three pods is left. With `OrderedReady`, it waits.
# Reason: the update goes down from the last pod, and looks only at the pods that it has passed. It deletes a pod, and
#         budgets limit only evictions.
# Hits:   systems with a quorum. They need `Parallel` if no pod becomes ready alone, and then lose their majority.
set -euo pipefail
folder=$(mktemp -d)
started=()
trap 'set +e; { kill -9 "${started[@]}"; wait; } 2> /dev/null; rm -rf "$folder"' EXIT
cd "$folder"
micromamba create --yes --quiet --prefix "$folder/tools" --channel conda-forge \
    kubernetes-server=1.34.3 kubernetes-client=1.34.3 etcd=3.4.16
export PATH="$folder/tools/bin:$PATH" KUBECONFIG="$folder/config" KUBECACHEDIR="$folder/cache"
start() { "$@" > "$1.log" 2>&1 & started+=($!); }
until_true() { for _ in $(seq 240); do "$@" > /dev/null 2>&1 && return; sleep 0.5; done; echo "never: $*"; exit 1; }
is() { [ "$(kubectl get "$1" --output "jsonpath={$2}")" = "$3" ]; }

token=$(openssl rand -hex 16)
echo "$token,test,test,system:masters" > tokens
openssl genrsa -out accounts.key 2> /dev/null
{
    kubectl config set-cluster test --server https://127.0.0.1:26443 --insecure-skip-tls-verify
    kubectl config set-credentials test --token "$token"
    kubectl config set-context test --cluster test --user test
    kubectl config use-context test
} > /dev/null
etcd=http://127.0.0.1:26379
start etcd --listen-client-urls $etcd --advertise-client-urls $etcd --listen-peer-urls http://127.0.0.1:26380
start kube-apiserver --etcd-servers $etcd --bind-address 127.0.0.1 --secure-port 26443 --advertise-address 127.0.0.1 \
    --endpoint-reconciler-type none --cert-dir . --token-auth-file tokens --authorization-mode RBAC \
    --service-account-issuer test --service-account-key-file accounts.key --service-account-signing-key-file accounts.key
until_true kubectl get namespace default
start kube-controller-manager --kubeconfig config --leader-elect=false --secure-port 0 \
    --controllers statefulset,disruption,serviceaccount
until_true kubectl get serviceaccount default

# There is no kubelet, so the script reports the state of each pod.
report() {
    until_true kubectl patch pod "$1" --subresource status \
        --patch '{"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "'"$2"'"}]}}'
}
update_with_pod_0_down() {
    local name=${1,,}
    kubectl create --filename - > /dev/null <<END
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: $name }
spec:
  replicas: 3
  podManagementPolicy: $1
  selector: { matchLabels: { app: $name } }
  template: { metadata: { labels: { app: $name } }, spec: { containers: [{ name: main, image: old }] } }
END
    kubectl create poddisruptionbudget "$name" --selector "app=$name" --max-unavailable 1 > /dev/null
    for pod in 0 1 2; do report "$name-$pod" True; done
    until_true is "pdb/$name" .status.disruptionsAllowed 1
    report "$name-0" False
    until_true is "pdb/$name" .status.disruptionsAllowed 0
    until_true is "statefulset/$name" .status.readyReplicas 2
    kubectl set image "statefulset/$name" main=new > /dev/null
    until_true is "statefulset/$name" .status.observedGeneration 2
    sleep 5
    kubectl get "statefulset/$name" --output 'jsonpath={.status.readyReplicas}'
}
ordered=$(update_with_pod_0_down OrderedReady)
parallel=$(update_with_pod_0_down Parallel)
echo "ready pods of three, after an update has begun with one down: OrderedReady $ordered, Parallel $parallel"
[ "$ordered $parallel" = "2 1" ] || { echo "the behaviour has changed"; exit 1; }
