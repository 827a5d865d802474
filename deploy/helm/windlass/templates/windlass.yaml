{{- $postgres := .Values.postgres }}
{{- $pod := .Values.pod | default dict }}
{{- $own := list "terminationGracePeriodSeconds" "containers" "volumes" }}
{{- if $postgres.enabled }}{{ $own = concat $own (list "topologySpreadConstraints" "initContainers") }}{{ end }}
{{- $spread := dict }}
{{- range $pod.topologySpreadConstraints }}{{ $_ := set $spread (print .topologyKey " " .whenUnsatisfiable) true }}{{ end }}
{{- /* Kubernetes would refuse this object, but only after Helm has changed the configuration and the policies. */}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
{{- if ne $postgres.enabled (empty .spec.volumeClaimTemplates) }}
{{- fail "an upgrade cannot change postgres.enabled; give the values of the installation again" }}
{{- end }}
{{- end }}
{{- $scheme := ternary "" ", scheme: HTTPS" (empty .Values.tls.secret) }}
{{- $alive := printf "httpGet: { path: /healthz, port: http%s }" $scheme }}
{{- /* With TLS, a standby forwards even /healthz, so an outage of the database would get every node killed. */}}
{{- if and $postgres.enabled .Values.tls.secret }}{{ $alive = "tcpSocket: { port: http }" }}{{ end }}
{{- $memory := add 256 (mul 2 .Values.memoryMiB .Values.namespaces) -}}
# A StatefulSet gives stable names: a node that restarts with the same name resumes its role without waiting,
# and Kubernetes never runs two pods with the same name at once.
apiVersion: apps/v1
kind: StatefulSet
{{ include "windlass.metadata" (list . "") }}
  labels: {{ include "windlass.labels" . }}
spec:
  replicas: {{ ternary $postgres.replicas (ternary 0 1 .Values.backup.restore) $postgres.enabled }}
  serviceName: {{ .Release.Name }}-nodes
  selector:
    matchLabels: {{ include "windlass.labels" . }}
  # Create the pods in parallel. Updates still replace them one at a time, from the highest ordinal down.
  podManagementPolicy: Parallel
  # Some versions of Kubernetes ignore this pause with the policy Parallel. Workers keep their jobs without it,
  # because they have a whole lease to reach each new owner.
  minReadySeconds: 15
  template:
    metadata:
      labels: {{ if .Values.podLabels }}{{ merge (include "windlass.labels" . | fromYaml) .Values.podLabels | toJson }}{{ else }}{{ include "windlass.labels" . }}{{ end }}
      annotations:
        windlass/config: {{ include (print .Template.BasePath "/config.yaml") . | sha256sum | quote }}
        {{- with omit (.Values.podAnnotations | default dict) "windlass/config" }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      {{- include "windlass.pod" (dict "user" 10001 "pod" $pod "own" $own "pullSecrets" .Values.image.pullSecrets) | nindent 6 }}
      # Longer than the slowest shutdown, which takes about 30 s: 5 s for requests, twice 10 s for queues, and
      # twice 3 s for connections.
      terminationGracePeriodSeconds: {{ $pod.terminationGracePeriodSeconds | default 60 }}
      {{- if $postgres.enabled }}
      topologySpreadConstraints:
        {{- with $pod.topologySpreadConstraints }}{{ toYaml . | nindent 8 }}{{ end }}
        {{- if and $postgres.separateMachines (not (hasKey $spread "kubernetes.io/hostname DoNotSchedule")) }}
        # Two nodes on one machine would fail together.
        - maxSkew: 1
          minDomains: {{ max 1 $postgres.replicas }}
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: {{ include "windlass.labels" . }}
        {{- end }}
        {{- if not (hasKey $spread "topology.kubernetes.io/zone ScheduleAnyway") }}
        # Prefer two nodes in one zone to a node that cannot be scheduled.
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{ include "windlass.labels" . }}
        {{- end }}
      initContainers:
        {{- include "windlass.further" (list $pod.initContainers (list "migrate" "windlass") 8) }}
        # Creates or upgrades the tables. If it fails, the update stops, and the other nodes go on.
        - name: migrate
          image: {{ include "windlass.image" . }}
          args: [store, migrate]
          env:
            - { name: WINDLASS_STORE_FILE, value: /etc/windlass/migration/store }
            {{- if $postgres.ca }}
            - { name: WINDLASS_STORE_CA, value: /etc/windlass/migration/store-ca.pem }
            {{- end }}
            {{- with .Values.settings.store_accept_off }}
            - { name: WINDLASS_STORE_ACCEPT_OFF, value: {{ quote . }} }
            {{- end }}
          {{- include "windlass.containerSecurity" true | nindent 10 }}
          resources:
            requests: { cpu: 100m, memory: 64Mi }
            limits: { memory: 256Mi }
          volumeMounts:
            - { name: migration, mountPath: /etc/windlass/migration, readOnly: true }
      {{- end }}
      containers:
        - name: windlass
          image: {{ include "windlass.image" . }}
          args:
            - server
            {{- if $postgres.enabled }}
            - --name=$(POD_NAME)
            # Unlike a DNS name, the pod's address is available immediately.
            - --advertise=$(POD_IP)
            {{- if $postgres.ca }}
            - --store-ca=/etc/windlass/secret/store-ca.pem
            {{- end }}
            {{- else }}
            # The root of a volume belongs to root, and may contain lost+found.
            - --data-dir=/var/lib/windlass/data
            {{- end }}
          {{- with .Values.backup.secret }}
          envFrom: [{ secretRef: { name: {{ . }} } }]
          {{- end }}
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
            {{- if .Values.tls.secret }}
            - { name: WINDLASS_SERVER, value: "{{ include "windlass.host" . }}:7421" }
            - { name: WINDLASS_TLS_CA, value: /etc/windlass/tls/ca.crt }
            {{- end }}
            {{- with .Values.env }}{{ toYaml . | nindent 12 }}{{ end }}
          ports:
            {{- range $name, $port := include "windlass.tcpPorts" . | fromYaml }}
            - { name: {{ $name }}, containerPort: {{ $port }} }
            {{- end }}
            {{- if $postgres.enabled }}
            - { name: gossip, containerPort: 7422, protocol: UDP }
            {{- end }}
          startupProbe:
            {{ $alive }}
            periodSeconds: 2
            # Allow ten minutes, because a server first reads its store.
            failureThreshold: 300
          # Checks liveness, not readiness, so that a node is not killed when its database is unavailable. The
          # threshold is generous because killing the owner causes a fail-over.
          livenessProbe:
            {{ $alive }}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # This probe reacts quickly, because it moves clients to another node. It ignores a quota and a low disk,
          # because workers and operators must then still reach the node to free space.
          readinessProbe:
            httpGet: { path: "/readyz?ignore_space=true", port: http{{ $scheme }} }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          {{- if $postgres.enabled }}
          lifecycle:
            preStop:
              exec:
                # Wait until the Service sends no new connections here. SIGTERM then hands the namespaces over.
                # Do not run `windlass node drain` here, because a standby would forward it to the owner.
                command: ["sleep", "5"]
          {{- end }}
          {{- include "windlass.containerSecurity" true | nindent 10 }}
          resources:
            requests: { cpu: {{ quote .Values.cpu }}, memory: {{ $memory }}Mi }
            # Twice the `memory` of all namespaces, because one node may have to run them all, plus 256 MiB.
            limits: { memory: {{ $memory }}Mi }
          volumeMounts:
            - { name: config, mountPath: /etc/windlass/windlass.toml, subPath: windlass.toml, readOnly: true }
            - { name: secret, mountPath: /etc/windlass/secret, readOnly: true }
            {{- if .Values.tls.secret }}
            - { name: tls, mountPath: /etc/windlass/tls, readOnly: true }
            {{- end }}
            {{- if not $postgres.enabled }}
            - { name: data, mountPath: /var/lib/windlass }
            {{- end }}
            {{- if .Values.backup.claim }}
            - { name: backup, mountPath: {{ include "windlass.backupTarget" . }} }
            {{- end }}
            {{- with .Values.volumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
        {{- include "windlass.further" (list $pod.containers (list "migrate" "windlass") 8) }}
      volumes:
        {{- include "windlass.further" (list $pod.volumes (list "backup" "config" "data" "migration" "secret" "tls") 8) }}
        {{- with .Values.backup.claim }}
        - name: backup
          persistentVolumeClaim: { claimName: {{ . }} }
        {{- end }}
        - name: config
          configMap: { name: {{ .Release.Name }} }
        - name: secret
          secret: { secretName: {{ include "windlass.secret" . }}, defaultMode: 0440 }
        {{- with .Values.tls.secret }}
        - name: tls
          secret: { secretName: {{ . }}, defaultMode: 0440 }
        {{- end }}
        {{- if $postgres.enabled }}
        # The migration does not get the admin token.
        - name: migration
          projected:
            defaultMode: 0440
            sources:
              - secret:
                  name: {{ $postgres.migrationSecret | default (include "windlass.secret" .) }}
                  items: [{ key: store, path: store }]
              {{- if $postgres.ca }}
              - secret:
                  name: {{ include "windlass.secret" . }}
                  items: [{ key: store-ca.pem, path: store-ca.pem }]
              {{- end }}
        {{- end }}
  {{- if not $postgres.enabled }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.volume.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests: { storage: {{ .Values.volume.size }} }
  {{- end }}
