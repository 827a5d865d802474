# Generated from the chart by deploy/helm/manifests.
# A StatefulSet gives stable names: a node that restarts with the same name resumes its role without waiting,
# and Kubernetes never runs two pods with the same name at once.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: windlass
  namespace: windlass
  labels: { app.kubernetes.io/name: windlass }
spec:
  replicas: 3
  serviceName: windlass-nodes
  selector:
    matchLabels: { app.kubernetes.io/name: windlass }
  # Create the pods in parallel. Updates still replace them one at a time, from the highest ordinal down.
  podManagementPolicy: Parallel
  # Some versions of Kubernetes ignore this pause with the policy Parallel. Workers keep their jobs without it,
  # because they have a whole lease to reach each new owner.
  minReadySeconds: 15
  template:
    metadata:
      labels: { app.kubernetes.io/name: windlass }
      annotations:
        windlass/config: "1937d0c824a53c1d7d3954c1a2e07e409a262988d52061787f931b7cbcb1b8a3"
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      # Longer than the slowest shutdown, which takes about 30 s: 5 s for requests, twice 10 s for queues, and
      # twice 3 s for connections.
      terminationGracePeriodSeconds: 60
      topologySpreadConstraints:
        # Two nodes on one machine would fail together.
        - maxSkew: 1
          minDomains: 3
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: { app.kubernetes.io/name: windlass }
        # Prefer two nodes in one zone to a node that cannot be scheduled.
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: windlass }
      initContainers:
        # Creates or upgrades the tables. If it fails, the update stops, and the other nodes go on.
        - name: migrate
          image: windlass:0.2.0
          args: [store, migrate]
          env:
            - { name: WINDLASS_STORE_FILE, value: /etc/windlass/migration/store }
            - { name: WINDLASS_STORE_CA, value: /etc/windlass/migration/store-ca.pem }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          resources:
            requests: { cpu: 100m, memory: 64Mi }
            limits: { memory: 256Mi }
          volumeMounts:
            - { name: migration, mountPath: /etc/windlass/migration, readOnly: true }
      containers:
        - name: windlass
          image: windlass:0.2.0
          args:
            - server
            - --name=$(POD_NAME)
            # Unlike a DNS name, the pod's address is available immediately.
            - --advertise=$(POD_IP)
            - --store-ca=/etc/windlass/secret/store-ca.pem
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: POD_IP
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
            # The image sets these variables, which would override the ConfigMap. An empty one counts as unset.
            - { name: WINDLASS_HTTP, value: "" }
            - { name: WINDLASS_NATIVE, value: "" }
            - { name: WINDLASS_FAKTORY, value: "" }
            - { name: WINDLASS_GOSSIP, value: "" }
            # For commands in `kubectl exec`.
            - { name: WINDLASS_ACCESS_TOKEN_FILE, value: /etc/windlass/secret/admin-token }
          ports:
            - { name: amqp, containerPort: 5672 }
            - { name: faktory, containerPort: 7419 }
            - { name: http, containerPort: 7420 }
            - { name: native, containerPort: 7421 }
            - { name: gossip, containerPort: 7422, protocol: UDP }
          startupProbe:
            httpGet: { path: /healthz, port: http }
            periodSeconds: 2
            # Allow ten minutes, because a server first reads its store.
            failureThreshold: 300
          # Checks liveness, not readiness, so that a node is not killed when its database is unavailable. The
          # threshold is generous because killing the owner causes a fail-over.
          livenessProbe:
            httpGet: { path: /healthz, port: http }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # This probe reacts quickly, because it moves clients to another node. It ignores a quota and a low disk,
          # because workers and operators must then still reach the node to free space.
          readinessProbe:
            httpGet: { path: "/readyz?ignore_space=true", port: http }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          lifecycle:
            preStop:
              exec:
                # Wait until the Service sends no new connections here. SIGTERM then hands the namespaces over.
                # Do not run `windlass node drain` here, because a standby would forward it to the owner.
                command: ["sleep", "5"]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          resources:
            requests: { cpu: "1", memory: 1280Mi }
            # Twice the `memory` of all namespaces, because one node may have to run them all, plus 256 MiB.
            limits: { memory: 1280Mi }
          volumeMounts:
            - { name: config, mountPath: /etc/windlass/windlass.toml, subPath: windlass.toml, readOnly: true }
            - { name: secret, mountPath: /etc/windlass/secret, readOnly: true }
      volumes:
        - name: config
          configMap: { name: windlass }
        - name: secret
          secret: { secretName: windlass, defaultMode: 0440 }
        # The migration does not get the admin token.
        - name: migration
          projected:
            defaultMode: 0440
            sources:
              - secret:
                  name: windlass
                  items: [{ key: store, path: store }]
              - secret:
                  name: windlass
                  items: [{ key: store-ca.pem, path: store-ca.pem }]
