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
{{- if and (eq .Values.mode "single") (gt (int .Values.groups) 1) }}
{{- fail "several groups need mode=group" }}
{{- end }}
{{- $names := include "checkback.brokerNames" . | fromYaml | values | sortAlpha }}
{{- range .Values.removedGroups }}
{{- if not (has . $names) }}
{{- fail (printf "removedGroups has %s, but the brokers are %s" . (join ", " $names)) }}
{{- end }}
{{- end }}
{{- if eq (len .Values.removedGroups) (len $names) }}
{{- fail "removedGroups must leave at least one group" }}
{{- end }}
{{- with lookup "v1" "Service" .Release.Namespace (printf "%s-broker" .Release.Name) }}
{{- $installed := .metadata.annotations }}
{{- if ne (get $installed "checkback/mode") $.Values.mode }}
{{- fail (printf "an upgrade cannot change mode: set it to %s" (get $installed "checkback/mode")) }}
{{- end }}
{{- if ne (get $installed "checkback/name-prefix") $.Values.broker.namePrefix }}
{{- fail (printf "an upgrade cannot change broker.namePrefix: set it to %s" (get $installed "checkback/name-prefix")) }}
{{- end }}
{{- if lt (int $.Values.groups) (get $installed "checkback/groups" | int) }}
{{- fail (printf "an upgrade cannot lower groups: set it to %s, drain a group, and add it to removedGroups" (get $installed "checkback/groups")) }}
{{- end }}
{{- range get $installed "checkback/removed-groups" | fromJsonArray }}
{{- if not (has . $.Values.removedGroups) }}
{{- fail (printf "a removed broker cannot be used again: keep %s in removedGroups, and raise groups" .) }}
{{- end }}
{{- end }}
{{- end }}
{{- /* A rolling update would stop one of two peers on a node, and might find no other node for it. */}}
{{- if and .Release.IsUpgrade (eq .Values.antiAffinity.type "required") }}
{{- $podByPlace := dict }}
{{- range (lookup "v1" "Pod" .Release.Namespace "").items }}
{{- $labels := .metadata.labels | default dict }}
{{- $component := get $labels "app.kubernetes.io/component" }}
{{- $isOurs := and (eq (get $labels "app.kubernetes.io/name") "checkback") (eq (get $labels "app.kubernetes.io/instance") $.Release.Name) }}
{{- if and $isOurs (has $component (list "broker" "namesrv")) .spec.nodeName }}
{{- $place := list $component (get $labels "checkback/broker-name") .spec.nodeName | join "/" }}
{{- if hasKey $podByPlace $place }}
{{- fail (printf "%s and %s share the node %s, which antiAffinity.type=required forbids: move one of them to another node, or set antiAffinity.type=preferred" (get $podByPlace $place) .metadata.name .spec.nodeName) }}
{{- end }}
{{- $_ := set $podByPlace $place .metadata.name }}
{{- end }}
{{- end }}
{{- end }}
