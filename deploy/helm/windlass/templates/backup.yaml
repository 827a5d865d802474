{{- $backup := .Values.backup }}
{{- $nightly := .Values.postgres.backup }}
{{- $target := include "windlass.backupTarget" . }}
{{- if and $target .Values.postgres.enabled }}{{ fail "with PostgreSQL, set postgres.backup instead of backup" }}{{ end }}
{{- if and $nightly.claim (not .Values.postgres.enabled) }}{{ fail "without PostgreSQL, set backup instead of postgres.backup" }}{{ end }}
{{- if and $backup.bucket $backup.claim }}{{ fail "set only one of backup.bucket and backup.claim" }}{{ end }}
{{- if and $backup.bucket (not (or $backup.secret $backup.role)) }}{{ fail "backup.bucket needs backup.secret or backup.role" }}{{ end }}
{{- /* A further container would keep a Job from ending. */}}
{{- $own := list "restartPolicy" "containers" "volumes" }}
{{- $volumes := (.Values.pod | default dict).volumes }}
{{- $pod := include "windlass.pod" (dict "user" 10001 "pod" .Values.pod "own" $own "pullSecrets" .Values.image.pullSecrets) }}
{{- $resources := printf "{ requests: { cpu: 100m, memory: 256Mi }, limits: { memory: %dMi } }" (add 256 (mul 2 .Values.memoryMiB .Values.namespaces)) }}
{{- if $backup.restore }}
# Fills the server's volume. The command refuses a data directory that is not empty.
apiVersion: batch/v1
kind: Job
{{ include "windlass.metadata" (list . "-restore") }}
spec:
  # A second attempt would hide the report of the first.
  backoffLimit: 0
  template:
    metadata:
      labels: { app.kubernetes.io/name: {{ .Release.Name }}-restore }
    spec:
      {{- $pod | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: restore
          image: {{ include "windlass.image" . }}
          args:
            - backup
            - /var/lib/windlass/data
            - {{ required "backup.restore needs backup.bucket or backup.claim" $target | print "--from=" | quote }}
            {{- if $backup.role }}
            - --backup-credentials=role
            {{- end }}
            {{- if .Values.encryption }}
            - --encryption-keys-file=/etc/windlass/secret/encryption-keys
            {{- end }}
          {{- with $backup.secret }}
          envFrom: [{ secretRef: { name: {{ . }} } }]
          {{- end }}
          {{- with .Values.env }}
          env: {{ toJson . }}
          {{- end }}
          {{- include "windlass.containerSecurity" true | nindent 10 }}
          resources: {{ $resources }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/windlass }
            # For a private CA in AWS_CA_BUNDLE.
            - { name: secret, mountPath: /etc/windlass/secret, readOnly: true }
            {{- if $backup.claim }}
            - { name: backup, mountPath: {{ $target }}, readOnly: true }
            {{- end }}
            {{- with .Values.volumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        {{- include "windlass.further" (list $volumes (list "backup" "data" "secret") 8) }}
        - name: data
          persistentVolumeClaim: { claimName: data-{{ .Release.Name }}-0 }
        - name: secret
          secret: { secretName: {{ include "windlass.secret" . }}, defaultMode: 0440 }
        {{- with $backup.claim }}
        - name: backup
          persistentVolumeClaim: { claimName: {{ . }} }
        {{- end }}
{{- else if $nightly.claim }}
apiVersion: batch/v1
kind: CronJob
{{ include "windlass.metadata" (list . "-backup") }}
spec:
  schedule: {{ quote $nightly.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      template:
        metadata:
          labels: { app.kubernetes.io/name: {{ .Release.Name }}-backup }
        spec:
          {{- $pod | nindent 10 }}
          restartPolicy: Never
          containers:
            - name: backup
              image: {{ include "windlass.image" . }}
              command: [/usr/local/libexec/windlass-backup, /var/lib/windlass-backup, {{ quote $nightly.keep }}]
              env:
                - { name: WINDLASS_SERVER, value: "{{ include "windlass.host" . }}:7421" }
                - { name: WINDLASS_ACCESS_TOKEN_FILE, value: /etc/windlass/secret/admin-token }
                {{- if .Values.encryption }}
                - { name: WINDLASS_ENCRYPTION_KEYS_FILE, value: /etc/windlass/secret/encryption-keys }
                {{- end }}
                {{- if .Values.tls.secret }}
                - { name: WINDLASS_TLS_CA, value: /etc/windlass/secret/ca.crt }
                {{- end }}
              {{- include "windlass.containerSecurity" true | nindent 14 }}
              resources: {{ $resources }}
              volumeMounts:
                - { name: backup, mountPath: /var/lib/windlass-backup }
                - { name: secret, mountPath: /etc/windlass/secret, readOnly: true }
          volumes:
            {{- include "windlass.further" (list $volumes (list "backup" "secret") 12) }}
            - name: backup
              persistentVolumeClaim: { claimName: {{ $nightly.claim }} }
            - name: secret
              projected:
                defaultMode: 0440
                sources:
                  - secret:
                      name: {{ include "windlass.secret" . }}
                      items:
                        - { key: admin-token, path: admin-token }
                        {{- if .Values.encryption }}
                        - { key: encryption-keys, path: encryption-keys }
                        {{- end }}
                  {{- if .Values.tls.secret }}
                  - {{ include "windlass.authorities" . }}
                  {{- end }}
{{- end }}
