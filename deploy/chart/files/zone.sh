# shellcheck shell=sh
# Asks Kubernetes for the zone of the machine $MACHINE, and writes it to a node's configuration file. It needs only curl and BusyBox.
set -eu
account=/etc/berth/zone-account
label=topology.kubernetes.io/zone

fail() {
  echo "nodes.zoneLookupImage: $1" >&2
  exit 1
}

case $KUBERNETES_SERVICE_HOST in
  *:*) host="[$KUBERNETES_SERVICE_HOST]" ;;
  *) host=$KUBERNETES_SERVICE_HOST ;;
esac

# The pipe keeps the token out of the list of processes.
machine=$(printf 'Authorization: Bearer %s\n' "$(cat "$account/token")" |
  curl --silent --show-error --fail --globoff --noproxy '*' --max-time 10 --retry 3 --header @- --cacert "$account/ca.crt" \
    "https://$host:$KUBERNETES_SERVICE_PORT/api/v1/nodes/$MACHINE") ||
  fail "cannot read the machine $MACHINE. The pod needs curl, a route to the API server, and the chart's ClusterRole"

zone=$(printf '%s\n' "$machine" | grep -o "\"$label\": *\"[^\"]*\"" | head -n 1 | cut -d '"' -f 4)
[ -n "$zone" ] || fail "the machine $MACHINE has no label $label. Label it, or remove this value"
echo "zone = \"$zone\"" | tee /etc/berth/zone/node.toml
