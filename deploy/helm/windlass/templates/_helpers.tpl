{{- define "windlass.metadata" -}}
{{- $root := index . 0 -}}
metadata:
  name: {{ $root.Release.Name }}{{ index . 1 }}
  namespace: {{ $root.Release.Namespace }}
{{- end }}

{{- define "windlass.labels" -}}
{ app.kubernetes.io/name: {{ .Release.Name }} }
{{- end }}

{{- define "windlass.image" -}}
{{- with .Values.image -}}
{{ required "set image.repository to where you have pushed the image" .repository }}
{{- if .digest }}@{{ .digest }}{{ else }}:{{ .tag | default $.Chart.AppVersion }}{{ end }}
{{- end }}
{{- end }}

{{- define "windlass.secret" -}}
{{ .Values.secret | default .Release.Name }}
{{- end }}

{{- define "windlass.host" -}}
{{ .Release.Name }}.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "windlass.serviceNames" -}}
{{- $host := include "windlass.host" . -}}
{{ .Release.Name }},{{ trimSuffix ".svc" $host }},{{ $host }},{{ $host }}.{{ .Values.clusterDomain }}
{{- end }}

{{- define "windlass.url" -}}
http{{ if .Values.tls.secret }}s{{ end }}://{{ include "windlass.host" . }}:7420
{{- end }}

{{- define "windlass.tcpPorts" -}}
http: 7420
native: 7421
{{ if .Values.ports.faktory }}faktory: 7419{{ end }}
{{ if .Values.ports.amqp }}amqp: 5672{{ end }}
{{- end }}

{{- define "windlass.backupTarget" -}}
{{ if .Values.backup.claim }}/var/lib/windlass-backup{{ else }}{{ .Values.backup.bucket }}{{ end }}
{{- end }}

{{/* The workers with their defaults. Merged resources could request more than their limit. */}}
{{- define "windlass.workers" -}}
{{- $all := dict }}
{{- range $name, $own := .Values.workers }}
{{- $worker := mergeOverwrite (deepCopy $.Values.workerDefaults) $own }}
{{- $_ := set $all $name (set $worker "resources" ($own.resources | default $worker.resources)) }}
{{- end }}
{{- toYaml $all }}
{{- end }}

{{/* The settings that servers and workers share, for the security profile `restricted`. */}}
{{- define "windlass.pod" -}}
{{- $security := dict "runAsNonRoot" true "runAsUser" .user "runAsGroup" .user "fsGroup" .user }}
{{- $_ := merge $security (dict "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault")) }}
{{- /* Service links would add WINDLASS_… variables, which would be read as settings. */}}
{{- $pod := dict "automountServiceAccountToken" false "enableServiceLinks" false "securityContext" $security }}
{{- with .pullSecrets }}{{ $_ := set $pod "imagePullSecrets" . }}{{ end }}
{{- /* The template that includes this one writes the keys in `own` itself. */}}
{{- $pod = mergeOverwrite $pod (deepCopy (.pod | default dict)) }}
{{- range .own }}{{ $_ := unset $pod . }}{{ end }}
{{- toYaml $pod }}
{{- end }}

{{/* The entries of a list in `pod`, except those with a name that the chart uses. Takes the list, those names and an indent. */}}
{{- define "windlass.further" -}}
{{- range index . 0 }}
{{- if not (has .name (index $ 1)) }}{{ toYaml (list .) | nindent (index $ 2) }}{{ end }}
{{- end }}
{{- end }}

{{/* The source of a projected volume that has the certificate authorities as ca.crt. */}}
{{- define "windlass.authorities" -}}
{{- with .Values.tls.bundle -}}
configMap: { name: {{ . }}, items: [{ key: ca.crt, path: ca.crt }] }
{{- else -}}
secret: { name: {{ .Values.tls.secret }}, items: [{ key: ca.crt, path: ca.crt }] }
{{- end }}
{{- end }}

{{- define "windlass.containerSecurity" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: {{ . }}
  capabilities: { drop: [ALL] }
{{- end }}
