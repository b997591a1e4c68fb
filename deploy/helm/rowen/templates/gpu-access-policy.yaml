{{- /* With --reuse-values, an upgrade from an earlier chart lacks these values. */}}
{{- $policy := .Values.gpuAccessPolicy | default dict }}
{{- if $policy.enabled }}
# A pod is exempt if its node affinity excludes the agents' nodes. The kubelet enforces that even for a pod with nodeName.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: rowen-gpu-access
  labels: {{- include "rowen.labels" (list . "kube") | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}
      - {apiGroups: [""], apiVersions: [v1], operations: [UPDATE], resources: [pods/ephemeralcontainers]}
  variables:
    - name: terms
      expression: >-
        object.spec.?affinity.?nodeAffinity.?requiredDuringSchedulingIgnoredDuringExecution.?nodeSelectorTerms.orValue([])
    - name: avoidsAgents
      expression: >-
        size(variables.terms) > 0 && variables.terms.all(term, term.?matchExpressions.orValue([]).exists(one,
        one.key == 'rowen.dev/agent' &&
        (one.operator == 'DoesNotExist' || (one.operator == 'NotIn' && 'true' in one.values))))
  validations:
    {{- $advice := "; to run it on other nodes, require the node affinity `rowen.dev/agent NotIn [true]`, or ask an operator to exempt the namespace" }}
    {{- range list "containers" "initContainers" "ephemeralContainers" }}
    - expression: >-
        variables.avoidsAgents ||
        !object.spec.?{{ . }}.orValue([]).exists(one, one.?securityContext.?privileged.orValue(false))
      message: {{ print "a privileged pod could use GPUs that Rowen has given to others" $advice | quote }}
    {{- end }}
    - expression: >-
        variables.avoidsAgents ||
        !(object.spec.?runtimeClassName.orValue('') in {{ dig "runtimeClasses" (list "nvidia" "nvidia-cdi" "nvidia-legacy") $policy | toJson }})
      message: {{ print "a pod with NVIDIA's runtime could use GPUs that Rowen has given to others, and needs no runtimeClassName for its own" $advice | quote }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: rowen-gpu-access
  labels: {{- include "rowen.labels" (list . "kube") | nindent 4 }}
spec:
  policyName: rowen-gpu-access
  validationActions: [Deny]
  matchResources:
    namespaceSelector:
      matchExpressions:
        - key: kubernetes.io/metadata.name
          operator: NotIn
          values: {{ append (dig "exemptNamespaces" (list "kube-system" "gpu-operator" "nvidia-dra-driver-gpu") $policy) .Release.Namespace | uniq | toJson }}
{{- end }}
