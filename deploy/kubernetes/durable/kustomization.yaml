# Adds a volume to each node, so that channels survive a restart of the whole cluster. deploy/kubernetes includes it.
#
# A stopped node remains a member. Scale down by one pod at a time, and remove each with `wrs cluster remove ID`.
#
# Kubernetes cannot add volumes to an existing StatefulSet. To switch from deploy/kubernetes/base, first run
# `kubectl delete statefulset wrs`. This deletes the channels that were in memory.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../base
patches:
  - path: volume.yaml
