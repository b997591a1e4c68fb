{{/* The templates for a component take the list (ROOT COMPONENT). */}}

{{- define "rowen.selector" -}}
app.kubernetes.io/name: rowen
app.kubernetes.io/component: {{ index . 1 }}
{{- end }}

{{- define "rowen.labels" -}}
{{ include "rowen.selector" . }}
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/managed-by: {{ (first .).Release.Service }}
{{- end }}

{{/* An optional third item replaces the component in the object's name. */}}
{{- define "rowen.metadata" -}}
name: rowen-{{ last . }}
namespace: {{ (first .).Release.Namespace | quote }}
labels: {{- include "rowen.labels" . | nindent 2 }}
{{- end }}

{{- define "rowen.podMetadata" -}}
labels: {{- include "rowen.labels" . | nindent 2 }}
annotations: {{ toJson (first .).Values.podAnnotations }}
{{- end }}

{{/* Agents run on the hosts, which cannot resolve the names of Services, so replicas are known by their cluster IPs. */}}
{{- define "rowen.addresses" -}}
{{- $services := list }}
{{- range until (int .Values.replicas.count) }}
{{- $services = append $services (printf "$(ROWEN_REPLICA_%d_SERVICE_HOST):7077" .) }}
{{- end }}
{{- coalesce .Values.external.addresses .Values.replicas.addresses $services | join "," | quote }}
{{- end }}

{{- define "rowen.image" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
{{- end }}

{{- define "rowen.controlPlaneContainer" -}}
{{ include "rowen.image" . }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{- define "rowen.controlPlanePod" -}}
{{- $values := (first .).Values -}}
imagePullSecrets: {{ toJson $values.image.pullSecrets }}
nodeSelector: {{ toJson $values.controlPlane.nodeSelector }}
tolerations: {{ toJson $values.controlPlane.tolerations }}
priorityClassName: {{ quote $values.controlPlane.priorityClassName }}
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
affinity:
  {{- if not $values.controlPlane.allowOnAgentNodes }}
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms:
        - matchExpressions: [{key: rowen.dev/agent, operator: NotIn, values: ["true"]}]
  {{- end }}
  podAntiAffinity:
    preferredDuringSchedulingIgnoredDuringExecution:
      - weight: 100
        podAffinityTerm:
          topologyKey: kubernetes.io/hostname
          labelSelector:
            matchLabels: {{- include "rowen.selector" . | nindent 14 }}
{{- end }}

{{/* Takes the list (SECRET KEY...). Naming the keys makes a pod wait until the Secret has been filled. */}}
{{- define "rowen.secretVolume" -}}
secret:
  secretName: {{ first . | quote }}
  defaultMode: 288 # 0440
  items:
    {{- range rest . }}
    - {key: {{ . }}, path: {{ . }}}
    {{- end }}
{{- end }}

{{- define "rowen.kubeTlsVolume" -}}
{{ include "rowen.secretVolume" (list (.Values.external.tlsSecret | default "rowen-kube-tls") "ca.crt" "tls.crt" "tls.key") }}
{{- end }}

{{/* Takes a component's `storage` values. */}}
{{- define "rowen.volumeClaim" -}}
- metadata: {name: data}
  spec:
    accessModes: [ReadWriteOnce]
    resources: {requests: {storage: {{ quote .size }}}}
    {{- with .className }}
    storageClassName: {{ quote . }}
    {{- end }}
{{- end }}

{{/* A service account that is bound to the Role of the same name. */}}
{{- define "rowen.account" -}}
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "rowen.metadata" . | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- include "rowen.metadata" . | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: rowen-{{ last . }}}
subjects: [{kind: ServiceAccount, name: rowen-{{ last . }}, namespace: {{ quote (first .).Release.Namespace }}}]
{{- end }}

{{- define "rowen.disruptionBudget" -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "rowen.metadata" . | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "rowen.selector" . | nindent 6 }}
{{- end }}
