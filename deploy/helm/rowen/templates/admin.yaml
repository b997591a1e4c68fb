{{- if not .Values.external.addresses }}
{{- $self := list . "admin" }}
# Issues and renews the other components' credentials. Operators can also run `rowen` in this pod.
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "rowen.metadata" $self | nindent 2 }}
spec:
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {{- include "rowen.selector" $self | nindent 6 }}
  template:
    metadata: {{- include "rowen.podMetadata" $self | nindent 6 }}
    spec:
      {{- include "rowen.controlPlanePod" $self | nindent 6 }}
      serviceAccountName: rowen-admin
      containers:
        - name: admin
          {{- include "rowen.controlPlaneContainer" . | nindent 10 }}
          command: [/usr/libexec/rowen/admin.sh{{ if .Values.agent.rejoin }}, --rejoin{{ end }}]
          env:
            - {name: ROWEN_ADDR, value: {{ include "rowen.addresses" . }}}
            - {name: ROWEN_TLS, value: /tmp/admin}
          readinessProbe:
            exec: {command: [cat, /tmp/ready]}
            periodSeconds: 5
            timeoutSeconds: 5
          resources: {requests: {cpu: 10m, memory: 32Mi}}
          volumeMounts:
            - {name: ca, mountPath: /etc/rowen/ca}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: ca
          {{- include "rowen.secretVolume" (list "rowen-ca" "ca.crt" "ca.key") | nindent 10 }}
        - {name: tmp, emptyDir: {medium: Memory}}
{{- range list "kube-tls" "gateway-tls" "join-token" }}
---
# Created empty, because RBAC cannot limit the permission to create Secrets to certain names.
apiVersion: v1
kind: Secret
metadata: {{- include "rowen.metadata" (append $self .) | nindent 2 }}
{{- end }}
---
{{ include "rowen.account" $self }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- include "rowen.metadata" $self | nindent 2 }}
rules:
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [rowen-kube-tls, rowen-gateway-tls, rowen-join-token]
    verbs: [get, patch]
{{- end }}
