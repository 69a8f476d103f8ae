# A client can resume on any relay. But a SockJS session and a token refresh over HTTP must reach the relay that has the connection.
apiVersion: v1
kind: Service
metadata:
  name: wrs-shared
  labels:
    app.kubernetes.io/name: wrs-shared
spec:
  sessionAffinity: ClientIP
  selector:
    app.kubernetes.io/name: wrs-shared
  ports:
    - name: http
      port: 80
      targetPort: http
