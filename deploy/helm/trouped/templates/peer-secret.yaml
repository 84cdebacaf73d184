{{- $name := printf "%s-peer-generated" (include "trouped.name" .) }}
{{- $existing := lookup "v1" "Secret" .Release.Namespace $name }}
{{- $tls := .Values.tls.peer }}
{{- /* It stays after an upgrade to another source, because the older pods still mount it. */}}
{{- if or $existing (and $tls.enabled (not $tls.existingSecret) (not $tls.issuerRef.name)) -}}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  {{- include "trouped.metadata" . | nindent 2 }}
type: kubernetes.io/tls
# `helm template` generates another CA each time, which must not replace a running cluster's.
# With that command, set tls.peer.existingSecret or tls.peer.issuerRef.name.
immutable: true
data:
  {{- with $existing }}
  {{- toYaml .data | nindent 2 }}
  {{- else }}
  {{- $days := 3650 }}
  {{- $ca := genCA "trouped-peer-ca" $days }}
  {{- $pair := genSignedCert "trouped-peer" nil (list (include "trouped.wildcard" .)) $days $ca }}
  ca.crt: {{ b64enc $ca.Cert }}
  tls.crt: {{ b64enc $pair.Cert }}
  tls.key: {{ b64enc $pair.Key }}
  {{- end }}
{{- end }}
