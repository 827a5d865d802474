# Three nodes, so that a second node can fail while the first is being replaced. With one namespace they are
# an owner and two standbys. Further namespaces are spread over all replicas, including those added later.
#
# A StatefulSet is used only for its stable pod names: a node that restarts with the same name resumes its
# role without waiting, and Kubernetes never runs two pods with the same name at once. There is no volume,
# because all durable data is in PostgreSQL.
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
  # Wait before replacing the next pod, so that workers have time to reconnect and resume their jobs.
  minReadySeconds: 15
  template:
    metadata:
      labels: { app.kubernetes.io/name: windlass }
    spec:
      automountServiceAccountToken: false
      # Service links would add WINDLASS_… environment variables, which a node would read as settings.
      enableServiceLinks: false
      # Longer than the slowest shutdown, which takes about 30 s: 5 s for requests, twice 10 s for queues, and
      # twice 3 s for connections.
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints:
        # Two nodes on one machine would fail together. If there are fewer machines than nodes, use
        # ScheduleAnyway.
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: { app.kubernetes.io/name: windlass }
        # Spread across zones where possible, but prefer two nodes in one zone to a node that cannot be
        # scheduled.
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: windlass }
      containers:
        - name: windlass
          image: windlass
          args:
            - server
            - --name=$(POD_NAME)
            # Advertise the pod's IP address instead of a DNS name. It is available immediately, and a
            # restarted pod advertises its new address.
            - --advertise=$(POD_IP)
            - --store-ca=/etc/windlass/secret/store-ca.pem
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: POD_IP
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
            # The image sets these variables, which would override config.yaml. An empty one counts as unset.
            - { name: WINDLASS_HTTP, value: "" }
            - { name: WINDLASS_NATIVE, value: "" }
            - { name: WINDLASS_FAKTORY, value: "" }
            - { name: WINDLASS_GOSSIP, value: "" }
          ports:
            - { name: faktory, containerPort: 7419 }
            - { name: http, containerPort: 7420 }
            - { name: native, containerPort: 7421 }
            - { name: amqp, containerPort: 5672 }
            - { name: gossip, containerPort: 7422, protocol: UDP }
          # With TLS, a standby forwards even /healthz to the owner, and closes the connection if there is no
          # owner. In that case, change the first two probes to `tcpSocket: { port: native }`, or a database
          # outage gets every node killed. Add `scheme: HTTPS` to the third probe.
          startupProbe:
            httpGet: { path: /healthz, port: http }
            periodSeconds: 2
            # Allow two minutes, because an owner first loads the data from the database.
            failureThreshold: 60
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
                # Wait until the Service sends no new connections here. SIGTERM then drains the node: an owner
                # finishes accepted work, notifies its workers to keep their jobs, and releases the shard, so
                # that a standby takes over immediately. Do not run `windlass node drain` here, because a
                # standby forwards that request and would drain the owner.
                command: ["sleep", "5"]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          resources:
            # Any node can become the owner, so every node gets the resources that an owner needs.
            requests: { cpu: "1", memory: 1280Mi }
            # The memory limit is twice `memory` in config.yaml, plus 256 MiB for connections. With several
            # namespaces, use twice the sum of their memory, because one node may have to run them all. There
            # is no CPU limit, because a throttled node can be mistaken for a dead node.
            limits: { memory: 1280Mi }
          volumeMounts:
            - { name: config, mountPath: /etc/windlass/windlass.toml, subPath: windlass.toml, readOnly: true }
            - { name: secret, mountPath: /etc/windlass/secret, readOnly: true }
      volumes:
        - name: config
          configMap: { name: windlass }
        - name: secret
          secret: { secretName: windlass, defaultMode: 0440 }
