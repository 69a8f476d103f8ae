# A client can resume on any relay, so no session affinity is needed.
apiVersion: v1
kind: Service
metadata:
  name: wrs-shared
  labels:
    app.kubernetes.io/name: wrs-shared
spec:
  selector:
    app.kubernetes.io/name: wrs-shared
  ports:
    - name: http
      port: 80
      targetPort: http
