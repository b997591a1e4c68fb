{{- if not .Values.external.addresses }}
{{- $self := list . "replica" }}
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "rowen.metadata" $self | nindent 2 }}
spec:
  replicas: {{ .Values.replicas.count }}
  # No replica is ready without a quorum, so they must start together. Updates still replace one at a time.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels: {{- include "rowen.selector" $self | nindent 6 }}
  template:
    metadata: {{- include "rowen.podMetadata" $self | nindent 6 }}
    spec:
      {{- include "rowen.controlPlanePod" $self | nindent 6 }}
      serviceAccountName: rowen-replica
      containers:
        - name: replica
          {{- include "rowen.controlPlaneContainer" . | nindent 10 }}
          command: [/usr/libexec/rowen/replica.sh]
          args: {{ toStrings .Values.replicas.extraArgs | toJson }}
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: ROWEN_ADDR, value: {{ include "rowen.addresses" . }}}
            - {name: EXTRA_CONFIG, value: {{ .Values.replicas.config | replace "$" "$$" | quote }}}
          ports: [{name: api, containerPort: 7077}]
          readinessProbe:
            httpGet: {path: /readyz, port: api, scheme: HTTPS}
            periodSeconds: 3
            timeoutSeconds: 3
          resources: {{ toJson (.Values.replicas.resources | default dict) }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/rowen}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: tmp, emptyDir: {medium: Memory}}
  volumeClaimTemplates: {{- include "rowen.volumeClaim" .Values.replicas.storage | nindent 4 }}
{{- range until (int .Values.replicas.count) }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "rowen.metadata" (append $self (printf "replica-%d" .)) | nindent 2 }}
  # The Raft log records this cluster IP, so the Service must last as long as the replica's volume.
  annotations: {helm.sh/resource-policy: keep}
spec:
  ipFamilies: [IPv4]
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: rowen-replica-{{ . }}}
  ports: [{name: api, port: 7077}]
{{- end }}
---
apiVersion: v1
kind: Service
metadata: {{- include "rowen.metadata" (append $self "api") | nindent 2 }}
spec:
  ipFamilies: [IPv4]
  selector: {{- include "rowen.selector" $self | nindent 4 }}
  ports: [{name: api, port: 7077}]
---
{{ include "rowen.disruptionBudget" $self }}
---
# The first replica fills this Secret. Helm never sees the keys, so no upgrade or rollback replaces them.
apiVersion: v1
kind: Secret
metadata:
  {{- include "rowen.metadata" (append $self "ca") | nindent 2 }}
  annotations: {helm.sh/resource-policy: keep}
---
{{ include "rowen.account" $self }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- include "rowen.metadata" $self | nindent 2 }}
rules:
  - {apiGroups: [""], resources: [secrets], resourceNames: [rowen-ca], verbs: [get, patch]}
{{- end }}
