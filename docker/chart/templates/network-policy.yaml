{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "checkback.metadata" (list . "network" "ingress") | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "checkback.releaseSelector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              {{- include "checkback.releaseSelector" . | nindent 14 }}
    {{- with .Values.networkPolicy.clients }}
    - from: {{ toJson . }}
      ports: [{port: 8081}, {port: 9876}, {port: 9886}, {port: 10909}, {port: 10911}]
    {{- end }}
    {{- with .Values.networkPolicy.monitoring }}
    - from: {{ toJson . }}
      ports: [{port: 5557}]
    {{- end }}
    {{- if ne .Values.grpc.service.type "ClusterIP" }}
    {{- /* A node replaces the source address of a client outside the cluster, so only the load balancer can filter by it. */}}
    - ports: [{port: 8081}]
    {{- end }}
{{- end }}
