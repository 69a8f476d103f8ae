# A three-node cluster with authentication, and a volume for each node:
#
#   kubectl create secret generic wrs \
#     --from-literal=api-token="$(openssl rand -hex 32)" \
#     --from-literal=jwt-secret="$(openssl rand -hex 32)" \
#     --from-literal=cluster-secret="$(openssl rand -hex 32)"
#   kubectl apply --kustomize deploy/kubernetes
#
# deploy/kubernetes/base has no volumes, and keeps all state in memory.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - durable
