{{- /*
A service mesh takes a port named http for plain HTTP, and would wait for the client to speak first on the others. Between
the nodes of a cluster, even the HTTP port is not plain HTTP, because a standby sends a PROXY header first.
*/}}
{{- $http := .Values.postgres.enabled | ternary "tcp" "http" }}
{{- $annotations := dict }}
{{- if .Values.tls.secret }}
{{- $http = "https" }}
{{- $_ := set $annotations "traefik.ingress.kubernetes.io/service.serversscheme" "https" }}
{{- end -}}
# The Service for clients and workers. It selects any ready node, because standbys proxy connections to the
# owner.
apiVersion: v1
kind: Service
{{ include "windlass.metadata" (list . "") }}
  labels: {{ include "windlass.labels" . }}
  {{- with mergeOverwrite $annotations ((.Values.service).annotations | default dict) }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  selector: {{ include "windlass.labels" . }}
  ports:
    {{- range $name, $port := include "windlass.tcpPorts" . | fromYaml }}
    - { name: {{ $name }}, port: {{ $port }}, targetPort: {{ $name }}, appProtocol: {{ eq $name "http" | ternary $http "tcp" }} }
    {{- end }}
---
# The headless Service for gossip and for Prometheus. Its name resolves to the addresses of all nodes.
apiVersion: v1
kind: Service
{{ include "windlass.metadata" (list . "-nodes") }}
  labels: { app.kubernetes.io/name: {{ .Release.Name }}, app.kubernetes.io/component: nodes }
spec:
  clusterIP: None
  # Nodes must find each other before they are ready, because a standby is only ready once it knows the owner.
  publishNotReadyAddresses: true
  selector: {{ include "windlass.labels" . }}
  ports:
    {{- if .Values.postgres.enabled }}
    - { name: gossip, port: 7422, targetPort: gossip, protocol: UDP }
    {{- end }}
    - { name: http, port: 7420, targetPort: http, appProtocol: {{ $http }} }
