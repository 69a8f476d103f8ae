# Creates the volume of wrs-0, and a pod that restores a backup into it. Follow "Back up and restore" in deploy/kubernetes/README.md.
# Afterwards, delete only the pod. `kubectl delete --kustomize` would delete the restored volume too.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../durable
  - restore.yaml
# The cluster's own objects only supply the values below, and are left out of the result.
patches:
  - target:
      labelSelector: app.kubernetes.io/component!=restore
    patch: |
      kind: any
      metadata:
        name: any
        annotations:
          config.kubernetes.io/local-config: "true"
replacements:
  - source: {kind: StatefulSet, fieldPath: spec.volumeClaimTemplates.0.spec}
    targets:
      - select: {kind: PersistentVolumeClaim}
        fieldPaths: [spec]
  - source: {kind: StatefulSet, fieldPath: spec.template.spec.securityContext}
    targets:
      - select: {kind: Pod}
        fieldPaths: [spec.securityContext]
  - source: {kind: StatefulSet, fieldPath: "spec.template.spec.containers.[name=wrs].image"}
    targets:
      - select: {kind: Pod}
        fieldPaths: [spec.containers.0.image]
  - source: {kind: StatefulSet, fieldPath: "spec.template.spec.containers.[name=wrs].resources"}
    targets:
      - select: {kind: Pod}
        fieldPaths: [spec.containers.0.resources]
