{{/* The voters' StatefulSet, or with .isReplica that of the read replicas (read-replicas.yaml). */}}
{{- define "trouped.statefulSet" -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "trouped.name" . }}{{ if .isReplica }}-replica{{ end }}
  {{- include "trouped.metadata" . | nindent 2 }}
spec:
  serviceName: {{ include "trouped.name" . }}
  replicas: {{ if .isReplica }}{{ .Values.readReplicas }}{{ else }}{{ .Values.replicas }}{{ end }}
  # No pod is ready until a quorum is up, so the pods must start in parallel.
  podManagementPolicy: Parallel
  minReadySeconds: {{ int .Values.minReadySeconds }}
  updateStrategy:
    type: {{ include "trouped.updateType" . }}
    {{- if eq (include "trouped.updateType" .) "RollingUpdate" }}
    rollingUpdate: {partition: {{ int ((.Values.updateStrategy).rollingUpdate).partition }}}
    {{- else }}
    rollingUpdate: null
    {{- end }}
  selector:
    matchLabels:
      {{- include "trouped.podLabels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "trouped.podLabels" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      # Finishing the responses in flight may take up to 7 s, and a backup's last upload 5 s.
      terminationGracePeriodSeconds: {{ add (ternary 15 45 (not .isReplica)) .Values.preStopSeconds }}
      automountServiceAccountToken: {{ .isReplica | default false }}
      {{- include "trouped.pod" . | nindent 6 }}
      {{- range $field, $value := pick .Values "serviceAccountName" "priorityClassName" "affinity" }}
      {{- if $value }}
      {{- toYaml (dict $field $value) | nindent 6 }}
      {{- end }}
      {{- end }}
      {{- $selector := include "trouped.roleSelector" . | fromYaml }}
      {{- if not .Values.affinity }}
      # A spread constraint for zones would disable the one below on nodes that have no zone.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector: {{- toYaml $selector | nindent 18 }}
      {{- end }}
      topologySpreadConstraints:
        {{- $overNodes := dict "maxSkew" 1 "topologyKey" "kubernetes.io/hostname" "whenUnsatisfiable" "ScheduleAnyway" }}
        {{- range .Values.topologySpreadConstraints | default (list $overNodes) }}
        {{- set (deepCopy .) "labelSelector" (.labelSelector | default $selector) | list | toYaml | nindent 8 }}
        {{- end }}
      {{- $identity := and .Values.backup.restoreFrom (.Values.backup.restoreIdentity).existingSecret }}
      {{- $identityKey := (.Values.backup.restoreIdentity).key | default "identity" }}
      {{- if .Values.backup.restoreFrom }}
      initContainers:
        - name: restore
          {{- include "trouped.memberContainer" . | nindent 10 }}
            {{- if $identity }}
            - {name: restore-identity, mountPath: /etc/trouped/restore, readOnly: true}
            {{- end }}
          command: {{- list "sh" "-c" (.Files.Get "files/restore.sh") "restore" | toYaml | nindent 12 }}
          args:
            - {{ quote .Values.backup.restoreFrom }}
            - --name=$(POD_NAME)
            - --initial-advertise-peer-urls={{ include "trouped.scheme" .Values.tls.peer }}://$(POD_NAME).$(DOMAIN):2380
            {{- include "trouped.clusterArgs" . | nindent 12 }}
            {{- if $identity }}
            - --identity=/etc/trouped/restore/secret/{{ $identity }}/{{ $identityKey }}
            {{- end }}
            {{- range .Values.backup.restoreArgs }}
            - {{ quote . }}
            {{- end }}
      {{- end }}
      containers:
        - name: trouped
          {{- include "trouped.memberContainer" . | nindent 10 }}
          {{- if .isReplica }}
          command: {{- list "sh" "-c" (.Files.Get "files/replica-start.sh") "start" | toYaml | nindent 12 }}
          {{- end }}
          args:
            {{- include "trouped.args" . | nindent 12 }}
          ports:
            - {name: {{ if .isReplica }}replica-{{ end }}client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          # A pod answers no probe while it joins or verifies its data, so it may take an hour. After
          # that, a member without a quorum counts as alive. It restarts stuck actors itself.
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 30
            failureThreshold: 720
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 15
            failureThreshold: 8
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 30
            failureThreshold: 3
          {{- if .isReplica }}
          lifecycle:
            preStop:
              exec:
                command:
                  {{- list "python3" "-Ic" (.Files.Get "files/replica_stop.py") (toString .Values.preStopSeconds) | toYaml | nindent 18 }}
          {{- else if .Values.preStopSeconds }}
          # A voter must not leave here, because it may be needed for the quorum.
          lifecycle:
            preStop:
              exec: {command: [sleep, {{ quote .Values.preStopSeconds }}]}
          {{- end }}
      volumes:
        - {name: run, emptyDir: {medium: Memory, sizeLimit: 16Mi}}
        # troupectl rebuilds whole stores here, so it is neither in memory nor on the member's volume.
        - {name: tmp, emptyDir: {}}
        {{- /* An optional Secret's name is in its file's path, so that the error names it. */}}
        {{- if and .Values.auth.enabled (not .isReplica) }}
        - name: initial-root
          secret:
            secretName: {{ quote .Values.auth.existingSecret }}
            items: [{key: {{ quote .Values.auth.passwordKey }}, path: secret/{{ .Values.auth.existingSecret }}/{{ .Values.auth.passwordKey }}}]
            optional: true  # a member that needs the password serves no client without it
        {{- end }}
        {{- range $side := list "peer" "client" }}
        {{- if (get $.Values.tls $side).enabled }}
        - name: {{ $side }}-tls
          secret:
            secretName: {{ include "trouped.tlsSecret" (list $ $side) | quote }}
            items:
              - {key: ca.crt, path: ca.crt}
              - {key: tls.crt, path: tls.crt}
              - {key: tls.key, path: tls.key}
        {{- end }}
        {{- end }}
        {{- with $identity }}
        - name: restore-identity
          secret:
            secretName: {{ quote . }}
            items: [{key: {{ quote $identityKey }}, path: secret/{{ . }}/{{ $identityKey }}}]
            optional: true  # a pod that has data must start after the Secret is deleted
        {{- end }}
        {{- with .Values.backup.existingClaim }}
        - name: backup
          persistentVolumeClaim: {claimName: {{ quote . }}}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: {{ .Values.storage.size }}}}
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
{{- end }}
