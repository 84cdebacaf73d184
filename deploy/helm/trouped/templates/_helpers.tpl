{{/* The StatefulSet's name. It always contains "trouped", by which dashboards find the job. */}}
{{- define "trouped.name" -}}
{{ .Release.Name }}{{ if not (contains "trouped" .Release.Name) }}-trouped{{ end }}
{{- end }}

{{/*
The label that selects the members. The plain manifest selects by this label alone, so its value
must differ between releases, or the manifest's Services would lead to their pods too.
*/}}
{{- define "trouped.selector" -}}
app.kubernetes.io/name: {{ include "trouped.name" . }}
{{- end }}

{{/* An object's namespace and labels. */}}
{{- define "trouped.metadata" -}}
{{- if not .Values.plainManifest -}}
namespace: {{ quote .Release.Namespace }}
{{ end -}}
labels:
  {{ include "trouped.selector" . }}
  {{- if not .Values.plainManifest }}
  app.kubernetes.io/instance: {{ quote .Release.Name }}
  app.kubernetes.io/managed-by: {{ .Release.Service }}
  helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version | replace "+" "_" }}
  {{- end }}
{{- end }}

{{/* Takes tls.peer or tls.client. */}}
{{- define "trouped.scheme" -}}
{{ ternary "https" "http" .enabled }}
{{- end }}

{{- define "trouped.clientUrl" -}}
{{ include "trouped.scheme" .Values.tls.client }}://{{ include "trouped.name" . }}-client.{{ .Release.Namespace }}.svc:2379
{{- end }}

{{/* Matches every pod, so that a scale-up needs no new certificate. */}}
{{- define "trouped.wildcard" -}}
*.{{ include "trouped.name" . }}.{{ .Release.Namespace }}.svc
{{- end }}

{{/* The name of a certificate's Secret. Takes the root context, and "peer" or "client". */}}
{{- define "trouped.tlsSecret" -}}
{{- $root := first . }}
{{- $side := last . }}
{{- $tls := get $root.Values.tls $side }}
{{- $suffix := ternary "generated" "tls" (empty $tls.issuerRef.name) }}
{{- $tls.existingSecret | default (printf "%s-%s-%s" (include "trouped.name" $root) $side $suffix) }}
{{- end }}

{{/* The variables with which troupectl and etcdctl pass client TLS. */}}
{{- define "trouped.clientTlsEnv" -}}
- {name: ETCDCTL_CACERT, value: /etc/trouped/client/ca.crt}
{{- if .Values.tls.client.requireCertificate }}
- {name: ETCDCTL_CERT, value: /etc/trouped/client/tls.crt}
- {name: ETCDCTL_KEY, value: /etc/trouped/client/tls.key}
{{- end }}
{{- end }}

{{/* The fields that all pods share. */}}
{{- define "trouped.pod" -}}
enableServiceLinks: false
automountServiceAccountToken: false
securityContext: {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* The fields that all containers share. */}}
{{- define "trouped.container" -}}
image: {{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}
