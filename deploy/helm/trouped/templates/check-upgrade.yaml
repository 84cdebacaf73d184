{{- /*
Refuses upgrades that would break the running cluster. Renders nothing.
`helm template` cannot see that cluster, and skips these checks.
*/}}
{{- $name := include "trouped.name" . }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
  {{- $running := (first .spec.template.spec.containers).args }}
  {{- $fixed := dict "--listen-peer-urls" "tls.peer.enabled" "--initial-cluster-token" "clusterToken" }}
  {{- range include "trouped.args" $ | fromYamlArray }}
    {{- $value := get $fixed (splitList "=" . | first) }}
    {{- if and $value (not (has . $running)) }}
      {{- fail (printf "%s cannot change after installation: keep its value, or restore a backup into a new release" $value) }}
    {{- end }}
  {{- end }}

  {{- $ready := list }}
  {{- range $ordinal := until (int .spec.replicas) }}
    {{- $pod := lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $name $ordinal) }}
    {{- range dig "status" "conditions" list $pod }}
      {{- if and (eq .type "Ready") (eq .status "True") (not $pod.metadata.deletionTimestamp) }}
        {{- $ready = append $ready $ordinal }}
      {{- end }}
    {{- end }}
  {{- end }}

  {{- /* replicas=0 stops all members, and removes none. */}}
  {{- if and $ready $.Values.replicas }}
    {{- $last := printf "%s-%d" $name (last $ready) }}
    {{- /* A member that has left exits, so a pod that is ready still counts towards the quorum. */}}
    {{- if ge (last $ready) (int $.Values.replicas) }}
      {{- fail (printf "replicas=%v would stop a member: first run `troupectl leave %s` in pod %s-0, and wait until %s is not ready" $.Values.replicas $last $name $last) }}
    {{- end }}

    {{- /* A rolling update goes from the last pod to the first, and waits only for those it has passed. */}}
    {{- $losesQuorum := le (mul 2 (sub (len $ready) 1)) (add1 (last $ready)) }}
    {{- range until (last $ready) }}
      {{- if and $losesQuorum (not (has . $ready)) (eq (include "trouped.updateType" $) "RollingUpdate") }}
        {{- fail (printf "%s-%d is not ready, so restarting %s would cost the quorum. To repair it with these values, add --set updateStrategy.type=OnDelete (from chart 0.5 with Helm 4, also --server-side=false) and delete that pod. Once it is ready, upgrade with RollingUpdate" $name . $last) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- else }}
  {{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
    {{- $labels := .metadata.labels | default dict }}
    {{- $isOurs := regexMatch (printf "^%s-[0-9]+[.]" $.Chart.Name) (get $labels "helm.sh/chart") }}
    {{- if and $isOurs (ne .metadata.name (print $name "-replica")) (eq (get $labels "app.kubernetes.io/instance") $.Release.Name) }}
      {{- fail (printf "the name cannot change from %s to %s, which would start an empty cluster: set fullnameOverride=%s" .metadata.name $name .metadata.name) }}
    {{- end }}
  {{- end }}
{{- end }}
