apiVersion: apps/v1
kind: Deployment
metadata:
  name: wrs-shared
  labels:
    app.kubernetes.io/name: wrs-shared
spec:
  replicas: 3
  # In a rolling update, start each new pod before an old one stops, and give it time to accept clients.
  strategy:
    rollingUpdate:
      maxUnavailable: 0
  minReadySeconds: 5
  selector:
    matchLabels:
      app.kubernetes.io/name: wrs-shared
  template:
    metadata:
      labels:
        app.kubernetes.io/name: wrs-shared
      # The scrape job must send the API token.
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "8080"
        prometheus.io/path: /metrics
    spec:
      # Must exceed WRS_DRAIN_DELAY plus WRS_DRAIN_TIMEOUT.
      terminationGracePeriodSeconds: 30
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: wrs-shared
      containers:
        - name: wrs
          image: wrs
          ports:
            - name: http
              containerPort: 8080
          env:
            # Not every cluster lets a non-root user bind a port below 1024.
            - name: WRS_API_PORT
              value: "8080"
            - name: WRS_ENGINE
              valueFrom:
                secretKeyRef:
                  name: wrs-shared
                  key: engine
            # Replace this with your namespaces. A channel that is not shared exists on only one relay.
            - name: WRS_NAMESPACES
              value: |
                {"room": {"pattern": "pub-sub", "shared": true, "history": {"size": 100, "ttl": "5m"}}}
            # Managing channels requires the API token. Users connect with a JWT.
            - name: WRS_AUTH
              value: "true"
            - name: WRS_AUTH_RESOURCES
              value: manage
            - name: WRS_AUTH_TOKEN
              valueFrom:
                secretKeyRef:
                  name: wrs-shared
                  key: api-token
            - name: WRS_JWT_SECRET
              valueFrom:
                secretKeyRef:
                  name: wrs-shared
                  key: jwt-secret
            # Replaces a preStop hook, since the image has no shell. The relay fails its readiness probe and keeps
            # serving until load balancers have removed it.
            - name: WRS_DRAIN_DELAY
              value: "5000"
            - name: WRS_DRAIN_TIMEOUT
              value: "15000"
            # Without a CPU limit, the default is one thread for each core of the machine, whatever the pod requests.
            - name: WRS_SHARDS
              value: "2"
            - name: WRS_LOG_FORMAT
              value: json
          # Liveness only. A relay that has lost the engine reconnects without a restart.
          livenessProbe:
            httpGet:
              path: /healthz
              port: http
            periodSeconds: 10
            timeoutSeconds: 3
            failureThreshold: 3
          # A new relay is ready once it has loaded the revocations from the engine.
          readinessProbe:
            httpGet:
              path: /readyz
              port: http
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          resources:
            requests:
              cpu: 250m
              # The default buffers alone can take 576 MiB. A pod that exceeds its request is among the first to be evicted.
              memory: 1Gi
            limits:
              memory: 1Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
