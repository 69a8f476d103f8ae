# kustomization.yaml copies the empty values from the StatefulSet.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  # The StatefulSet uses an existing claim of this name for its first pod.
  name: data-wrs-0
  labels:
    app.kubernetes.io/name: wrs
    app.kubernetes.io/component: restore
spec: {}
---
apiVersion: v1
kind: Pod
metadata:
  name: wrs-restore
  # With the nodes' name as a label, the Services would select this pod.
  labels:
    app.kubernetes.io/name: wrs-restore
    app.kubernetes.io/component: restore
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  securityContext: {}
  volumes:
    - name: data
      persistentVolumeClaim:
        claimName: data-wrs-0
  containers:
    - name: restore
      image: ""
      # `kubectl cp` needs tar in the image, so `kubectl attach` sends the backup to standard input instead.
      args: [restore, "-"]
      stdin: true
      stdinOnce: true
      env:
        - name: WRS_DATA_DIR
          value: /data
      volumeMounts:
        - name: data
          mountPath: /data
      resources: {}
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities:
          drop: [ALL]
