{{- if .Values.readReplicas }}
{{- /* Only a leader writes the backup, so a replica gets neither its claim nor its credentials. */}}
{{- $own := dict "backup" (dict "s3" dict) "bootstrap" false "recovery" dict }}
{{- $values := mergeOverwrite (omit .Values "backup" "recovery" | deepCopy) $own }}
{{- $replica := dict "isReplica" true "Values" $values "Release" .Release "Chart" .Chart "Files" .Files "Capabilities" .Capabilities }}
{{- include "trouped.statefulSet" $replica }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "trouped.name" . }}-replica
  {{- include "trouped.metadata" . | nindent 2 }}
spec:
  selector:
    {{- include "trouped.podLabels" $replica | nindent 4 }}
  ports:
    - {name: client, port: 2379}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "trouped.name" . }}-replica
  {{- include "trouped.metadata" . | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    {{- include "trouped.roleSelector" $replica | nindent 4 }}
{{- end }}
