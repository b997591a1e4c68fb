{{- /* Rejects values that cannot work. This file creates no objects. */}}
{{- with .Values }}
{{- $_ := required "image.repository is required; build the image with deploy/image/build.sh" .image.repository }}
{{- if .external.addresses }}
  {{- $_ = required "external.tlsSecret is required with external.addresses" .external.tlsSecret }}
  {{- if .agent.enabled }}
    {{- $_ = required "external.joinTokenSecret is required unless agent.enabled is false" .external.joinTokenSecret }}
  {{- end }}
{{- else if or .external.tlsSecret .external.joinTokenSecret }}
  {{- fail "external.addresses is required with the other external values" }}
{{- else if lt (int .replicas.count) 1 }}
  {{- fail "replicas.count must be at least 1; for replicas outside Kubernetes, set external.addresses" }}
{{- else if and .replicas.addresses (ne (len .replicas.addresses) (int .replicas.count)) }}
  {{- fail "replicas.addresses must have one address for each replica" }}
{{- end }}
{{- if not (regexMatch "^(/[A-Za-z0-9_][A-Za-z0-9._-]*)+$" .agent.hostDir) }}
  {{- fail "agent.hostDir must be an absolute path without spaces or a final slash" }}
{{- end }}
{{- /* An upgrade that keeps the name changes nothing for other classes, and must stay possible. */}}
{{- $resource := .deviceClass.extendedResourceName }}
{{- $classes := list }}
{{- range (lookup "resource.k8s.io/v1" "DeviceClass" "" "").items }}
  {{- if and $resource (eq (dig "spec" "extendedResourceName" "" .) $resource) }}
    {{- $classes = append $classes .metadata.name }}
  {{- end }}
{{- end }}
{{- if and $classes (not (has "gpu.rowen.dev" $classes)) }}
  {{- fail (printf "the DeviceClass %s already provides %s, and its pods would stay pending; remove it (for NVIDIA's DRA driver, set resources.gpus.enabled=false), or change deviceClass.extendedResourceName" (first $classes) $resource) }}
{{- end }}
{{- range dig "spec" "template" "spec" "volumes" list (lookup "apps/v1" "DaemonSet" $.Release.Namespace "rowen-agent") }}
  {{- if and (eq .name "host") (ne .hostPath.path $.Values.agent.hostDir) }}
    {{- fail (printf "agent.hostDir must remain %s, which contains the nodes' keys and tasks" .hostPath.path) }}
  {{- end }}
{{- end }}
{{- end }}
