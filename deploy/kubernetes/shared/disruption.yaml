# The clients of an evicted pod reconnect to the others, so evict one at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: wrs-shared
  labels:
    app.kubernetes.io/name: wrs-shared
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: wrs-shared
