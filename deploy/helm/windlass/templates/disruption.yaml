{{- if .Values.postgres.enabled -}}
# Evict one node at a time when machines are drained. Each hands its namespaces over when it stops.
apiVersion: policy/v1
kind: PodDisruptionBudget
{{ include "windlass.metadata" (list . "") }}
spec:
  maxUnavailable: 1
  # A pod that is not ready serves nothing, so it must not block the draining of its machine.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{ include "windlass.labels" . }}
{{- end }}
