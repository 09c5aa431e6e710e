{{- /* Rejects values that would leave the release unable to start, or separate it from its data. */ -}}
{{- if gt (len .Release.Name) 40 }}
{{- fail "the release's name must have at most 40 characters, so that the names of its pods fit into DNS labels" }}
{{- end }}
{{- if and .Values.tier.bucket .Values.security.enabled (not .Values.tier.encryptionKeySecret) }}
{{- fail "with security, tier.bucket needs tier.encryptionKeySecret, because the archive contains the users' signing keys" }}
{{- end }}
{{- if and .Values.tier.endpoint (not .Values.tier.bucket) }}
{{- fail "tier.endpoint needs tier.bucket" }}
{{- end }}
{{- with lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-broker" .Release.Name) }}
{{- $installed := .metadata.annotations }}
{{- if ne (get $installed "checkback/mode") $.Values.mode }}
{{- fail (printf "an upgrade cannot change mode: set it to %s" (get $installed "checkback/mode")) }}
{{- end }}
{{- if ne (get $installed "checkback/broker-name") $.Values.broker.name }}
{{- fail (printf "an upgrade cannot change broker.name: set it to %s" (get $installed "checkback/broker-name")) }}
{{- end }}
{{- end }}
