{{/*
The flags that identify the cluster. They list at most three members, so that scaling
beyond three restarts no pod.
*/}}
{{- define "trouped.clusterArgs" -}}
{{- $name := include "trouped.name" . }}
{{- $scheme := include "trouped.scheme" .Values.tls.peer }}
{{- $founders := list }}
{{- range until (int (min 3 (.Values.replicas | default 3))) }}
  {{- $founders = append $founders (printf "%s-%d=%s://%s-%d.$(DOMAIN):2380" $name . $scheme $name .) }}
{{- end -}}
- --initial-cluster={{ join "," $founders }}
- --initial-cluster-token={{ .Values.clusterToken | default (printf "%s.%s" $name .Release.Namespace) }}
{{- end }}

{{/* A member's flags. extraArgs replace the chart's own, because a member may refuse two values. */}}
{{- define "trouped.args" -}}
{{- $replaced := list }}
{{- range .Values.extraArgs }}
  {{- $replaced = append $replaced (splitList "=" . | first | printf "- %s") }}
{{- end }}
{{- $lines := list }}
{{- range include "trouped.ownArgs" . | splitList "\n" }}
  {{- if not (has (splitList "=" . | first) (without $replaced "- --backup-recipient")) }}
    {{- $lines = append $lines . }}
  {{- end }}
{{- end }}
{{- join "\n" $lines }}
{{- range .Values.extraArgs }}
- {{ quote . }}
{{- end }}
{{- end }}

{{- define "trouped.ownArgs" -}}
{{- $client := include "trouped.scheme" .Values.tls.client }}
{{- $peer := include "trouped.scheme" .Values.tls.peer -}}
- --name=$(POD_NAME)
- --data-dir=/var/lib/trouped/member.etcd
- --listen-client-urls={{ $client }}://0.0.0.0:2379
- --advertise-client-urls={{ $client }}://$(POD_NAME).$(DOMAIN):2379
- --listen-peer-urls={{ $peer }}://0.0.0.0:2380
- --initial-advertise-peer-urls={{ $peer }}://$(POD_NAME).$(DOMAIN):2380
- --listen-metrics-urls=http://0.0.0.0:2381
{{ include "trouped.clusterArgs" . }}
{{- if not .Values.bootstrap }}
- --initial-cluster-state=existing
{{- end }}
{{- with (.Values.recovery).survivor }}
- --force-new-cluster-on={{ . }}
{{- end }}
# A pod with an empty volume replaces its member, or joins through those above.
- --manage-members
{{- if .isReplica }}
- --read-replica
{{- end }}
- --manage-space
- --audit-log=/var/lib/trouped/audit.log
- --enable-log-rotation
- --log-rotation-config-json={"maxbackups":3}
{{- if .Values.tls.peer.enabled }}
- --peer-cert-file=/etc/trouped/peer/tls.crt
- --peer-key-file=/etc/trouped/peer/tls.key
- --peer-trusted-ca-file=/etc/trouped/peer/ca.crt
- --peer-client-cert-auth
# A peer must have this cluster's wildcard name, because the CA may sign other certificates too.
# That replaces the check of its address, which would depend on reverse DNS for new pods.
- --peer-cert-allowed-hostname=$(POD_NAME).$(DOMAIN)
- --peer-skip-client-san-verification
{{- end }}
{{- if .Values.tls.client.enabled }}
- --cert-file=/etc/trouped/client/tls.crt
- --key-file=/etc/trouped/client/tls.key
{{- end }}
{{- if .Values.tls.client.requireCertificate }}
- --trusted-ca-file=/etc/trouped/client/ca.crt
- --client-cert-auth
{{- end }}
{{- if .Values.backup.url }}
- --backup-url={{ .Values.backup.url }}
- --backup-interval={{ .Values.backup.interval }}
- --backup-snapshot-interval={{ .Values.backup.snapshotInterval }}
- --backup-retention={{ .Values.backup.retention }}
{{- range .Values.backup.recipients }}
- --backup-recipient={{ trim . }}
{{- end }}
{{- end }}
{{- end }}

{{/* The end of a container's `env`, and its `envFrom`, with which it reaches the backup. */}}
{{- define "trouped.backupEnv" }}
  {{- with .Values.backup.s3.region }}
  - {name: AWS_REGION, value: {{ quote . }}}
  {{- end }}
  {{- with .Values.backup.s3.endpoint }}
  - {name: AWS_ENDPOINT_URL, value: {{ quote . }}}
  {{- end }}
  {{- with .Values.extraEnv }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- with .Values.backup.s3.existingSecret }}
envFrom:
  - secretRef: {name: {{ quote . }}}
{{- end }}
{{- end }}

{{/* The fields that a member's container shares with the one that restores its backup.
volumeMounts comes last, so that a container can add to it. */}}
{{- define "trouped.memberContainer" -}}
{{ include "trouped.container" . }}
env:
  - name: POD_NAME
    valueFrom: {fieldRef: {fieldPath: metadata.name}}
  - name: POD_NAMESPACE
    valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
  - name: DOMAIN
    value: {{ include "trouped.name" . }}.$(POD_NAMESPACE).svc
  {{- if .Values.tls.client.enabled }}
  # For commands in `kubectl exec`.
  - {name: ETCDCTL_ENDPOINTS, value: "https://$(POD_NAME).$(DOMAIN):2379"}
  {{- include "trouped.clientTlsEnv" . | nindent 2 }}
  {{- end }}
  {{- if .Values.auth.enabled }}
  # A read replica lacks this file, and so accepts no client until the voters have created root.
  - name: ETCD_INITIAL_ROOT_PASSWORD_FILE
    value: /etc/trouped/root/secret/{{ .Values.auth.existingSecret }}/{{ .Values.auth.passwordKey }}
  {{- end }}
  {{- include "trouped.backupEnv" . }}
resources: {{- toYaml .Values.resources | nindent 2 }}
volumeMounts:
  - {name: data, mountPath: /var/lib/trouped}
  - {name: run, mountPath: /run/trouped}
  - {name: tmp, mountPath: /tmp}
  {{- range $side := list "peer" "client" }}
  {{- if (get $.Values.tls $side).enabled }}
  - {name: {{ $side }}-tls, mountPath: /etc/trouped/{{ $side }}, readOnly: true}
  {{- end }}
  {{- end }}
  {{- if and .Values.auth.enabled (not .isReplica) }}
  - {name: initial-root, mountPath: /etc/trouped/root, readOnly: true}
  {{- end }}
  {{- if .Values.backup.existingClaim }}
  - {name: backup, mountPath: /backup}
  {{- end }}
  {{- with .Values.extraVolumeMounts }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- end }}
