{{- with .Values.monitoring.podMonitor }}
{{- if .enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "checkback.metadata" (list $ "monitoring" "servers") | nindent 2 }}
    {{- with .labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels:
      {{- include "checkback.releaseSelector" $ | nindent 6 }}
    matchExpressions:
      - {key: app.kubernetes.io/component, operator: In, values: [broker, namesrv]}
  podMetricsEndpoints:
    - port: metrics
      interval: {{ .interval }}
      {{- /* A pod keeps its name through a restart, but not its IP address. */}}
      relabelings:
        - {action: replace, sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}
      {{- if $.Values.security.enabled }}
      {{- $secret := .existingSecret | default (printf "%s-user-prometheus" $.Release.Name) }}
      scheme: https
      tlsConfig:
        serverName: node.checkback.internal
        ca:
          secret: {name: {{ include "checkback.nodeSecret" $ | quote }}, key: ca.crt}
      basicAuth:
        username: {name: {{ quote $secret }}, key: accessKey}
        password: {name: {{ quote $secret }}, key: secretKey}
      {{- end }}
{{- if $.Values.relays }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "checkback.metadata" (list $ "monitoring" "relays") | nindent 2 }}
    {{- with .labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "checkback.selector" (list $ "relay") | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      interval: {{ .interval }}
      {{- /* Two entries may use the same names for a database and a group, so the alerts tell them apart by the job. */}}
      relabelings:
        - action: replace
          sourceLabels: [__meta_kubernetes_pod_label_checkback_relay]
          targetLabel: job
          replacement: {{ $.Release.Name }}-relay-$1
{{- end }}
{{- end }}
{{- end }}
{{- with .Values.monitoring.prometheusRule }}
{{- if .enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "checkback.metadata" (list $ "monitoring" "alerts") | nindent 2 }}
    {{- with .labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- $.Files.Get "alerts.yaml" | required "the chart lacks alerts.yaml" | nindent 2 }}
{{- end }}
{{- end }}
