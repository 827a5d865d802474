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
      {{- include "windlass.pod" (dict "user" .runAsUser "pod" .pod "pullSecrets" $.Values.image.pullSecrets) | nindent 6 }}
      terminationGracePeriodSeconds: {{ .stopSeconds }}
      containers:
        - name: worker
          image: {{ required (printf "set workers.%s.image" $name) .image | quote }}
          command: {{ toStrings .command | toJson }}
          envFrom: {{ toJson .envFrom }}
          env:
            - { name: WINDLASS_URL, value: "{{ include "windlass.url" $ }}" }
            - { name: WINDLASS_SERVER, value: "{{ include "windlass.host" $ }}:7421" }
            - { name: WINDLASS_ACCESS_TOKEN_FILE, value: /etc/windlass/secret/token }
            {{- if .probes }}
            - { name: WINDLASS_PROBE, value: "0.0.0.0:7430" }
            {{- end }}
            {{- if $.Values.tls.secret }}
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
      volumes:
        - { name: tmp, emptyDir: {} }
        - name: secret
          projected:
            defaultMode: 0440
            sources:
              - secret:
                  name: {{ required (printf "set workers.%s.tokenSecret" $name) .tokenSecret }}
                  items: [{ key: token, path: token }]
              {{- with $.Values.tls.secret }}
              - secret:
                  name: {{ . }}
                  items: [{ key: ca.crt, path: ca.crt }]
              {{- end }}
        {{- with .volumes }}{{ toYaml . | nindent 8 }}{{ end }}
{{- end }}
