# A client can resume on any relay. Only SockJS needs affinity, because the requests of a session must reach the relay that has it.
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
