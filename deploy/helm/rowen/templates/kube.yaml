{{- $self := list . "kube" }}
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "rowen.metadata" $self | nindent 2 }}
spec:
  replicas: {{ .Values.kube.count }}
  strategy: {rollingUpdate: {maxUnavailable: 0, maxSurge: 1}}
  selector:
    matchLabels: {{- include "rowen.selector" $self | nindent 6 }}
  template:
    metadata:
      labels: {{- include "rowen.labels" $self | nindent 8 }}
      # The configuration is part of the pod, so a change replaces the pods, and old pods keep their own version.
      annotations: {{- merge (dict "rowen.dev/config" (toYaml .Values.kube.config)) .Values.podAnnotations | toYaml | nindent 8 }}
    spec:
      {{- include "rowen.controlPlanePod" $self | nindent 6 }}
      serviceAccountName: rowen-kube
      containers:
        - name: kube
          {{- include "rowen.controlPlaneContainer" . | nindent 10 }}
          command: [/usr/libexec/rowen/client.sh, rowen-kube, --config=/etc/rowen/config/kube.yaml, "--listen=0.0.0.0:7079"]
          ports: [{name: metrics, containerPort: 7079}]
          readinessProbe: {httpGet: {path: /readyz, port: metrics}, periodSeconds: 5, timeoutSeconds: 5}
          livenessProbe: {httpGet: {path: /healthz, port: metrics}, periodSeconds: 20, timeoutSeconds: 5}
          env:
            - {name: ROWEN_ADDR, value: {{ include "rowen.addresses" . }}}
            - {name: ROWEN_TLS, value: /etc/rowen/tls}
          resources: {{ toJson (.Values.kube.resources | default dict) }}
          volumeMounts:
            - {name: config, mountPath: /etc/rowen/config}
            - {name: tls, mountPath: /etc/rowen/tls}
      volumes:
        - name: config
          downwardAPI:
            items: [{path: kube.yaml, fieldRef: {fieldPath: "metadata.annotations['rowen.dev/config']"}}]
        - name: tls
          {{- include "rowen.kubeTlsVolume" . | nindent 10 }}
---
{{ include "rowen.disruptionBudget" $self }}
