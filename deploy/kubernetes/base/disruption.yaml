# The cluster needs a majority, so evict at most one pod at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: wrs
  labels:
    app.kubernetes.io/name: wrs
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: wrs
