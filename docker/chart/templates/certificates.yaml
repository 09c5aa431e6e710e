{{- /*
The CA and its certificates. An upgrade keeps each one that exists. It issues a certificate again if its Secret is gone, or if its
hosts or its CA have changed. No pod mounts the CA's key.
*/ -}}
{{- $tls := .Values.security.tls }}
{{- if and .Values.security.enabled (not $tls.existingSecret) }}
{{- $ca := dict }}
{{- with lookup "v1" "Secret" .Release.Namespace (printf "%s-ca" .Release.Name) }}
{{- $ca = buildCustomCert (get .data "tls.crt") (get .data "tls.key") }}
{{- else }}
{{- if lookup "v1" "Secret" .Release.Namespace (include "checkback.nodeSecret" .) }}
{{- fail (printf "the Secret %s-ca is missing: restore it, or delete %s, too, and give all clients the new CA" .Release.Name (include "checkback.nodeSecret" .)) }}
{{- end }}
{{- $ca = genCA (printf "%s CA" .Release.Name) 3650 }}
{{- end }}
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  {{- include "checkback.metadata" (list . "tls" "ca") | nindent 2 }}
  annotations: {helm.sh/resource-policy: keep}
data:
  tls.crt: {{ b64enc $ca.Cert }}
  tls.key: {{ b64enc $ca.Key }}

{{- /* Only the name node.checkback.internal gives a node's rights, so the console's certificate lacks it. */}}
{{- $hosts := dict "node" (list "node.checkback.internal") "console" (list) }}
{{- range $service, $owner := dict "namesrv" "node" "broker" "node" "grpc" "node" "console" "console" }}
{{- $short := printf "%s-%s" $.Release.Name $service }}
{{- $full := include "checkback.host" (list $ $service) }}
{{- $names := list $short (printf "%s.%s" $short $.Release.Namespace) (printf "%s.%s.svc" $short $.Release.Namespace) $full }}
{{- if has $service (list "namesrv" "broker") }}
{{- $names = append $names (printf "*.%s" $full) }}
{{- end }}
{{- $_ := set $hosts $owner (concat (get $hosts $owner) $names) }}
{{- end }}

{{- range $owner, $names := $hosts }}
{{- /* `kubectl port-forward` needs the loopback names. */}}
{{- $names = concat $names (list "localhost") $tls.dnsNames }}
{{- $addresses := append $tls.ipAddresses "127.0.0.1" }}
{{- $checksum := list $names $addresses $ca.Cert | toJson | sha256sum }}
{{- $installed := lookup "v1" "Secret" $.Release.Namespace (printf "%s-%s-tls" $.Release.Name $owner) }}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  {{- include "checkback.metadata" (list $ "tls" (printf "%s-tls" $owner)) | nindent 2 }}
  annotations:
    checksum/subject: {{ quote $checksum }}
data:
  ca.crt: {{ b64enc $ca.Cert }}
  {{- if eq (dig "metadata" "annotations" "checksum/subject" "" $installed) $checksum }}
  tls.crt: {{ get $installed.data "tls.crt" }}
  tls.key: {{ get $installed.data "tls.key" }}
  {{- else }}
  {{- $certificate := genSignedCert (printf "%s-%s" $.Release.Name $owner) $addresses $names (int $tls.days) $ca }}
  tls.crt: {{ b64enc $certificate.Cert }}
  tls.key: {{ b64enc $certificate.Key }}
  {{- end }}
{{- end }}
{{- end }}
