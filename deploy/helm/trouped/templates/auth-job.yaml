{{- /*
Members create root themselves, unless the cluster has had users. This Job then does it through a pod
that has not been replaced yet, if there is one. Otherwise it confirms that authentication is on.
*/}}
{{- if and .Values.auth.enabled .Values.replicas (not (.Values.recovery).survivor) -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "trouped.name" . }}-auth
  {{- include "trouped.metadata" . | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 6
  ttlSecondsAfterFinished: 3600
  template:
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      {{- include "trouped.pod" . | nindent 6 }}
      containers:
        - name: enable-auth
          {{- include "trouped.container" . | nindent 10 }}
          command: {{- list "sh" "-c" (.Files.Get "files/enable-auth.sh") | toYaml | nindent 12 }}
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {cpu: "1", memory: 128Mi}
          env:
            - {name: ETCDCTL_ENDPOINTS, value: {{ include "trouped.clientUrl" . | quote }}}
            - {name: ETCDCTL_USER, value: root}
            - {name: ETCDCTL_DIAL_TIMEOUT, value: 30s}
            - {name: ETCDCTL_COMMAND_TIMEOUT, value: 30s}
            - name: ETCDCTL_PASSWORD
              valueFrom:
                secretKeyRef:
                  name: {{ quote .Values.auth.existingSecret }}
                  key: {{ quote .Values.auth.passwordKey }}
      {{- if .Values.tls.client.enabled }}
            {{- include "trouped.clientTlsEnv" . | nindent 12 }}
          volumeMounts:
            - {name: client-tls, mountPath: /etc/trouped/client, readOnly: true}
      volumes:
        {{- include "trouped.clientTlsVolume" . | nindent 8 }}
      {{- end }}
{{- end }}
