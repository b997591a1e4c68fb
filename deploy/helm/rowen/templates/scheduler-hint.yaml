{{- if and .Values.admissionPolicy.enabled .Values.deviceClass.extendedResourceName }}
{{- $names := dig "scheduler_names" (list "rowen") .Values.kube.config }}
# kube-scheduler reports only "cannot allocate all claims" for such pods. This policy warns and never rejects, because
# other nodes may have a device plugin. It also covers workloads, because no user sees the warnings for a controller's pods.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: rowen-scheduler-name
  labels: {{- include "rowen.labels" (list . "kube") | nindent 4 }}
spec:
  failurePolicy: Ignore
  matchConstraints:
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}
      - {apiGroups: [batch], apiVersions: [v1], operations: [CREATE], resources: [jobs]}
      - {apiGroups: [apps], apiVersions: [v1], operations: [CREATE], resources: [deployments, statefulsets]}
  variables:
    - {name: pod, expression: "dyn(object.spec).?template.?spec.orValue(dyn(object.spec))"}
  validations:
    - expression: >-
        variables.pod.schedulerName != 'default-scheduler' || variables.pod.schedulerName in {{ toJson $names }} ||
        variables.pod.containers.all(one,
        one.?resources.?limits[?{{ toJson .Values.deviceClass.extendedResourceName }}].orValue('0') == '0')
      message: "to use the GPUs of Rowen's nodes, set `schedulerName: {{ first $names }}` in the pod's spec"
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: rowen-scheduler-name
  labels: {{- include "rowen.labels" (list . "kube") | nindent 4 }}
spec:
  policyName: rowen-scheduler-name
  validationActions: [Warn]
{{- end }}
