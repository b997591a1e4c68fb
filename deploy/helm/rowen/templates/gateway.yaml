{{- if and (not .Values.external.addresses) (int .Values.gateway.count) }}
{{- $self := list . "gateway" }}
{{- $https := .Values.gateway.httpsSecret }}
{{- $batches := .Values.gateway.batches | default dict }}
# A Deployment would lose a gateway's ID and its unsent usage reports with each pod.
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "rowen.metadata" $self | nindent 2 }}
spec:
  replicas: {{ .Values.gateway.count }}
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "rowen.selector" $self | nindent 6 }}
  template:
    metadata: {{- include "rowen.podMetadata" $self | nindent 6 }}
    spec:
      {{- include "rowen.controlPlanePod" $self | nindent 6 }}
      {{- with .Values.gateway.batches.serviceAccount }}
      serviceAccountName: {{ . | quote }}
      {{- end }}
      automountServiceAccountToken: false
      # This must exceed --shutdown-timeout, so that the gateway can save its last usage report.
      terminationGracePeriodSeconds: 60
      containers:
        - name: gateway
          {{- include "rowen.controlPlaneContainer" . | nindent 10 }}
          command:
            - /usr/libexec/rowen/client.sh
            - rowen
            - gateway
            - --listen=0.0.0.0:8080
            - --metrics-listen=0.0.0.0:9464
            - --data-dir=/var/lib/rowen-gateway/data
            {{- if or $batches.url $batches.claim }}
            - --batch-store={{ $batches.url | default "/var/lib/rowen-batches" }}
            {{- end }}
            {{- if $https }}
            - --https-cert=/etc/rowen/public/tls.crt
            - --https-key=/etc/rowen/public/tls.key
            {{- else if .Values.gateway.allowHttp }}
            - --allow-http
            {{- else }}
            {{- fail "gateways would serve API keys and prompts over plain HTTP; set gateway.httpsSecret, gateway.allowHttp=true if a proxy or mesh provides TLS, or gateway.count=0" }}
            {{- end }}
          args: {{ toStrings .Values.gateway.extraArgs | toJson }}
          env:
            - {name: ROWEN_ADDR, value: {{ include "rowen.addresses" . }}}
            - {name: ROWEN_TLS, value: /etc/rowen/tls}
          {{- with $batches.secret }}
          envFrom: [{secretRef: {name: {{ quote . }}}}]
          {{- end }}
          ports:
            - {name: api, containerPort: 8080}
            - {name: metrics, containerPort: 9464}
          readinessProbe:
            httpGet: {path: /healthz, port: api, scheme: {{ if $https }}HTTPS{{ else }}HTTP{{ end }}}
            periodSeconds: 3
            timeoutSeconds: 3
          # New connections arrive until every node has removed the pod from the Service.
          lifecycle: {preStop: {sleep: {seconds: 5}}}
          resources: {{ toJson (.Values.gateway.resources | default dict) }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/rowen-gateway}
            - {name: tls, mountPath: /etc/rowen/tls}
            {{- if $https }}
            - {name: public, mountPath: /etc/rowen/public}
            {{- end }}
            {{- if $batches.claim }}
            - {name: batches, mountPath: /var/lib/rowen-batches}
            {{- end }}
      volumes:
        {{- with $batches.claim }}
        - {name: batches, persistentVolumeClaim: {claimName: {{ quote . }}}}
        {{- end }}
        - name: tls
          {{- include "rowen.secretVolume" (list "rowen-gateway-tls" "ca.crt" "tls.crt" "tls.key") | nindent 10 }}
        {{- if $https }}
        - name: public
          {{- include "rowen.secretVolume" (list $https "tls.crt" "tls.key") | nindent 10 }}
        {{- end }}
  volumeClaimTemplates: {{- include "rowen.volumeClaim" .Values.gateway.storage | nindent 4 }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "rowen.metadata" $self | nindent 2 }}
  annotations: {{ toJson .Values.gateway.service.annotations }}
spec:
  type: {{ .Values.gateway.service.type }}
  ipFamilies: [IPv4]
  selector: {{- include "rowen.selector" $self | nindent 4 }}
  ports: [{name: api, port: {{ .Values.gateway.service.port }}, targetPort: api}]
---
{{ include "rowen.disruptionBudget" $self }}
{{- end }}
