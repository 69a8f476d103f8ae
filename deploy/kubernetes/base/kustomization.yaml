# The cluster without volumes, which keeps all state in memory. deploy/kubernetes adds them.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - services.yaml
  - statefulset.yaml
  - disruption.yaml
images:
  # Set newName to the image that you built from the Dockerfile and pushed.
  - name: wrs
    newName: wrs
    newTag: 0.13.0
