{{- range .Values.relays }}
{{- $relay := deepCopy $.Values.relayDefaults }}
{{- range $key, $value := . }}
{{- $_ := set $relay $key $value }}
{{- end }}
{{- $component := list $ "relay" $relay }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "checkback.metadata" (list $ "relay" (printf "relay-%s" .name)) | nindent 2 }}
spec:
  replicas: {{ $relay.replicas }}
  {{- /* A relay that exits at its start must not replace one that works. */}}
  minReadySeconds: 10
  selector:
    matchLabels:
      {{- include "checkback.selector" $component | nindent 6 }}
      checkback/relay: {{ quote .name }}
  template:
    metadata:
      labels:
        {{- include "checkback.labels" $component | nindent 8 }}
        checkback/relay: {{ quote .name }}
      annotations: {{ toJson $relay.podAnnotations }}
    spec:
      {{- include "checkback.podSpec" $component | nindent 6 }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: {{ $.Values.antiAffinity.topologyKey }}
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "checkback.selector" $component | nindent 14 }}
              checkback/relay: {{ quote .name }}
      containers:
        - {{- include "checkback.container" $component | nindent 10 }}
            {{- if .databaseSecret }}
            - {name: MQ_DATABASE, valueFrom: {secretKeyRef: {name: {{ quote .databaseSecret }}, key: url}}}
            {{- else }}
            - {name: MQ_RELAY_CONFIG, value: /etc/checkback/client/relay.toml}
            {{- end }}
            {{- if $.Values.security.enabled }}
            - {name: MQ_ACCESS_KEY, value: {{ quote .user }}}
            - {name: MQ_SECRET_KEY_FILE, value: /etc/checkback/client/secretKey}
            - {name: MQ_CA_FILE, value: /etc/checkback/client/ca.crt}
            {{- end }}
          args:
            - relay
            - --listen=0.0.0.0:5557
            {{- if .group }}
            - {{ printf "--group=%s" .group | quote }}
            {{- end }}
            {{- with .maxConnections }}
            - --max-connections={{ int . }}
            {{- end }}
            {{- if .createTables }}
            - --create-tables
            {{- end }}
            {{- with .consumerGroups }}
            - {{ printf "--consumer-groups=%s" (join "," .) | quote }}
            {{- end }}
          ports:
            - {name: metrics, containerPort: 5557}
          {{- /* Not /readyz: it needs the user and the tables, and Helm applies users only after all pods are ready. */}}
          readinessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 3
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            timeoutSeconds: 5
      {{- if or $.Values.security.enabled .configSecret }}
          volumeMounts:
            - {name: client, mountPath: /etc/checkback/client, readOnly: true}
      volumes:
        - name: client
          projected:
            defaultMode: 0440
            sources:
              {{- with .configSecret }}
              - secret:
                  name: {{ quote . }}
                  items: [{key: relay.toml, path: relay.toml}]
              {{- end }}
              {{- if $.Values.security.enabled }}
              {{- if not (hasKey $.Values.security.users (.user | default "")) }}
              {{- fail (printf "the relay %s needs `user`: one of security.users that has Pub on its topics" .name) }}
              {{- end }}
              {{- $user := get $.Values.security.users .user }}
              - secret:
                  name: {{ include "checkback.nodeSecret" $ | quote }}
                  items: [{key: ca.crt, path: ca.crt}]
              - secret:
                  name: {{ $user.existingSecret | default (printf "%s-user-%s" $.Release.Name .user) | quote }}
                  items: [{key: secretKey, path: secretKey}]
              {{- end }}
      {{- end }}
{{- end }}
