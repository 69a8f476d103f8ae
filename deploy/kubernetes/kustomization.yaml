# A three-node cluster:
#
#   kubectl create secret generic wrs --from-literal=cluster-secret="$(openssl rand -hex 32)"
#   kubectl apply --kustomize deploy/kubernetes
#
# State is in memory. deploy/kubernetes/durable adds a volume to each node.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - base
