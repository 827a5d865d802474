{{- /* After a failed installation, as with a wrong image, the upgrade that repairs it must create the store. */}}
{{- $label := printf "%s-create-store" .Release.Name }}
{{- $isWanted := or .Release.IsInstall .Values.volume.createStore }}
{{- range (lookup "batch/v1" "Job" .Release.Namespace "").items }}
{{- if and (eq $label (dig "metadata" "labels" "app.kubernetes.io/name" "" .)) (not (dig "status" "succeeded" 0 .)) }}{{ $isWanted = true }}{{ end }}
{{- end }}
{{- if and $isWanted (not .Values.postgres.enabled) (not .Values.backup.restore) }}
{{- $own := list "restartPolicy" "affinity" "containers" "volumes" }}
{{- /* A Job cannot be changed, so each revision has its own. */}}
{{- $revision := list .Release.Revision .Chart.Version .Values | toJson | sha256sum | trunc 6 -}}
# Creates the store once. The server never does, so that a lost volume stops it instead of making it begin
# without data. The command changes nothing if there is a store, and fails if there is a backup to restore.
apiVersion: batch/v1
kind: Job
{{ include "windlass.metadata" (list . (print "-create-" $revision)) }}
  labels: { app.kubernetes.io/name: {{ $label }} }
spec:
  template:
    metadata:
      labels: { app.kubernetes.io/name: {{ $label }} }
    spec:
      {{- include "windlass.pod" (dict "user" 10001 "pod" .Values.pod "own" $own "pullSecrets" .Values.image.pullSecrets) | nindent 6 }}
      restartPolicy: Never
      # Only one machine at a time can mount the volume.
      affinity:
        podAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{ include "windlass.labels" . }}
      containers:
        - name: create-store
          image: {{ include "windlass.image" . }}
          args: [store, create, /var/lib/windlass/data]
          {{- with .Values.backup.secret }}
          envFrom: [{ secretRef: { name: {{ . }} } }]
          {{- end }}
          env:
            - { name: WINDLASS_REQUIRE_STORE, value: "false" }
            {{- with .Values.env }}{{ toYaml . | nindent 12 }}{{ end }}
          {{- include "windlass.containerSecurity" true | nindent 10 }}
          resources:
            requests: { cpu: 10m, memory: 64Mi }
            limits: { memory: 256Mi }
          volumeMounts:
            - { name: config, mountPath: /etc/windlass/windlass.toml, subPath: windlass.toml, readOnly: true }
            - { name: secret, mountPath: /etc/windlass/secret, readOnly: true }
            - { name: data, mountPath: /var/lib/windlass }
            {{- if .Values.backup.claim }}
            - { name: backup, mountPath: {{ include "windlass.backupTarget" . }} }
            {{- end }}
            {{- with .Values.volumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        {{- include "windlass.further" (list (.Values.pod | default dict).volumes (list "backup" "config" "data" "secret") 8) }}
        - name: config
          configMap: { name: {{ .Release.Name }} }
        - name: secret
          secret: { secretName: {{ include "windlass.secret" . }}, defaultMode: 0440 }
        - name: data
          persistentVolumeClaim: { claimName: data-{{ .Release.Name }}-0 }
        {{- with .Values.backup.claim }}
        - name: backup
          persistentVolumeClaim: { claimName: {{ . }} }
        {{- end }}
{{- end }}
