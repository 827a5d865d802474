{{- $policy := .Values.networkPolicy }}
{{- if $policy.enabled }}
{{- $namespaces := list }}
{{- if .Values.ingress.host }}{{ $namespaces = append $namespaces $policy.ingressNamespace }}{{ end }}
{{- if .Values.serviceMonitor.tokenSecret }}{{ $namespaces = append $namespaces $policy.monitoringNamespace }}{{ end }}
{{- range include "windlass.workers" . | fromYaml }}
{{- if .autoscaling.enabled }}{{ $namespaces = append $namespaces $policy.kedaNamespace }}{{ end }}
{{- end -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
{{ include "windlass.metadata" (list . "") }}
spec:
  podSelector:
    matchLabels: {{ include "windlass.labels" . }}
  policyTypes: [Ingress{{ if not $policy.open }}, Egress{{ end }}]
  ingress:
    - ports:
        {{- range $name, $_ := include "windlass.tcpPorts" . | fromYaml }}
        - { port: {{ $name }}, protocol: TCP }
        {{- end }}
      {{- if not $policy.open }}
      from:
        - podSelector:
            matchLabels: {{ include "windlass.labels" . }}
        - podSelector:
            matchLabels: { app.kubernetes.io/name: {{ .Release.Name }}-worker }
        {{- if .Values.postgres.backup.claim }}
        - podSelector:
            matchLabels: { app.kubernetes.io/name: {{ .Release.Name }}-backup }
        {{- end }}
        {{- with $policy.clients }}{{ toYaml . | nindent 8 }}{{ end }}
      {{- end }}
    {{- range uniq $namespaces }}
    - ports: [{ port: http, protocol: TCP }]
      from:
        - namespaceSelector:
            matchLabels: { kubernetes.io/metadata.name: {{ quote . }} }
    {{- end }}
    {{- if .Values.postgres.enabled }}
    # A worker that cannot reach this port is monitored by its heartbeats, which takes a few seconds longer.
    - ports:
        - { port: gossip, protocol: UDP }
      from:
        - podSelector:
            matchLabels: {{ include "windlass.labels" . }}
        {{- if $policy.open }}
        - namespaceSelector: {}
          podSelector:
            matchLabels: { windlass/gossip: "true" }
        {{- end }}
    {{- end }}
  {{- if not $policy.open }}
  egress:
    - ports: [{ port: 53, protocol: UDP }, { port: 53, protocol: TCP }]
    - to:
        - podSelector:
            matchLabels: {{ include "windlass.labels" . }}
    {{- if .Values.postgres.enabled }}
    - {{ toJson $policy.postgres }}
    {{- end }}
    {{- if .Values.backup.bucket }}
    - {{ toJson $policy.bucket }}
    {{- end }}
    {{- with $policy.egress }}{{ toYaml . | nindent 4 }}{{ end }}
  {{- end }}
{{- if .Values.workers }}
---
# Workers accept no connections. The probes of their own machine are always allowed.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
{{ include "windlass.metadata" (list . "-worker") }}
spec:
  podSelector:
    matchLabels: { app.kubernetes.io/name: {{ .Release.Name }}-worker }
  policyTypes: [Ingress]
{{- end }}
{{- end }}
