#!/usr/bin/env bash
# Installs the Helm chart on a Kubernetes API server without nodes, and parses the Compose file. No container runs.
# `cargo xtask manifests` runs this in new network and PID namespaces, which end the servers when it exits.
set -euo pipefail
[ $$ = 1 ] || { echo "run \`cargo xtask manifests\`" >&2; exit 2; }
for tool in helm kubectl kube-apiserver etcd docker-compose; do
    command -v "$tool" >/dev/null || { echo "$tool is not on the PATH; see CONTRIBUTING.md" >&2; exit 2; }
done
chart=packaging/helm/highwater
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
export HOME=$work KUBECONFIG=$work/kubeconfig

docker-compose --file packaging/compose/compose.yaml config --quiet
helm lint --strict "$chart" --set image=highwater:test,metrics.podMonitor=true

ip link set lo up
openssl genrsa -out "$work/accounts.key" 2048
token=$(openssl rand -hex 16)
echo "$token,admin,1,system:masters" >"$work/tokens"
etcd --data-dir "$work/etcd" >"$work/log" 2>&1 &
kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir "$work" --token-auth-file "$work/tokens" \
    --bind-address 127.0.0.1 --advertise-address 192.0.2.1 --service-cluster-ip-range 198.51.100.0/24 \
    --service-account-issuer test --service-account-key-file "$work/accounts.key" \
    --service-account-signing-key-file "$work/accounts.key" >>"$work/log" 2>&1 &
kubectl config set-cluster test --server https://127.0.0.1:6443 --certificate-authority "$work/apiserver.crt"
kubectl config set-credentials admin --token "$token"
kubectl config set-context test --cluster test --user admin --namespace test
kubectl config use-context test
until kubectl create namespace test 2>/dev/null; do
    [ $SECONDS -lt 120 ] || { tail "$work/log"; exit 1; }
    sleep 1
done
kubectl label namespace test pod-security.kubernetes.io/warn=restricted

for values in replicas=3 'replicas=5,pds.zone=pds.example.com,extraArgs={--log=debug},podAnnotations.a=b'; do
    helm template check "$chart" --set "image=highwater:test,$values" |
        kubectl create --dry-run=server --validate=strict --warnings-as-errors --filename -
    helm upgrade --install highwater "$chart" --set "image=highwater:test,$values"
done
echo "the chart and the Compose file are valid"
