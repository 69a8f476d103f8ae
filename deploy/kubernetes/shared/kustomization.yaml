# Independent relays with shared channels in a Redis or Valkey that you provide. They form no cluster and have no volumes:
#
#   kubectl create secret generic wrs-shared \
#     --from-literal=api-token="$(openssl rand -hex 32)" \
#     --from-literal=jwt-secret="$(openssl rand -hex 32)" \
#     --from-literal=engine="rediss://:PASSWORD@redis.example:6379"
#   kubectl apply --kustomize deploy/kubernetes/shared
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - service.yaml
  - deployment.yaml
  - disruption.yaml
images:
  # Set newName to the image that you built from the Dockerfile and pushed.
  - name: wrs
    newName: wrs
    newTag: 0.13.0
