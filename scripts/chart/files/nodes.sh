# Autoscalers ignore the pods of DaemonSets, so only a mark on the node keeps them from removing it with its data.
mark() { # mark VALUE NODE...; null removes the mark
  value=$1
  shift
  for node; do
    echo "{\"metadata\":{\"annotations\":{\"cluster-autoscaler.kubernetes.io/scale-down-disabled\":$value,\"karpenter.sh/do-not-disrupt\":$value}}}" |
      api PATCH merge-patch+json "nodes/$node" 404 >/dev/null
  done
}
mark '"true"' $NODES
mark null $RETIRED
