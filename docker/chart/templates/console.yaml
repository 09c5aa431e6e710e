{{- if .Values.console.enabled }}
{{- $component := list . "console" .Values.console }}
apiVersion: v1
kind: Service
metadata:
  {{- include "checkback.metadata" (list . "console") | nindent 2 }}
spec:
  selector:
    {{- include "checkback.selector" $component | nindent 4 }}
  ports:
    - {name: {{ .Values.security.enabled | ternary "https" "http" }}, port: 9886}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "checkback.metadata" (list . "console") | nindent 2 }}
spec:
  {{- /* The console keeps its sessions in memory. */}}
  replicas: 1
  selector:
    matchLabels:
      {{- include "checkback.selector" $component | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "checkback.labels" $component | nindent 8 }}
      annotations: {{ toJson .Values.console.podAnnotations }}
    spec:
      {{- include "checkback.podSpec" $component | nindent 6 }}
      containers:
        - {{- include "checkback.container" $component | nindent 10 }}
          args:
            - console
            - --bind=0.0.0.0
            {{- include "checkback.securityFlags" . | nindent 12 }}
          ports:
            - {name: console, containerPort: 9886}
          readinessProbe:
            tcpSocket: {port: console}
            periodSeconds: 5
      {{- if .Values.security.enabled }}
      {{- $secret := printf "%s-console-tls" .Release.Name }}
      {{- with .Values.security.tls }}
      {{- if .existingSecret }}
      {{- $secret = required "with security.tls.existingSecret, set security.tls.existingConsoleSecret or console.enabled=false" .existingConsoleSecret }}
      {{- end }}
      {{- end }}
          volumeMounts:
            - {name: tls, mountPath: /etc/checkback/tls, readOnly: true}
      volumes:
        - name: tls
          projected:
            defaultMode: 0440
            sources:
              - secret:
                  name: {{ include "checkback.nodeSecret" . | quote }}
                  items: [{key: ca.crt, path: ca.crt}]
              - secret:
                  name: {{ quote $secret }}
                  items: [{key: tls.crt, path: tls.crt}, {key: tls.key, path: tls.key}]
      {{- end }}
{{- end }}
