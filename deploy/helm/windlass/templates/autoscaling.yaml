{{- range $name, $_ := include "windlass.workers" . | fromYaml }}
{{- if .autoscaling.enabled }}
---
apiVersion: keda.sh/v1alpha1
kind: TriggerAuthentication
{{ include "windlass.metadata" (list $ (print "-" $name)) }}
spec:
  secretTargetRef:
    - { parameter: token, name: {{ .tokenSecret }}, key: token }
    {{- with $.Values.tls.secret }}
    # Only KEDA before 2.18 uses it.
    - { parameter: ca, name: {{ . }}, key: ca.crt }
    {{- end }}
---
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
{{ include "windlass.metadata" (list $ (print "-" $name)) }}
spec:
  scaleTargetRef: { name: {{ $.Release.Name }}-{{ $name }} }
  minReplicaCount: {{ .autoscaling.min }}
  maxReplicaCount: {{ .autoscaling.max }}
  triggers:
    - type: metrics-api
      authenticationRef: { name: {{ $.Release.Name }}-{{ $name }} }
      metadata:
        url: "{{ include "windlass.url" $ }}/api/v1/demand?queues={{ join "," .autoscaling.queues | urlquery }}"
        valueLocation: demand
        targetValue: {{ quote .autoscaling.jobsPerPod }}
        authMode: bearer
{{- end }}
{{- end }}
