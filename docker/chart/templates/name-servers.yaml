{{- $component := list . "namesrv" .Values.nameServer -}}
apiVersion: v1
kind: Service
metadata:
  {{- include "checkback.metadata" (list . "namesrv") | nindent 2 }}
spec:
  {{- include "checkback.headlessServiceSpec" $component | nindent 2 }}
  ports:
    - {name: remoting, port: 9876}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "checkback.metadata" (list . "namesrv") | nindent 2 }}
spec:
  replicas: {{ include "checkback.nameServerCount" . }}
  {{- include "checkback.statefulSetSpec" $component | nindent 2 }}
  template:
    metadata:
      labels:
        {{- include "checkback.labels" $component | nindent 8 }}
      annotations: {{ toJson .Values.nameServer.podAnnotations }}
    spec:
      {{- include "checkback.podSpec" $component | nindent 6 }}
      {{- include "checkback.antiAffinity" $component | nindent 6 }}
      containers:
        - {{- include "checkback.nodeContainer" $component | nindent 10 }}
            - {name: data, mountPath: /var/lib/checkback}
          args:
            - namesrv
            - --bind=0.0.0.0
            - --kv-config=/var/lib/checkback/kvConfig.json
            - --metrics=0.0.0.0:5557
            {{- if eq .Values.mode "group" }}
            - --controller=/var/lib/checkback/controller
            - --peers=$(NAMESRV_ADDR)
            - --advertise=$(POD_NAME).{{ include "checkback.host" (list . "namesrv") }}:9876
            {{- end }}
            {{- include "checkback.securityFlags" . | nindent 12 }}
          ports:
            - {name: remoting, containerPort: 9876}
            - {name: metrics, containerPort: 5557}
          {{- include "checkback.probes" $component | nindent 10 }}
      {{- include "checkback.nodeVolumes" . | nindent 6 }}
{{- if eq .Values.mode "group" }}
---
{{ include "checkback.disruptionBudget" $component }}
{{- end }}
