apiVersion: resource.k8s.io/v1
kind: DeviceClass
metadata:
  name: gpu.rowen.dev
  labels: {{- include "rowen.labels" (list . "kube") | nindent 4 }}
spec:
  selectors:
    - cel: {expression: 'device.driver == "gpu.rowen.dev"'}
  {{- with .Values.deviceClass.extendedResourceName }}
  extendedResourceName: {{ quote . }}
  {{- end }}
