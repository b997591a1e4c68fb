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
---
# Kubernetes lets any pod of a namespace share a claim. The kubelet starts such a pod only if the claim is reserved for it.
# A policy for pods could not tell from a claim's name whether the claim has Rowen's GPUs.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: rowen-shared-claim
  labels: {{- include "rowen.labels" (list . "kube") | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - {apiGroups: [resource.k8s.io], apiVersions: [v1], operations: [UPDATE], resources: [resourceclaims/status]}
  matchConditions:
    - name: allocated-by-rowen
      expression: "oldObject.?status.?allocation.?devices.?results.orValue([]).exists(one, one.driver == 'gpu.rowen.dev')"
  validations:
    - expression: >-
        object.?status.?reservedFor.orValue([]).all(pod,
        oldObject.status.?reservedFor.orValue([]).exists(old, old.uid == pod.uid))
      message: a claim for Rowen's GPUs cannot be shared with another pod; request GPUs for each pod instead
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: rowen-shared-claim
  labels: {{- include "rowen.labels" (list . "kube") | nindent 4 }}
spec:
  policyName: rowen-shared-claim
  validationActions: [Deny]
{{- end }}
