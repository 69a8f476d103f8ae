# The Service for clients. Every node serves every channel, so no session affinity is needed.
apiVersion: v1
kind: Service
metadata:
  name: wrs
  labels:
    app.kubernetes.io/name: wrs
spec:
  selector:
    app.kubernetes.io/name: wrs
  ports:
    - name: http
      port: 80
      targetPort: http
---
# Headless Service for node discovery: one name that resolves to all pods.
apiVersion: v1
kind: Service
metadata:
  name: wrs-nodes
  labels:
    app.kubernetes.io/name: wrs
spec:
  clusterIP: None
  # Nodes become ready only after they have found each other.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: wrs
  ports:
    - name: cluster
      port: 4000
      targetPort: cluster
