{{- if .Values.agent.enabled }}
{{- $self := list . "agent" }}
{{- $agent := .Values.agent }}
# These pods only install the agent on the host, so deleting one stops neither the agent nor its tasks.
apiVersion: apps/v1
kind: DaemonSet
metadata: {{- include "rowen.metadata" $self | nindent 2 }}
spec:
  minReadySeconds: 5
  updateStrategy: {rollingUpdate: {maxUnavailable: {{ $agent.maxUnavailable }}}}
  selector:
    matchLabels: {{- include "rowen.selector" $self | nindent 6 }}
  template:
    metadata: {{- include "rowen.podMetadata" $self | nindent 6 }}
    spec:
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      nodeSelector: {rowen.dev/agent: "true"}
      tolerations: {{ toJson $agent.tolerations }}
      priorityClassName: {{ quote $agent.priorityClassName }}
      automountServiceAccountToken: false
      hostPID: true
      containers:
        - name: agent
          {{- include "rowen.image" . | nindent 10 }}
          securityContext: {privileged: true, runAsUser: 0, runAsGroup: 0}
          command:
            - /usr/libexec/rowen/agent.sh
            - --node=$(NODE_NAME)
            - --addr=$(NODE_IP)
            - --witness-port={{ $agent.witnessPort }}
            - {{ print "--task-user=" (default "" $agent.taskUser) | quote }}
            - {{ print "--kubelet-dir=" $agent.kubeletDir | quote }}
            - {{ print "--cri-socket=" $agent.criSocket | quote }}
            - {{ print "--cdi-dir=" $agent.cdiDir | quote }}
            {{- with $agent.driverRoot }}
            - {{ print "--driver-root=" . | quote }}
            {{- end }}
          args: {{ toStrings $agent.extraArgs | toJson }}
          env:
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: NODE_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
            - {name: HOST_DIR, value: {{ $agent.hostDir }}}
            - {name: ROWEN_ADDR, value: {{ include "rowen.addresses" . }}}
          readinessProbe:
            exec: {command: [cat, /tmp/ready]}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 1
          resources: {{ toJson ($agent.resources | default dict) }}
          volumeMounts:
            - {name: host, mountPath: {{ $agent.hostDir }}}
            - {name: join, mountPath: /etc/rowen/join}
      volumes:
        - {name: host, hostPath: {path: {{ $agent.hostDir }}, type: DirectoryOrCreate}}
        - name: join
          {{- include "rowen.secretVolume" (list (.Values.external.joinTokenSecret | default "rowen-join-token") "token") | nindent 10 }}
{{- end }}
