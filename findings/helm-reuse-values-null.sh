#!/usr/bin/env bash
# Helm 4.2.0: `helm upgrade --reuse-values --set key=null` keeps the value, but hides it.
#
# Guess:  `null` removes the value in this upgrade, and `helm get values` shows what the templates have got.
# Result: the templates still get the old value, although `helm get values` no longer has it. So do later upgrades
#         with `--reuse-values`. `--reset-then-reuse-values` removes it at once.
# Known:  https://github.com/helm/helm/issues/30765
# Hits:   an operator who ends a temporary state with `null`. The upgrade succeeds, and the state goes on.
set -euo pipefail
folder=$(mktemp -d)
started=()
trap 'set +e; { kill -9 "${started[@]}"; wait; } 2> /dev/null; rm -rf "$folder"' EXIT
cd "$folder"
micromamba create --yes --quiet --prefix "$folder/tools" --channel conda-forge \
    kubernetes-server=1.34.3 kubernetes-client=1.34.3 etcd=3.4.16 kubernetes-helm=4.2.0
export PATH="$folder/tools/bin:$PATH" KUBECONFIG="$folder/config" KUBECACHEDIR="$folder/cache"
export HELM_CACHE_HOME="$folder/cache" HELM_CONFIG_HOME="$folder/helm" HELM_DATA_HOME="$folder/helm"
start() { "$@" > "$1.log" 2>&1 & started+=($!); }
until_true() { for _ in $(seq 240); do "$@" > /dev/null 2>&1 && return; sleep 0.5; done; echo "never: $*"; exit 1; }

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

mkdir -p chart/templates
printf 'apiVersion: v2\nname: chart\nversion: 1.0.0\n' > chart/Chart.yaml
echo '{{ .Values.key | default "none" }}' > chart/templates/NOTES.txt

rendered() { helm upgrade "$@" | tail -n 1; }
for name in reuse reset; do helm install $name chart --set key=old > /dev/null; done
first=$(rendered reuse chart --reuse-values --set key=null)
stored=$(helm get values reuse --output json)
second=$(rendered reuse chart --reuse-values --set other=1)
reset=$(rendered reset chart --reset-then-reuse-values --set key=null)
echo "after null: $first, stored as $stored; after the next upgrade: $second; with --reset-then-reuse-values: $reset"
[ "$first $second $reset" = "old old none" ] && [[ $stored != *old* ]] || { echo "the behaviour has changed"; exit 1; }
