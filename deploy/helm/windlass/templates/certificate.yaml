{{- if .Values.tls.issuerRef -}}
apiVersion: cert-manager.io/v1
kind: Certificate
{{ include "windlass.metadata" (list . "") }}
spec:
  secretName: {{ required "set tls.secret to a name for the certificate's Secret" .Values.tls.secret }}
  issuerRef: {{ toJson .Values.tls.issuerRef }}
  dnsNames: {{ concat (include "windlass.serviceNames" . | splitList ",") .Values.hosts | toJson }}
{{- end }}
