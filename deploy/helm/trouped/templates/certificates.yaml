{{- $name := include "trouped.name" . }}
{{- range $side := list "peer" "client" }}
{{- $tls := get $.Values.tls $side }}
{{- if $tls.issuerRef.name }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-{{ $side }}
  {{- include "trouped.metadata" $ | nindent 2 }}
spec:
  secretName: {{ include "trouped.tlsSecret" (list $ $side) }}
  issuerRef: {{- toYaml $tls.issuerRef | nindent 4 }}
  commonName: {{ $name }}-member
  usages: [digital signature, key encipherment, server auth, client auth]
  dnsNames:
    - "{{ include "trouped.wildcard" $ }}"
    {{- if eq $side "client" }}
    - "{{ include "trouped.wildcard" $ }}.{{ $.Values.tls.clusterDomain }}"
    {{- range $service := list (print $name "-client") (print $name "-replica") }}
    - {{ $service }}
    - {{ $service }}.{{ $.Release.Namespace }}
    - {{ $service }}.{{ $.Release.Namespace }}.svc
    - {{ $service }}.{{ $.Release.Namespace }}.svc.{{ $.Values.tls.clusterDomain }}
    {{- end }}
    {{- range without ($tls.extraDnsNames | default list) "localhost" }}
    - {{ quote . }}
    {{- end }}
    # For `kubectl port-forward`.
    - localhost
  ipAddresses: [127.0.0.1]
    {{- end }}
{{- end }}
{{- end }}
