{{- $hosts := concat (list (include "windlass.serviceNames" .) .Values.ingress.host) .Values.hosts | compact }}
{{- $all := dict "faktory" "off" "amqp" "off" "gossip" "off" "log_format" "json" "reserve_management" true }}
{{- $_ := set $all "hosts" (join "," $hosts) }}
{{- $_ := set $all "memory" (printf "%dMiB" (int .Values.memoryMiB)) }}
{{- $_ := set $all "admin_token_file" "/etc/windlass/secret/admin-token" }}
{{- if .Values.encryption }}{{ $_ := set $all "encryption_keys_file" "/etc/windlass/secret/encryption-keys" }}{{ end }}
{{- range $name, $port := include "windlass.tcpPorts" . | fromYaml }}
{{- $_ := set $all $name (printf "0.0.0.0:%v" $port) }}
{{- end }}
{{- if .Values.postgres.enabled }}
{{- $_ := set $all "store_file" "/etc/windlass/secret/store" }}
{{- $_ := set $all "gossip" "0.0.0.0:7422" }}
{{- $_ := set $all "cluster" .Release.Name }}
{{- $_ := set $all "seed" (printf "%s-nodes:7422" .Release.Name) }}
{{- else }}
{{- $_ := set $all "require_store" true }}
{{- end }}
{{- with include "windlass.backupTarget" . }}{{ $_ := set $all "backup_to" . }}{{ end }}
{{- if .Values.backup.role }}{{ $_ := set $all "backup_credentials" "role" }}{{ end }}
{{- if .Values.tls.secret }}
{{- $_ := merge $all (dict "tls_cert" "/etc/windlass/tls/tls.crt" "tls_key" "/etc/windlass/tls/tls.key") }}
{{- end }}
{{- with .Values.ingress.host }}{{ $_ := set $all "dashboard_url" (printf "https://%s" .) }}{{ end -}}
# The settings that all nodes share (docs/reference/configuration.md). A change restarts them.
apiVersion: v1
kind: ConfigMap
{{ include "windlass.metadata" (list . "") }}
data:
  windlass.toml: |
    {{- range $key, $value := mergeOverwrite $all .Values.settings }}
    {{ $key }} = {{ toRawJson $value }}
    {{- end }}
