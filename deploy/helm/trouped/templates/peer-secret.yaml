{{- $tls := .Values.tls.peer }}
{{- if and $tls.enabled (not $tls.existingSecret) (not $tls.issuerRef.name) }}
{{- $name := include "trouped.tlsSecret" (list . "peer") -}}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  {{- include "trouped.metadata" . | nindent 2 }}
  # Pods may still mount it after an upgrade to another source, or again after a rollback.
  annotations: {helm.sh/resource-policy: keep}
type: kubernetes.io/tls
# `helm template` generates another CA each time, which must not replace a running cluster's.
# With that command, set tls.peer.existingSecret or tls.peer.issuerRef.name.
immutable: true
data:
  {{- with lookup "v1" "Secret" .Release.Namespace $name }}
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
