{{- /* The pod specification of a worker. Takes the root, the worker's name and its values. */}}
{{- define "windlass.workerPod" -}}
{{- $root := index . 0 }}
{{- $name := index . 1 }}
{{- with index . 2 }}
{{- $pod := .pod | default dict }}
{{- $own := list "terminationGracePeriodSeconds" "containers" "volumes" }}
{{- $volumes := list "tmp" "secret" }}
{{- range .volumes }}{{ $volumes = append $volumes .name }}{{ end }}
      {{- include "windlass.pod" (dict "user" .runAsUser "pod" $pod "own" $own "pullSecrets" $root.Values.image.pullSecrets) | nindent 6 }}
      terminationGracePeriodSeconds: {{ $pod.terminationGracePeriodSeconds | default .stopSeconds }}
      containers:
        - name: worker
          image: {{ required (printf "set workers.%s.image" $name) .image | quote }}
          command: {{ toStrings .command | toJson }}
          envFrom: {{ toJson .envFrom }}
          env:
            - { name: WINDLASS_URL, value: "{{ include "windlass.url" $root }}" }
            - { name: WINDLASS_SERVER, value: "{{ include "windlass.host" $root }}:7421" }
            - { name: WINDLASS_ACCESS_TOKEN_FILE, value: /etc/windlass/secret/token }
            {{- if .probes }}
            - { name: WINDLASS_PROBE, value: "0.0.0.0:7430" }
            {{- end }}
            {{- if $root.Values.tls.secret }}
            - { name: WINDLASS_TLS_CA, value: /etc/windlass/secret/ca.crt }
            - { name: NODE_EXTRA_CA_CERTS, value: /etc/windlass/secret/ca.crt }
            {{- end }}
            {{- with .env }}{{ toYaml . | nindent 12 }}{{ end }}
          {{- if .probes }}
          ports:
            - { name: probe, containerPort: 7430 }
          startupProbe:
            httpGet: { path: /healthz, port: probe }
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: { path: /healthz, port: probe }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: {{ div .blockedSeconds 10 | add1 }}
          readinessProbe:
            httpGet: { path: /readyz, port: probe }
            periodSeconds: 5
            timeoutSeconds: 5
          {{- end }}
          {{- include "windlass.containerSecurity" .readOnlyRootFilesystem | nindent 10 }}
          resources: {{ toJson .resources }}
          volumeMounts:
            - { name: secret, mountPath: /etc/windlass/secret, readOnly: true }
            - { name: tmp, mountPath: /tmp }
            {{- with .volumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
        {{- include "windlass.further" (list $pod.containers (list "worker") 8) }}
      volumes:
        {{- include "windlass.further" (list $pod.volumes $volumes 8) }}
        - { name: tmp, emptyDir: {} }
        - name: secret
          projected:
            defaultMode: 0440
            sources:
              - secret:
                  name: {{ required (printf "set workers.%s.tokenSecret" $name) .tokenSecret }}
                  items: [{ key: token, path: token }]
              {{- if $root.Values.tls.secret }}
              - {{ include "windlass.authorities" $root }}
              {{- end }}
        {{- with .volumes }}{{ toYaml . | nindent 8 }}{{ end }}
{{- end }}
{{- end }}

{{- range $name, $_ := include "windlass.workers" . | fromYaml }}
{{- $labels := printf "{ app.kubernetes.io/name: %s-worker, app.kubernetes.io/component: %q }" $.Release.Name $name }}
---
apiVersion: apps/v1
kind: Deployment
{{ include "windlass.metadata" (list $ (print "-" $name)) }}
  labels: {{ $labels }}
spec:
  {{- if not .autoscaling.enabled }}
  replicas: {{ .replicas }}
  {{- end }}
  selector:
    matchLabels: {{ $labels }}
  template:
    metadata:
      labels: {{ merge (fromYaml $labels) .podLabels | toJson }}
      annotations: {{ toJson .podAnnotations }}
    spec:
      {{- include "windlass.workerPod" (list $ $name .) }}
{{- if and .apply .apply.tokenSecret (not $.Values.backup.restore) }}
{{- $job := deepCopy . }}
{{- $_ := set $job "tokenSecret" .apply.tokenSecret }}
{{- $_ := set $job "command" (.apply.command | default (append .command "--apply")) }}
{{- $_ := set $job "probes" false }}
{{- $_ := set $job "pod" (set (omit (.pod | default dict) "containers") "restartPolicy" "Never") }}
---
# Stores the schedules and limits that the application declares, which a worker's token may not do.
apiVersion: batch/v1
kind: Job
{{ include "windlass.metadata" (list $ (print "-" $name "-apply")) }}
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  template:
    metadata:
      # The network policy admits the name of the workers.
      labels: {{ merge (dict "app.kubernetes.io/component" (print $name "-apply")) (fromYaml $labels) .podLabels | toJson }}
      annotations: {{ toJson .podAnnotations }}
    spec:
      {{- include "windlass.workerPod" (list $ $name $job) }}
{{- end }}
{{- end }}
