# What both ways to run the service have in common; apply deploy/kubernetes or deploy/kubernetes/durable.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - services.yaml
  - statefulset.yaml
  - disruption.yaml
images:
  # Where scripts/build-image's result was pushed to.
  - name: wrs
    newName: wrs
    newTag: 0.3.0
