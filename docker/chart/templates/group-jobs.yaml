{{- /* Takes (list $ COMPONENT VALUES). It ends inside the pod's spec. */ -}}
{{- define "checkback.jobTemplate" -}}
template:
  metadata:
    labels:
      {{- include "checkback.labels" . | nindent 6 }}
    annotations: {{ toJson (last .).podAnnotations }}
  spec:
    {{- include "checkback.podSpec" . | nindent 4 }}
    {{- include "checkback.nodeVolumes" (first .) | nindent 4 }}
{{- end }}

{{- if eq .Values.mode "group" }}
{{- $hash := list .Release.Revision .Chart.Version .Chart.AppVersion .Values | toJson | sha256sum | trunc 8 }}
{{- range $letter, $name := include "checkback.brokerNames" . | fromYaml }}
{{- $installed := lookup "apps/v1" "StatefulSet" $.Release.Namespace (printf "%s-broker-%s" $.Release.Name $letter) }}
{{- if not (has $name $.Values.removedGroups) }}
{{- /*
This Job is no hook: `helm install --wait` runs post-install hooks after all pods are ready, and no replica is ready before its
group exists. Each revision has a Job, so that an upgrade completes a failed install. A Job is immutable, so its name has a hash.
*/}}
{{- $component := list $ "bootstrap" $.Values.jobs }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "checkback.metadata" (list $ "bootstrap" (printf "bootstrap-%s-%s" $letter $hash)) | nindent 2 }}
spec:
  {{- include "checkback.jobTemplate" $component | nindent 2 }}
      restartPolicy: OnFailure
      containers:
        - {{- include "checkback.nodeContainer" $component | nindent 10 }}
          args: [admin, cluster, bootstrap, {{ quote $name }}, --replicas={{ $.Values.broker.replicas }}, --if-missing, --wait=10m]
{{- if and $.Release.IsUpgrade (not $installed) }}
{{- $component := list $ "add" $.Values.jobs }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "checkback.metadata" (list $ "add" (printf "add-%s" $letter)) | nindent 2 }}
  annotations:
    helm.sh/hook: post-upgrade
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  {{- /* Without `--wait`, the hook starts before the group has a master, and fails until it has one. */}}
  backoffLimit: 10
  {{- include "checkback.jobTemplate" $component | nindent 2 }}
      restartPolicy: OnFailure
      containers:
        - {{- include "checkback.nodeContainer" $component | nindent 10 }}
          args: [admin, broker, add, {{ quote $name }}]
{{- end }}
{{- else if $installed }}
{{- /* The broker rejects its removal while anything would be lost. The upgrade then fails before it stops a pod. */}}
{{- $component := list $ "remove" $.Values.jobs }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "checkback.metadata" (list $ "remove" (printf "remove-%s" $letter)) | nindent 2 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  {{- include "checkback.jobTemplate" $component | nindent 2 }}
      restartPolicy: Never
      containers:
        - {{- include "checkback.nodeContainer" $component | nindent 10 }}
          args: [admin, broker, remove, {{ quote $name }}]
{{- end }}
{{- end }}
{{- end }}
