{{- if .Values.admissionPolicy.enabled }}
# A pod that is created with a node bypasses the scheduler, and would run without GPUs and outside every queue.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: rowen-node-name
  labels: {{- include "rowen.labels" (list . "kube") | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}
  matchConditions:
    - name: scheduled-by-rowen
      expression: {{ dig "scheduler_names" (list "rowen") .Values.kube.config | toJson | print "object.spec.schedulerName in " | quote }}
  validations:
    - expression: "!has(object.spec.nodeName) || object.spec.nodeName == ''"
      message: a pod that Rowen schedules cannot set nodeName; use a nodeSelector for kubernetes.io/hostname instead
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: rowen-node-name
  labels: {{- include "rowen.labels" (list . "kube") | nindent 4 }}
spec:
  policyName: rowen-node-name
  validationActions: [Deny]
{{- end }}
