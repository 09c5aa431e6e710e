{{/* What the StatefulSets of name servers and brokers share. Each template takes (list $ COMPONENT VALUES). */}}

{{- define "checkback.statefulSetSpec" -}}
{{- $ := first . -}}
{{- $storage := (last .).storage -}}
serviceName: {{ $.Release.Name }}-{{ index . 1 }}
{{- /* No pod becomes ready without its peers, so they have to start together. */}}
podManagementPolicy: Parallel
minReadySeconds: 5
selector:
  matchLabels:
    {{- include "checkback.selector" . | nindent 4 }}
volumeClaimTemplates:
  - metadata: {name: data}
    spec:
      accessModes: [ReadWriteOnce]
      {{- with $storage.className }}
      storageClassName: {{ quote . }}
      {{- end }}
      resources: {requests: {storage: {{ quote $storage.size }}}}
{{- end }}

{{- define "checkback.antiAffinity" -}}
{{- $values := (first .).Values.antiAffinity -}}
{{- $term := dict "topologyKey" $values.topologyKey "labelSelector" (dict "matchLabels" (include "checkback.selector" . | fromYaml)) -}}
affinity:
  podAntiAffinity:
    {{- if eq $values.type "required" }}
    requiredDuringSchedulingIgnoredDuringExecution: [{{ toJson $term }}]
    {{- else }}
    preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, podAffinityTerm: {{ toJson $term }}}]
    {{- end }}
{{- end }}

{{- define "checkback.probes" -}}
{{- /* A broker listens only after it has recovered its store, which may take long. This allows an hour. */ -}}
startupProbe:
  httpGet: {path: /livez, port: remoting}
  periodSeconds: 2
  timeoutSeconds: 2
  failureThreshold: 1800
livenessProbe:
  httpGet: {path: /livez, port: remoting}
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
{{- /* The disruption budget counts ready pods, so it has to learn soon that a replica is out of sync. */}}
readinessProbe:
  httpGet: {path: /readyz, port: remoting}
  periodSeconds: 2
  timeoutSeconds: 2
  failureThreshold: 2
{{- end }}

{{/* Takes (list $ COMPONENT SUFFIX VALUES) for another name than that of the component. */}}
{{- define "checkback.disruptionBudget" -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "checkback.metadata" (initial .) | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "checkback.selector" . | nindent 6 }}
{{- end }}

{{- define "checkback.headlessServiceSpec" -}}
clusterIP: None
{{- /* Peers have to find a pod before it can become ready. */}}
publishNotReadyAddresses: true
selector:
  {{- include "checkback.selector" . | nindent 2 }}
{{- end }}
