# A nightly backup, with one file per day of the week: kubectl apply -f backup.yaml
# To restore one, see docs/operate/backup.md.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: trouped-backup
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 16Gi}}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: trouped-backup
spec:
  schedule: "0 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      activeDeadlineSeconds: 3600
      backoffLimit: 3
      template:
        spec:
          restartPolicy: Never
          enableServiceLinks: false
          automountServiceAccountToken: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            runAsGroup: 65532
            fsGroup: 65532
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: backup
              image: trouped:latest
              imagePullPolicy: IfNotPresent
              command: [sh, -c]
              args:
                - exec troupectl snapshot save /backup/trouped-$(date +%u).db --endpoints=http://trouped-client:2379
              resources:
                requests: {cpu: 100m, memory: 128Mi}
                limits: {memory: 128Mi}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              volumeMounts:
                - {name: backup, mountPath: /backup}
          volumes:
            - name: backup
              persistentVolumeClaim: {claimName: trouped-backup}
