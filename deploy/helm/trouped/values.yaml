# Every value of the chart; docs/operate/deployment.md#kubernetes has an example.
# All Secrets and claims must be in the release's NAMESPACE. Create the Secrets first.

# NAME is the release's name, followed by "-trouped" unless it contains "trouped". The first value
# replaces that word, and the second all of NAME. Choose them at installation. A parent chart that
# uses this one twice needs them, because an alias does not change NAME.
nameOverride: ""
fullnameOverride: ""

# No image is published: build the Dockerfile, and push the result to your registry.
image:
  repository: trouped
  # Empty: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets with the registry's credentials.
  pullSecrets: []

# The chart needs a choice of who may use the store: users (auth.enabled), client certificates
# (tls.client.requireCertificate), or this, with which every pod of every namespace can read and
# change all keys.
allowEveryone: false

# The number of voters, normally 3 or 5. The first three found the cluster, and the others join.
# Before you lower it, run `troupectl leave` for each pod that will go. `helm upgrade` checks that
# these pods are no longer ready, but `helm rollback` cannot. Afterwards, delete their claims.
# 0 stops the cluster and keeps its data; return to the same number afterwards.
replicas: 3
# The number of read replicas, which serve at NAME-replica: docs/operate/read-replicas.md. Changing
# it does not touch the voters.
readReplicas: 0
# The read replicas get the voters' values, but no backup, root password or serviceAccountName. Here,
# `resources` and `storage` amend those of the voters, while `affinity`, `topologySpreadConstraints`,
# `nodeSelector`, `tolerations` and `priorityClassName` replace theirs. No voter restarts for these.
# To change `storage`, first upgrade with readReplicas=0, and delete the replicas' claims.
readReplica: {}
# Whether members without data may found a cluster. Set it to false once the cluster runs, so that
# members which have all lost their volumes wait instead of serving an empty store.
bootstrap: true
# The --initial-cluster-token, which must never change. Empty: NAME.NAMESPACE.
clusterToken: ""

# `helm upgrade` refuses a RollingUpdate that would cost the quorum because a pod is down. With
# OnDelete, only the pods that you delete get the new values. rollingUpdate.partition works too.
# To go from chart 0.5 straight to OnDelete, Helm 4 needs --server-side=false, because a server-side
# apply cannot remove the default that Kubernetes has filled in.
updateStrategy:
  type: RollingUpdate
# The pause between the restarts of a rolling update, in which clients' DNS caches expire.
minReadySeconds: 30

# The pod whose data continues after the quorum is lost for good:
# docs/operate/deployment.md#recovering-a-quorum. It implies OnDelete. Clear it afterwards.
recovery:
  survivor: ""

# A member needs at least 384Mi, or 448Mi with a file:// backup and 512Mi with an s3:// backup.
# The CPU request is small, so that three members fit a test cluster.
# In production, raise it to the limit: the pod then keeps its core on a busy node, and has
# Guaranteed QoS, so the kernel kills it last when the node runs out of memory.
resources:
  requests: {cpu: 250m, memory: 512Mi}
  limits: {cpu: "1", memory: 512Mi}

# Each member's volume, which outlasts `helm uninstall`. Kubernetes refuses to change these values
# later; enlarge the claims themselves instead.
storage:
  size: 8Gi
  # Empty: the default StorageClass.
  className: ""

# A certificate comes from `existingSecret` or from cert-manager's `issuerRef`. Either must supply
# tls.crt, tls.key and ca.crt, so ACME issuers do not work. All members share the certificate, which
# needs the usages serverAuth and clientAuth. They load a renewed one without a restart.
tls:
  # mTLS between members. The certificate must name *.NAME.NAMESPACE.svc.
  #
  # With neither source, the chart generates a certificate for ten years, and upgrades keep it.
  # `helm template` and Argo CD cannot read it back, so they get a Job that may create Secrets.
  #
  # Members with different CAs cannot talk, so a rolling update to another CA stalls. Delete all
  # pods at once after such an upgrade, or first put both CAs into ca.crt.
  peer:
    # Choose this at installation, because the cluster stores its peer URLs. Users and client
    # certificates need it.
    enabled: true
    existingSecret: ""
    issuerRef: {name: "", kind: Issuer, group: cert-manager.io}
  # TLS for clients. The certificate must name NAME-client.NAMESPACE.svc and *.NAME.NAMESPACE.svc.
  # With read replicas, it must also name NAME-replica.NAMESPACE.svc.
  # For `kubectl port-forward`, it must also name localhost and 127.0.0.1.
  # Probes and metrics stay in plaintext on port 2381, which serves no keys.
  client:
    enabled: false
    existingSecret: ""
    issuerRef: {name: "", kind: Issuer, group: cert-manager.io}
    # More names for cert-manager's certificate.
    extraDnsNames: []
    # mTLS: clients must present a certificate that ca.crt verifies. Its Common Name is their user.
    requireCertificate: false
  # The cluster's DNS domain, for the fully qualified names in cert-manager's client certificate.
  clusterDomain: cluster.local

# The members of a new cluster create the user root and enable authentication before they accept a
# client. In a cluster that has had users, run `etcdctl auth enable` before you turn this on. After
# each installation or upgrade, a Job logs in as root. It needs the image's etcdctl 3.5 and a quorum;
# use --no-hooks while there is none.
# Commands in `kubectl exec` need --user=root or --local.
auth:
  # Turning this off changes no user. To open the cluster, then run `etcdctl auth disable`.
  enabled: false
  # The Secret with root's password: up to 72 printable ASCII characters without spaces. To change
  # the password, run `etcdctl user passwd root` and update the Secret.
  existingSecret: ""
  passwordKey: password

# The continuous backup: docs/operate/backup.md#continuous-backup.
backup:
  # s3://BUCKET/PREFIX, which needs an image built with EXTRAS=s3, or file:///backup/DIRECTORY.
  # Each cluster needs its own. Empty: no backup.
  url: ""
  interval: 2s
  snapshotInterval: 1h
  # 0 keeps everything.
  retention: 72h
  # Encrypts the backup for these public keys from age-keygen (age1...). Empty: plaintext.
  recipients: []
  # When a CronJob runs `troupectl backup verify`, such as "0 4 * * *". Empty: never. It has no
  # private key, so it compares an encrypted backup only with its checksums.
  verifySchedule: ""
  # For file://, the claim to mount at /backup. Several members need ReadWriteMany.
  existingClaim: ""
  s3:
    # A Secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY; restart the pods when it changes.
    # For a workload identity, set serviceAccountName instead.
    existingSecret: ""
    region: ""
    # The server's URL, unless the bucket is at AWS.
    endpoint: ""
  # Fills an empty volume from the backup at this URL, with the claim or S3 settings above. Install
  # with replicas=1 and a new `url`; then upgrade with restoreFrom="" and more replicas.
  # A used volume is left alone, so first delete the claims of an earlier release of this name.
  restoreFrom: ""
  # More flags for `troupectl backup restore`, such as --to-revision=1200.
  restoreArgs: []
  # For an encrypted restoreFrom, a Secret with the private key's file. Only the container that
  # restores mounts it. Delete the Secret afterwards.
  restoreIdentity:
    existingSecret: ""
    key: identity

# These need the Prometheus Operator. `labels` are those by which your Prometheus selects them.
serviceMonitor:
  enabled: false
  interval: 30s
  labels: {}
# A PrometheusRule with trouped's alerts, restricted to this release. It needs the ServiceMonitor.
alerts:
  enabled: false
  labels: {}

# Annotations for the Services NAME-client, NAME-replica and the headless NAME.
serviceAnnotations:
  client: {}
  replica: {}
  headless: {}

# Admits only members to the peer port. The client and metrics ports stay open.
networkPolicy:
  enabled: true

# How long a terminating pod keeps serving, so that the Service can stop sending it new clients.
preStopSeconds: 5

# More flags (--flag=value) and variables for the members: docs/reference/flags.md. A flag replaces
# the chart's own, except that recipients add up.
extraArgs: []
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

# For the members' pods.
serviceAccountName: ""
priorityClassName: ""
podAnnotations: {}
podLabels: {}
# Empty: the pods prefer different zones.
affinity: {}
# Empty: the pods prefer different nodes. A constraint without a labelSelector counts the voters, or
# the read replicas. To insist on zones:
# [{maxSkew: 1, topologyKey: topology.kubernetes.io/zone, whenUnsatisfiable: DoNotSchedule}]
topologySpreadConstraints: []

# For the members' pods and the Jobs'.
nodeSelector: {}
tolerations: []
# On OpenShift, these three IDs are left out, unless you change runAsUser. For `helm template`, add
# --api-versions security.openshift.io/v1.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}

# As in the plain manifest, omits the namespace and Helm's labels from all objects, and has the
# NetworkPolicy admit only the pods of its own namespace.
plainManifest: false
