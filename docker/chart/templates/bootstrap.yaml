{{- /*
This Job is no hook: `helm install --wait` runs post-install hooks after all pods are ready, and no replica is ready before its
group exists. Each revision has a Job, so that an upgrade completes a failed install. A Job is immutable, so its name has a hash.
*/ -}}
{{- if eq .Values.mode "group" }}
{{- $component := list . "bootstrap" .Values.jobs }}
{{- $hash := list .Release.Revision .Chart.Version .Chart.AppVersion .Values | toJson | sha256sum | trunc 8 }}
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "checkback.metadata" (list . "bootstrap" (printf "bootstrap-%s" $hash)) | nindent 2 }}
spec:
  template:
    metadata:
      labels:
        {{- include "checkback.labels" $component | nindent 8 }}
      annotations: {{ toJson .Values.jobs.podAnnotations }}
    spec:
      restartPolicy: OnFailure
      {{- include "checkback.podSpec" $component | nindent 6 }}
      containers:
        - {{- include "checkback.nodeContainer" $component | nindent 10 }}
          args:
            - admin
            - cluster
            - bootstrap
            - {{ quote .Values.broker.name }}
            - --replicas={{ .Values.broker.replicas }}
            - --if-missing
            - --wait=10m
      {{- include "checkback.nodeVolumes" . | nindent 6 }}
{{- end }}
