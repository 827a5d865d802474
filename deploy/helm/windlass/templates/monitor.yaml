{{- if .Values.serviceMonitor.tokenSecret -}}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
{{ include "windlass.metadata" (list . "") }}
  labels: {{ toJson .Values.serviceMonitor.labels }}
spec:
  selector:
    matchLabels: { app.kubernetes.io/name: {{ .Release.Name }}, app.kubernetes.io/component: nodes }
  endpoints:
    - port: http
      path: /metrics/owned
      interval: 15s
      authorization:
        credentials: { name: {{ .Values.serviceMonitor.tokenSecret }}, key: token }
      # The rules in deploy/prometheus expect this name.
      relabelings:
        - { targetLabel: job, replacement: windlass }
      {{- with .Values.tls.secret }}
      scheme: https
      tlsConfig:
        serverName: {{ include "windlass.host" $ }}
        ca:
          secret: { name: {{ . }}, key: ca.crt }
      {{- else }}
    # With TLS, the owner would answer in place of a standby.
    - port: http
      path: /metrics/node
      interval: 15s
      relabelings:
        - { targetLabel: job, replacement: windlass-node }
      {{- end }}
{{- end }}
