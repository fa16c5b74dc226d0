#!/usr/bin/env bash
# Helm 4.2.0: after a hook's Pod was stuck, the corrected upgrade fails too, and never runs its hook.
#
# Guess:  `before-hook-creation` deletes the old Pod, waits until it is gone, and creates a new one.
# Result: without `--wait`, Helm applies the new manifest to the old Pod, which is still terminating. It then takes the
#         end of that Pod for the result of the hook. No new Pod appears. With `--wait`, the upgrade succeeds.
# Hits:   charts with a Pod as a hook, such as a check before an upgrade, when the operator corrects a wrong image.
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
    --disable-admission-plugins ServiceAccount \
    --service-account-issuer test --service-account-key-file accounts.key --service-account-signing-key-file accounts.key
until_true kubectl get namespace default

mkdir -p chart/templates
printf 'apiVersion: v2\nname: chart\nversion: 1.0.0\n' > chart/Chart.yaml
cat > chart/templates/hook.yaml <<'END'
apiVersion: v1
kind: Pod
metadata:
  name: {{ .Release.Name }}
  annotations: { helm.sh/hook: pre-upgrade, helm.sh/hook-delete-policy: before-hook-creation }
spec: { nodeName: machine, restartPolicy: Never, containers: [{ name: main, image: {{ .Values.image }} }] }
END

# There is no kubelet, so the script does its part: a deleted Pod ends as `Failed`, and a new one succeeds.
report() { kubectl patch pod "$1" --subresource status --patch '{"status": {"phase": "'"$2"'"}}'; }
is_terminating() { [ -n "$(kubectl get pod "$1" --output 'jsonpath={.metadata.deletionTimestamp}')" ]; }
correct_a_wrong_image() {
    local name=$1
    shift
    helm install "$name" chart --set image=right
    helm upgrade "$name" chart --set image=wrong --timeout 3s && return
    helm upgrade "$name" chart --set image=right --timeout 60s "$@" &
    until_true is_terminating "$name"
    sleep 5
    report "$name" Failed
    kubectl delete pod "$name" --force
    kubectl wait "pod/$name" --for create --timeout 15s && report "$name" Succeeded
    wait $! || true
}
(correct_a_wrong_image default) > default.log 2>&1
(correct_a_wrong_image waiting --wait) > waiting.log 2>&1
state() { helm status "$1" | sed -n 's/^STATUS: //p'; }
tail -n 2 default.log
echo "the corrected upgrade: $(state default); with --wait: $(state waiting)"
grep -q 'Pod/default/default not ready. status: Failed' default.log && [ "$(state waiting)" = deployed ] ||
    { echo "the behaviour has changed"; exit 1; }
