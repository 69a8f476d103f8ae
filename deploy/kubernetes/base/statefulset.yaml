apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: wrs
  labels:
    app.kubernetes.io/name: wrs
spec:
  # To scale, change only this number. Any change to the template below restarts all pods.
  replicas: 3
  serviceName: wrs-nodes
  # Start all pods together. A single pod never becomes ready, because bootstrapping needs a majority.
  podManagementPolicy: Parallel
  # In a rolling update, give each new pod time to accept clients before the next one stops.
  minReadySeconds: 5
  selector:
    matchLabels:
      app.kubernetes.io/name: wrs
  template:
    metadata:
      labels:
        app.kubernetes.io/name: wrs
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
        fsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: wrs
      volumes:
        - name: secrets
          secret:
            secretName: wrs
            # 0440. The group is fsGroup.
            defaultMode: 288
      containers:
        - name: wrs
          image: wrs
          ports:
            - name: http
              containerPort: 8080
            - name: cluster
              containerPort: 4000
          volumeMounts:
            - name: secrets
              mountPath: /etc/wrs/secrets
              readOnly: true
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            # Not every cluster lets a non-root user bind a port below 1024.
            - name: WRS_API_PORT
              value: "8080"
            - name: WRS_PUBLIC_API_PORT
              value: "80"
            - name: WRS_DOMAIN
              value: wrs
            # One DNS name for all nodes, and their minimum number. Only a bootstrap uses the number, so keep it when you scale.
            - name: WRS_SEEDS
              value: wrs-nodes:4000
            - name: WRS_CLUSTER_SIZE
              value: "3"
            # A stable name lets the cluster recognize a restarted pod whose IP address has changed.
            - name: WRS_NODE_ADDRESS
              value: $(POD_NAME).wrs-nodes:4000
            # Managing channels and the cluster requires the API token. Users connect with a JWT.
            - name: WRS_AUTH
              value: "true"
            - name: WRS_AUTH_RESOURCES
              value: manage
            - name: WRS_AUTH_TOKEN_FILE
              value: /etc/wrs/secrets/api-token
            - name: WRS_JWT_SECRET_FILE
              value: /etc/wrs/secrets/jwt-secret
            - name: WRS_CLUSTER_SECRET_FILE
              value: /etc/wrs/secrets/cluster-secret
            # The previous secret, during a rotation. It is a variable, because a secret file cannot be optional.
            - name: WRS_CLUSTER_SECRET_OLD
              valueFrom:
                secretKeyRef:
                  name: wrs
                  key: cluster-secret-old
                  optional: true
            # Replaces a preStop hook, since the image has no shell. The node fails its readiness probe and keeps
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
          # Liveness only. A node that has lost its majority recovers without a restart.
          livenessProbe:
            httpGet:
              path: /healthz
              port: http
            periodSeconds: 10
            timeoutSeconds: 3
            failureThreshold: 3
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
