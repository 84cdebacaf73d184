{{- $name := include "trouped.name" . }}
{{- $job := include "trouped.job" . }}
{{- if .Values.serviceMonitor.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  {{- $metadata := include "trouped.metadata" . | fromYaml }}
  {{- mergeOverwrite $metadata (pick .Values.serviceMonitor "labels") | toYaml | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{ include "trouped.selector" . }}
  # Only the headless Service has this port, so its name becomes the label `job`.
  endpoints:
    - port: metrics
      interval: {{ .Values.serviceMonitor.interval }}
      relabelings:
        {{- if ne $job $name }}
        - {action: replace, targetLabel: job, replacement: {{ $job }}}
        {{- end }}
        # Read replicas are a job of their own, because the alerts count a job's targets as voters.
        - action: replace
          sourceLabels: [__meta_kubernetes_pod_label_trouped_read_replica]
          regex: "true"
          targetLabel: job
          replacement: {{ $job }}-replica
{{- end }}

{{- if .Values.alerts.enabled }}
{{- /* Restrict every metric to this release, or two releases would raise each alert twice. */}}
{{- $scope := printf "job=%q, namespace=%q" $job .Release.Namespace }}
{{- $groups := (.Files.Get "files/alerts.yaml" | fromYaml).groups }}
{{- range $groups }}
  {{- range .rules }}
    {{- $expr := replace `job=~".*trouped.*"` $scope .expr }}
    {{- $expr = regexReplaceAll `(trouped_\w+)(?:\{(.*?)\})?` $expr (printf "${1}{%s, ${2}}" $scope) }}
    {{- if eq .alert "TroupedTargetsMissing" }}
      {{- $expr = printf "%s%v" (trimSuffix "1" $expr) $.Values.replicas }}
    {{- end }}
    {{- $_ := set . "expr" (replace ", }" "}" $expr) }}
  {{- end }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  {{- $metadata := include "trouped.metadata" . | fromYaml }}
  {{- mergeOverwrite $metadata (pick .Values.alerts "labels") | toYaml | nindent 2 }}
spec:
  groups: {{- toYaml $groups | nindent 4 }}
{{- end }}
