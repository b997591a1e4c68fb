{{- $self := list . "check-idle" }}
# Makes `helm uninstall` fail while work is running. `--no-hooks` skips this check.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "rowen.metadata" $self | nindent 2 }}
  annotations:
    helm.sh/hook: pre-delete
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 120
  ttlSecondsAfterFinished: 3600
  template:
    metadata: {{- include "rowen.podMetadata" $self | nindent 6 }}
    spec:
      {{- include "rowen.controlPlanePod" $self | nindent 6 }}
      automountServiceAccountToken: false
      restartPolicy: Never
      containers:
        - name: check-idle
          {{- include "rowen.controlPlaneContainer" . | nindent 10 }}
          command: [/usr/libexec/rowen/check-idle.sh{{ if .Values.external.addresses }}, --pods{{ end }}]
          env:
            - {name: ROWEN_ADDR, value: {{ include "rowen.addresses" . }}}
            - {name: ROWEN_TLS, value: /etc/rowen/tls}
          resources: {requests: {cpu: 10m, memory: 32Mi}}
          volumeMounts: [{name: tls, mountPath: /etc/rowen/tls}, {name: tmp, mountPath: /tmp}]
      volumes:
        - name: tls
          {{- if .Values.external.addresses }}
          {{- include "rowen.kubeTlsVolume" . | nindent 10 }}
          {{- else }}
          {{- include "rowen.secretVolume" (list "rowen-ca" "ca.crt" "ca.key") | nindent 10 }}
          {{- end }}
        - {name: tmp, emptyDir: {medium: Memory}}
