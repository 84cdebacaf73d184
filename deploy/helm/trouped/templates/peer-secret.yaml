{{- $name := printf "%s-peer-generated" (include "trouped.name" .) }}
{{- $existing := lookup "v1" "Secret" .Release.Namespace $name }}
{{- $tls := .Values.tls.peer }}
{{- $isNeeded := and $tls.enabled (not $tls.existingSecret) (not $tls.issuerRef.name) }}
{{- /* Even an empty list is true. Without a cluster, as in `helm template`, there is no list. */}}
{{- $seesCluster := lookup "apps/v1" "StatefulSet" .Release.Namespace "" }}
{{- /* It stays after an upgrade to another source, because the older pods still mount it. */}}
{{- if or $existing (and $isNeeded $seesCluster) -}}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  {{- include "trouped.metadata" . | nindent 2 }}
type: kubernetes.io/tls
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
{{- else if $isNeeded }}
{{- include "trouped.peerSecretJob" . }}
{{- end }}
