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

  {{- /* A member that has left exits, so a pod that is ready still counts towards the quorum. */}}
  {{- range untilStep (int $.Values.replicas) (int .spec.replicas) 1 }}
    {{- $pod := printf "%s-%d" $name . }}
    {{- range dig "status" "conditions" list (lookup "v1" "Pod" $.Release.Namespace $pod) }}
      {{- if and (eq .type "Ready") (eq .status "True") }}
        {{- fail (printf "replicas=%v would stop a member: first run `troupectl leave %s` in pod %s-0, and wait until %s is not ready" $.Values.replicas $pod $name $pod) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
