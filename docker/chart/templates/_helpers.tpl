{{/* Names, addresses and the parts that all pods share. A template with a component takes (list $ COMPONENT ...). */}}

{{- define "checkback.labels" -}}
{{ include "checkback.selector" . }}
{{- $ := first . }}
app.kubernetes.io/version: {{ $.Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ $.Release.Service }}
{{- end }}

{{- define "checkback.releaseSelector" -}}
app.kubernetes.io/name: checkback
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* If the last element has a brokerName, this selects only that group. */}}
{{- define "checkback.selector" -}}
{{ include "checkback.releaseSelector" (first .) }}
app.kubernetes.io/component: {{ index . 1 }}
{{- if and (kindIs "map" (last .)) (last .).brokerName }}
checkback/broker-name: {{ quote (last .).brokerName }}
{{- end }}
{{- end }}

{{/* The name is RELEASE-COMPONENT, or RELEASE-SUFFIX if the list has a third element. */}}
{{- define "checkback.metadata" -}}
{{- $ := first . -}}
name: {{ $.Release.Name }}-{{ last . }}
namespace: {{ $.Release.Namespace | quote }}
labels:
  {{- include "checkback.labels" . | nindent 2 }}
{{- end }}

{{/* The DNS name of a component's Service. Its pods have names below it. */}}
{{- define "checkback.host" -}}
{{- $ := first . -}}
{{ $.Release.Name }}-{{ last . }}.{{ $.Release.Namespace }}.svc.{{ $.Values.clusterDomain }}
{{- end }}

{{- define "checkback.nameServerCount" -}}
{{ eq .Values.mode "group" | ternary 3 1 }}
{{- end }}

{{- define "checkback.nameServers" -}}
{{- range $index := until (include "checkback.nameServerCount" . | int) -}}
{{ if $index }};{{ end }}{{ $.Release.Name }}-namesrv-{{ $index }}.{{ include "checkback.host" (list $ "namesrv") }}:9876
{{- end }}
{{- end }}

{{/* The broker name of each group by its letter, as YAML. It includes removed groups. */}}
{{- define "checkback.brokerNames" -}}
{{- range $letter := trunc (int .Values.groups) "abcdefghijklmnopqrstuvwxyz" | splitList "" }}
{{ quote $letter }}: {{ printf "%s-%s" $.Values.broker.namePrefix $letter | quote }}
{{- end }}
{{- end }}

{{- define "checkback.nodeSecret" -}}
{{ .Values.security.tls.existingSecret | default (printf "%s-node-tls" .Release.Name) }}
{{- end }}

{{/* All users as JSON: those of the values, and the one that Prometheus needs. */}}
{{- define "checkback.users" -}}
{{- $users := deepCopy .Values.security.users }}
{{- with .Values.monitoring.podMonitor }}
{{- if .enabled }}
{{- if hasKey $users "prometheus" }}
{{- fail "security.users must not have the user prometheus: monitoring.podMonitor adds it" }}
{{- end }}
{{- $acl := list (dict "actions" (list "Get") "resources" (list "Cluster:*")) }}
{{- $_ := set $users "prometheus" (dict "acl" $acl "existingSecret" .existingSecret) }}
{{- end }}
{{- end }}
{{- toJson $users }}
{{- end }}

{{/* Takes (list $ COMPONENT VALUES). */}}
{{- define "checkback.podSpec" -}}
{{- $ := first . -}}
automountServiceAccountToken: false
{{- /* A Service named mq-… would otherwise set MQ_… variables, which `mq` reads as flags. */}}
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- with $.Values.image.pullSecrets }}
imagePullSecrets: {{ toJson . }}
{{- end }}
{{- range $key, $value := pick (last .) "nodeSelector" "tolerations" "priorityClassName" }}
{{- if $value }}
{{ $key }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{/* Takes (list $ COMPONENT VALUES). It ends inside the list `env`, so that a caller can add variables. */}}
{{- define "checkback.container" -}}
{{- $ := first . -}}
name: {{ index . 1 }}
image: {{ printf "%s:%s" $.Values.image.repository ($.Values.image.tag | default $.Chart.AppVersion) | quote }}
imagePullPolicy: {{ $.Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  readOnlyRootFilesystem: true
  allowPrivilegeEscalation: false
  capabilities: {drop: [ALL]}
resources: {{ toJson (last .).resources }}
env:
  - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
  - {name: NAMESRV_ADDR, value: {{ include "checkback.nameServers" $ | quote }}}
  - {name: MQ_LOG_FORMAT, value: {{ $.Values.log.format | quote }}}
  - {name: MQ_LOG_LEVEL, value: {{ $.Values.log.level | quote }}}
{{- end }}

{{/* A container whose commands act as a node, also those of `kubectl exec`. It ends inside the list `volumeMounts`. */}}
{{- define "checkback.nodeContainer" -}}
{{ include "checkback.container" . }}
{{- if (first .).Values.security.enabled }}
  - {name: MQ_CA_FILE, value: /etc/checkback/tls/ca.crt}
  - {name: MQ_CERT_FILE, value: /etc/checkback/tls/tls.crt}
  - {name: MQ_KEY_FILE, value: /etc/checkback/tls/tls.key}
volumeMounts:
  - {name: tls, mountPath: /etc/checkback/tls, readOnly: true}
{{- else }}
volumeMounts:
{{- end }}
{{- end }}

{{- define "checkback.nodeVolumes" -}}
volumes:
{{- if .Values.security.enabled }}
  - name: tls
    secret: {secretName: {{ include "checkback.nodeSecret" . | quote }}, defaultMode: 0440}
{{- end }}
{{- end }}

{{- define "checkback.securityFlags" -}}
{{- if .Values.security.enabled -}}
- --tls-ca=/etc/checkback/tls/ca.crt
- --tls-cert=/etc/checkback/tls/tls.crt
- --tls-key=/etc/checkback/tls/tls.key
{{- else -}}
- --insecure
{{- end }}
{{- end }}
