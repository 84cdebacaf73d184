{{- /* Refuses the mistakes that values.schema.json cannot see or explain. Renders nothing. */}}
{{- $name := include "trouped.name" . }}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,51}$" $name) }}
  {{- fail (printf "the name %q must start with a letter, and have no dot and at most 52 characters: choose another release name or fullnameOverride" $name) }}
{{- end }}
{{- if and .Values.readReplicas (gt (len $name) 44) }}
  {{- fail (printf "readReplicas needs a name of at most 44 characters, but it is %q" $name) }}
{{- end }}
{{- if regexMatch "[:@][^/]*$" .Values.image.repository }}
  {{- fail (printf "image.repository %q includes a tag: move that to image.tag" .Values.image.repository) }}
{{- end }}
{{- if hasKey (.Values.podLabels | default dict) "app.kubernetes.io/name" }}
  {{- fail "podLabels must not set app.kubernetes.io/name, which selects the members" }}
{{- end }}
{{- if hasKey (.Values.podLabels | default dict) "trouped/read-replica" }}
  {{- fail "podLabels must not set trouped/read-replica, which selects the read replicas" }}
{{- end }}
{{- /* Existing releases may have 256Mi, so from there NOTES.txt only warns. */}}
{{- range $value, $resources := dict "resources" .Values.resources "readReplica.resources" (.Values.readReplica).resources }}
  {{- $memory := toString (($resources).limits).memory }}
  {{- if and (regexMatch "^[0-9]+Mi?$" $memory) (lt (atoi (trimAll "Mi" $memory)) 256) }}
    {{- fail (printf "%s.limits.memory is %s, but a member needs at least %sMi" $value $memory (include "trouped.memoryMin" $)) }}
  {{- end }}
{{- end }}

{{- range $side := list "peer" "client" }}
  {{- $tls := get $.Values.tls $side }}
  {{- if and $tls.existingSecret $tls.issuerRef.name }}
    {{- fail (printf "tls.%s has both existingSecret and issuerRef.name: choose one" $side) }}
  {{- end }}
  {{- if and (not $tls.enabled) (or $tls.existingSecret $tls.issuerRef.name $tls.requireCertificate) }}
    {{- fail (printf "tls.%s is configured but off: set tls.%s.enabled=true" $side $side) }}
  {{- end }}
{{- end }}
{{- with .Values.tls.client }}
  {{- if and .enabled (not .existingSecret) (not .issuerRef.name) }}
    {{- fail "tls.client.enabled needs tls.client.existingSecret or tls.client.issuerRef.name" }}
  {{- end }}
  {{- if and .extraDnsNames (not .issuerRef.name) }}
    {{- fail "tls.client.extraDnsNames needs tls.client.issuerRef.name" }}
  {{- end }}
{{- end }}

{{- with .Values.auth }}
  {{- if and .enabled (not .existingSecret) }}
    {{- fail "auth.enabled needs auth.existingSecret, a Secret with root's password" }}
  {{- end }}
  {{- if and .existingSecret (not .enabled) }}
    {{- fail "auth is configured but off: set auth.enabled=true, or clear auth.existingSecret" }}
  {{- end }}
  {{- if and .enabled (not $.Values.tls.peer.enabled) }}
    {{- fail "auth.enabled needs tls.peer.enabled, or members could neither join nor replace themselves" }}
  {{- end }}
{{- end }}

{{- with $backup := .Values.backup }}
  {{- range $key, $url := pick . "url" "restoreFrom" }}
    {{- if contains "@" $url }}
      {{- fail (printf "backup.%s must not contain credentials: use backup.s3.existingSecret" $key) }}
    {{- end }}
    {{- if and $url (not (regexMatch `^(s3://[^/\s]\S*|file:///backup(/\S*)?)$` $url)) }}
      {{- fail (printf "backup.%s is %q, but must be s3://BUCKET/PREFIX or file:///backup/DIRECTORY" $key $url) }}
    {{- end }}
    {{- if and (hasPrefix "file:" $url) (not $backup.existingClaim) }}
      {{- fail (printf "backup.%s needs backup.existingClaim, a volume that all members share" $key) }}
    {{- end }}
  {{- end }}
  {{- if and (or .existingClaim .s3.existingSecret .s3.region .s3.endpoint) (not .url) (not .restoreFrom) }}
    {{- fail "backup is configured but off: set backup.url" }}
  {{- end }}
  {{- range $index, $key := .recipients }}
    {{- if not (regexMatch "^age1[a-z0-9]{58}$" (trim $key)) }}
      {{- fail (printf "backup.recipients[%d] must be one public key (age1...), as `age-keygen -y` prints it; never give the private key" $index) }}
    {{- end }}
  {{- end }}
  {{- if and .verifySchedule (not .url) }}
    {{- fail "backup.verifySchedule needs backup.url" }}
  {{- end }}
  {{- if and .recipients (not .url) }}
    {{- fail "backup.recipients needs backup.url" }}
  {{- end }}
  {{- if and .restoreFrom (.restoreIdentity).existingSecret .url (not .recipients) }}
    {{- fail "the restored cluster's backup would be plaintext: set backup.recipients, or set backup.url only after the restore" }}
  {{- end }}
  {{- if and .restoreFrom (ne (int $.Values.replicas) 1) }}
    {{- fail "backup.restoreFrom needs replicas=1: restore one member, then clear it and scale up" }}
  {{- end }}
  {{- if and .restoreFrom (eq (trimSuffix "/" .restoreFrom) (trimSuffix "/" .url)) }}
    {{- fail "backup.url must differ from backup.restoreFrom: a restored cluster needs its own backup" }}
  {{- end }}
{{- end }}

{{- with (.Values.recovery).survivor }}
  {{- $ordinal := trimPrefix (print $name "-") . | atoi }}
  {{- if not (and (eq . (printf "%s-%d" $name $ordinal)) (has $ordinal (until (int $.Values.replicas)))) }}
    {{- fail (printf "recovery.survivor is %q, but must name one pod, such as %s-0" . $name) }}
  {{- end }}
{{- end }}

{{- if and .Values.alerts.enabled (not .Values.serviceMonitor.enabled) }}
  {{- fail "alerts.enabled needs serviceMonitor.enabled, because the alerts select its job" }}
{{- end }}

{{- /* A member refuses to start if both a flag and its variable are set. */}}
{{- range include "trouped.args" . | fromYamlArray }}
  {{- $flag := splitList "=" . | first }}
  {{- $variable := trimPrefix "--" $flag | replace "-" "_" | upper | printf "ETCD_%s" }}
  {{- range $.Values.extraEnv }}
    {{- if eq .name $variable }}
      {{- fail (printf "extraEnv sets %s, which conflicts with the flag %s: override the flag in extraArgs" $variable $flag) }}
    {{- end }}
  {{- end }}
{{- end }}

{{- /* This comes last, so that a choice which is only half made gets its own message above. */}}
{{- if not .Values.allowEveryone }}
  {{- if not (or .Values.auth.enabled .Values.tls.client.requireCertificate) }}
    {{- fail (join "\n  " (list
      "every pod of every namespace could read and change all keys. Choose who may use the store:"
      "users:               --set auth.enabled=true,auth.existingSecret=SECRET"
      "client certificates: --set tls.client.enabled=true,tls.client.requireCertificate=true,tls.client.existingSecret=SECRET"
      "every pod:           --set allowEveryone=true"
    )) }}
  {{- end }}
  {{- if not .Values.tls.peer.enabled }}
    {{- fail "tls.client.requireCertificate needs tls.peer.enabled, or a pod without a certificate could act as a member. An installed release cannot change that value: restore a backup into a new release, or accept this with allowEveryone=true" }}
  {{- end }}
{{- end }}
