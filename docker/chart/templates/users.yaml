{{- /* The users' secret keys, and the hook that applies the users. Servers need no user to become ready. */ -}}
{{- if .Values.security.enabled }}
{{- $users := include "checkback.users" . | fromJson }}
{{- $declared := dict }}
{{- range $name, $user := $users }}
{{- $_ := set $declared $name (set (omit $user "existingSecret") "secretFile" (printf "secrets/%s" $name)) }}
{{- if not $user.existingSecret }}
{{- $installed := lookup "v1" "Secret" $.Release.Namespace (printf "%s-user-%s" $.Release.Name $name) }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "checkback.metadata" (list $ "users" (printf "user-%s" $name)) | nindent 2 }}
  annotations: {helm.sh/resource-policy: keep}
data:
  accessKey: {{ b64enc $name | quote }}
  secretKey: {{ dig "data" "secretKey" (randAlphaNum 40 | b64enc) $installed | quote }}
{{- end }}
{{- end }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "checkback.metadata" (list . "users") | nindent 2 }}
data:
  users.json: |
    {{- dict "users" $declared | toPrettyJson | nindent 4 }}
---
{{- $component := list . "users" .Values.jobs }}
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "checkback.metadata" (list . "users") | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  {{- /* Without `--wait`, the hook starts before there is a master, and fails until there is one. */}}
  backoffLimit: 10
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
            - {name: users, mountPath: /etc/checkback/users, readOnly: true}
          args: [user, apply, /etc/checkback/users/users.json, --keep={{ .Values.security.keepOldSecret }}]
      {{- include "checkback.nodeVolumes" . | nindent 6 }}
        - name: users
          projected:
            defaultMode: 0440
            sources:
              - configMap: {name: {{ .Release.Name }}-users}
              {{- range $name, $user := $users }}
              - secret:
                  name: {{ $user.existingSecret | default (printf "%s-user-%s" $.Release.Name $name) | quote }}
                  items: [{key: secretKey, path: secrets/{{ $name }}}]
              {{- end }}
{{- end }}
