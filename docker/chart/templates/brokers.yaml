{{- define "checkback.brokerConf" -}}
enableControllerMode={{ eq .Values.mode "group" }}
bindAddress=0.0.0.0
grpcServerPort=8081
storePathRootDir=/var/lib/checkback/store
metricsExporterType=PROM
{{- with .Values.tier }}
{{- if .bucket }}
objectStoreBucket={{ .bucket }}
objectStoreRegion={{ .region }}
{{- with .endpoint }}
objectStoreEndpoint={{ . }}
{{- end }}
{{- if .encryptionKeySecret }}
tieredStoreEncryptionKeyFile=/etc/checkback/tier/keys
{{- end }}
{{- end }}
{{- end }}
{{- range $key, $value := .Values.broker.settings }}
{{- /* Helm reads numbers as floats, and would print 16777216 with an exponent. */}}
{{ $key }}={{ kindIs "string" $value | ternary $value (toJson $value) }}
{{- end }}
{{- end }}

{{- $component := list . "broker" .Values.broker -}}
{{- $tier := empty .Values.tier.bucket | ternary dict .Values.tier -}}
{{- with $tier.serviceAccountAnnotations -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "checkback.metadata" (list $ "broker") | nindent 2 }}
  annotations: {{ toJson . }}
---
{{ end -}}
{{- /* All groups share this Service, so a new group needs no new certificate. checks.yaml reads its annotations. */ -}}
apiVersion: v1
kind: Service
metadata:
  {{- include "checkback.metadata" (list . "broker") | nindent 2 }}
  annotations:
    checkback/mode: {{ .Values.mode }}
    checkback/name-prefix: {{ quote .Values.broker.namePrefix }}
    checkback/groups: {{ quote .Values.groups }}
    checkback/removed-groups: {{ toJson .Values.removedGroups | quote }}
spec:
  {{- include "checkback.headlessServiceSpec" $component | nindent 2 }}
  ports:
    - {name: remoting, port: 10911}
---
{{- /* Every replica forwards gRPC calls to their owner, and a route names the address that the client has dialled. */}}
apiVersion: v1
kind: Service
{{- with .Values.grpc.service }}
metadata:
  {{- include "checkback.metadata" (list $ "broker" "grpc") | nindent 2 }}
  annotations: {{ toJson .annotations }}
spec:
  type: {{ .type }}
  {{- with .loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector:
    {{- include "checkback.selector" $component | nindent 4 }}
  ports:
    - name: grpc
      port: {{ .port }}
      targetPort: grpc
      {{- with .nodePort }}
      nodePort: {{ . }}
      {{- end }}
{{- end }}
{{- range $letter, $name := include "checkback.brokerNames" . | fromYaml }}
{{- if has $name $.Values.removedGroups }}{{ continue }}{{ end }}
{{- $suffix := printf "broker-%s" $letter }}
{{- $values := set (deepCopy $.Values.broker) "brokerName" $name }}
{{- $component := list $ "broker" $values }}
{{- $conf := printf "brokerName=%s\n%s" $name (include "checkback.brokerConf" $) }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "checkback.metadata" (list $ "broker" $suffix) | nindent 2 }}
data:
  broker.conf: |
    {{- $conf | nindent 4 }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "checkback.metadata" (list $ "broker" $suffix) | nindent 2 }}
spec:
  replicas: {{ eq $.Values.mode "group" | ternary $.Values.broker.replicas 1 }}
  {{- include "checkback.statefulSetSpec" $component | nindent 2 }}
  template:
    metadata:
      labels:
        {{- include "checkback.labels" $component | nindent 8 }}
      {{- $checksum := dict "checksum/config" (sha256sum $conf) }}
      annotations: {{ merge $checksum $.Values.broker.podAnnotations | toJson }}
    spec:
      {{- include "checkback.podSpec" $component | nindent 6 }}
      {{- include "checkback.antiAffinity" $component | nindent 6 }}
      {{- if $tier.serviceAccountAnnotations }}
      serviceAccountName: {{ $.Release.Name }}-broker
      {{- end }}
      {{- /* A former master relays for up to 35 s after the preStop hook. */}}
      terminationGracePeriodSeconds: 50
      containers:
        - {{- include "checkback.nodeContainer" $component | nindent 10 }}
            - {name: config, mountPath: /etc/checkback/config, readOnly: true}
            - {name: data, mountPath: /var/lib/checkback}
            {{- if $tier.encryptionKeySecret }}
            - {name: tier-keys, mountPath: /etc/checkback/tier, readOnly: true}
            {{- end }}
            {{- if $tier.caSecret }}
            - {name: tier-ca, mountPath: /etc/ssl/certs, readOnly: true}
            {{- end }}
          {{- with $tier.credentialsSecret }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          args:
            - broker
            - --config=/etc/checkback/config/broker.conf
            {{- /* A replica is known by its address, and another pod may get its IP address. */}}
            - --set=brokerIP1=$(POD_NAME).{{ include "checkback.host" (list $ "broker") }}
            {{- include "checkback.securityFlags" $ | nindent 12 }}
          ports:
            - {name: remoting, containerPort: 10911}
            - {name: replication, containerPort: 10912}
            - {name: grpc, containerPort: 8081}
            - {name: metrics, containerPort: 5557}
          {{- include "checkback.probes" $component | nindent 10 }}
          {{- if eq $.Values.mode "group" }}
          {{- /* The Service has to drop this pod first. A gRPC client that reconnects to it fails all calls during its backoff. */}}
          lifecycle:
            preStop:
              sleep: {seconds: 5}
          {{- end }}
      {{- include "checkback.nodeVolumes" $ | nindent 6 }}
        - name: config
          configMap: {name: {{ $.Release.Name }}-{{ $suffix }}}
        {{- with $tier.encryptionKeySecret }}
        - name: tier-keys
          secret: {secretName: {{ quote . }}, defaultMode: 0440}
        {{- end }}
        {{- with $tier.caSecret }}
        - name: tier-ca
          secret: {secretName: {{ quote . }}, items: [{key: ca.crt, path: ca-certificates.crt}]}
        {{- end }}
{{- if eq $.Values.mode "group" }}
---
{{ include "checkback.disruptionBudget" (list $ "broker" $suffix $values) }}
{{- end }}
{{- end }}
