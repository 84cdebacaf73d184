{{- include "trouped.statefulSet" . }}
