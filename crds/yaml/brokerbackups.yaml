apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: brokerbackups.millrace.dev
spec:
  group: millrace.dev
  names:
    categories:
    - millrace
    kind: BrokerBackup
    plural: brokerbackups
    shortNames:
    - brb
    singular: brokerbackup
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.cluster.name
      name: Cluster
      type: string
    - jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - jsonPath: .status.conditions[?(@.type=="Ready")].reason
      name: Status
      type: string
    - jsonPath: .status.summary.moment
      name: Moment
      type: string
    - jsonPath: .status.summary.sent
      name: Sent
      type: string
    - jsonPath: .status.summary.next
      name: Next
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    - jsonPath: .spec.to.url
      name: To
      priority: 1
      type: string
    - jsonPath: .status.conditions[?(@.type=="Ready")].message
      name: Message
      priority: 1
      type: string
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: Backups of a cluster to a bucket, once or on a schedule.
        properties:
          metadata:
            properties:
              name:
                maxLength: 50
                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                type: string
            type: object
          spec:
            description: The desired state of a BrokerBackup.
            properties:
              cluster:
                description: >-
                  The BrokerCluster to back up, with the queues and topics of all namespaces that
                  use it.
                properties:
                  name:
                    description: Name of a BrokerCluster in this namespace.
                    maxLength: 52
                    minLength: 1
                    pattern: ^[a-z]([-a-z0-9]*[a-z0-9])?$
                    type: string
                required:
                - name
                type: object
              keep:
                description: "Which backups stay in the bucket. Default: all."
                properties:
                  last:
                    description: |-
                      After each success, all but so many of this resource's backups at `to.url` are deleted.
                      1 to 1000.
                    maximum: 1000.0
                    minimum: 1.0
                    type: integer
                required:
                - last
                type: object
              maxBytesPerSecond:
                description: "Upper bound for the upload, as a quantity (`50Mi`). At least 64Ki. Default: no bound."
                maxLength: 21
                x-kubernetes-int-or-string: true
                x-kubernetes-validations:
                - message: must be 64Ki to 512Pi, as a number of bytes like 512Mi or 10G, without a B
                  rule: >-
                    string(self).matches('^[0-9]{1,19}([.][0-9]{1,3})?(k|M|G|T|P|Ki|Mi|Gi|Ti|Pi)?$') && quantity(string(self)).compareTo(quantity('64Ki')) >= 0 && quantity(string(self)).compareTo(quantity('512Pi')) <= 0
              maxPackAge:
                description: |-
                  Messages are sent again before the object that has them is this old. A duration, 1h to
                  87600h. Default: 336h.
                maxLength: 20
                type: string
                x-kubernetes-validations:
                - message: >-
                    must be 1h to 87600h, in hours, minutes and seconds like 36h, 1h30m or 500ms (a
                    day is 24h, a week 168h)
                  rule: >-
                    self.matches('^([0-9]{1,9}([.][0-9]{1,3})?(ms|s|m|h))+$') && duration(self) >=
                    duration('1h') && duration(self) <= duration('87600h')
              schedule:
                description: |-
                  When backups are taken after the first, which is taken at once. As in a CronJob: minute,
                  hour, day of the month, month, day of the week. A time that was missed is made up once.
                  Default: only the first backup is taken.
                maxLength: 100
                minLength: 6
                type: string
                x-kubernetes-validations:
                - message: must be five fields as in a CronJob, like `0 2 * * sat`, or a word like `@daily`
                  rule: >-
                    self.matches('^([[:space:]]*,*([*?]|0*[0-5]?[0-9])(-(0*[0-5]?[0-9]))?(/0*[1-9][0-9]{0,3})?(,+([*?]|0*[0-5]?[0-9])(-(0*[0-5]?[0-9]))?(/0*[1-9][0-9]{0,3})?)*,*[[:space:]]+,*([*?]|0*(1?[0-9]|2[0-3]))(-(0*(1?[0-9]|2[0-3])))?(/0*[1-9][0-9]{0,3})?(,+([*?]|0*(1?[0-9]|2[0-3]))(-(0*(1?[0-9]|2[0-3])))?(/0*[1-9][0-9]{0,3})?)*,*[[:space:]]+,*([*?]|0*([1-9]|[12][0-9]|3[01]))(-(0*([1-9]|[12][0-9]|3[01])))?(/0*[1-9][0-9]{0,3})?(,+([*?]|0*([1-9]|[12][0-9]|3[01]))(-(0*([1-9]|[12][0-9]|3[01])))?(/0*[1-9][0-9]{0,3})?)*,*[[:space:]]+,*([*?]|0*([1-9]|1[0-2])|[A-Za-z]{3})(-(0*([1-9]|1[0-2])|[A-Za-z]{3}))?(/0*[1-9][0-9]{0,3})?(,+([*?]|0*([1-9]|1[0-2])|[A-Za-z]{3})(-(0*([1-9]|1[0-2])|[A-Za-z]{3}))?(/0*[1-9][0-9]{0,3})?)*,*[[:space:]]+,*([*?]|0*[0-7]|[A-Za-z]{3})(-(0*[0-7]|[A-Za-z]{3}))?(/0*[1-9][0-9]{0,3})?(,+([*?]|0*[0-7]|[A-Za-z]{3})(-(0*[0-7]|[A-Za-z]{3}))?(/0*[1-9][0-9]{0,3})?)*,*[[:space:]]*|@(yearly|annually|monthly|weekly|daily|midnight|hourly|every ([0-9.]+(h|m|s|ms))+))$')
              suspend:
                default: false
                description: |-
                  Whether backups are only taken on request, by a new value of the annotation
                  `millrace.dev/backup-now`. One that runs is completed. Default: false.
                type: boolean
              timeZone:
                description: "Time zone of the schedule, such as `Europe/Berlin`. Default: UTC."
                maxLength: 64
                minLength: 1
                type: string
                x-kubernetes-validations:
                - message: must be a name of the time zone database like Europe/Berlin
                  rule: self.matches('^[A-Za-z][A-Za-z0-9_+-]*(/[A-Za-z0-9_+-]+)*$')
              timeout:
                default: 6h
                description: >-
                  A backup that takes longer fails, and is tried again. A duration, 1m to 168h,
                  default 6h.
                maxLength: 20
                type: string
                x-kubernetes-validations:
                - message: >-
                    must be 1m to 168h, in hours, minutes and seconds like 36h, 1h30m or 500ms (a
                    day is 24h, a week 168h)
                  rule: >-
                    self.matches('^([0-9]{1,9}([.][0-9]{1,3})?(ms|s|m|h))+$') && duration(self) >=
                    duration('1m') && duration(self) <= duration('168h')
              to:
                description: Where the backups go. Deleting this resource deletes none of them.
                properties:
                  caSecretName:
                    description: |-
                      Name of a Secret in this namespace whose `ca.crt` the endpoint is verified with. Default:
                      that of `secretName`.
                    maxLength: 253
                    minLength: 1
                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                    type: string
                  checksums:
                    description: "Whether an S3 other than Amazon's gets the checksums for Object Lock. Default: false."
                    type: boolean
                  endpoint:
                    description: |-
                      Address of the server, such as `https://minio.storage:9000`. Azure needs it:
                      `https://ACCOUNT.blob.core.windows.net`. Default: Amazon's or Google's.
                    maxLength: 512
                    type: string
                    x-kubernetes-validations:
                    - message: must be an address without credentials, like https://minio.storage:9000
                      rule: self.matches('^(https?://[^@?#[:space:]]+)?$')
                  kmsKeyId:
                    description: "Id, alias or ARN of the KMS key with which S3 encrypts. Default: the bucket's encryption."
                    maxLength: 2048
                    minLength: 1
                    type: string
                  region:
                    description: "Region of the bucket. Default: us-east-1."
                    maxLength: 64
                    type: string
                    x-kubernetes-validations:
                    - message: must be a region like eu-central-1
                      rule: self.matches('^[A-Za-z0-9_-]*$')
                  secretName:
                    description: |-
                      Name of a Secret in this namespace. For S3 it has `AWS_ACCESS_KEY_ID`,
                      `AWS_SECRET_ACCESS_KEY` and perhaps `AWS_SESSION_TOKEN`; for Google
                      `GOOGLE_SERVICE_ACCOUNT_KEY`; for Azure `AZURE_STORAGE_KEY` or `AZURE_STORAGE_SAS_TOKEN`. It
                      may also have `ca.crt` to verify the endpoint with.
                    maxLength: 253
                    minLength: 1
                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                    type: string
                  url:
                    description: |-
                      `s3://BUCKET/PREFIX`, `gs://BUCKET/PREFIX` or `az://CONTAINER/PREFIX`; or
                      `file:///DIRECTORY` in a volume of the cluster's
                      `spec.pod.volumeMounts` that all brokers share.
                    maxLength: 512
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: must be s3://BUCKET/PREFIX, the same with gs:// or az://, or file:///DIRECTORY
                      rule: >-
                        self.matches('^((s3|gs|az)://[A-Za-z0-9][A-Za-z0-9._-]*(/[A-Za-z0-9._=+-]+)*|file://(/[A-Za-z0-9._=+-]+)+)/?$')
                  virtualHosted:
                    description: "Whether the name of an S3 bucket goes before the host of `endpoint`. Default: false."
                    type: boolean
                  workloadIdentity:
                    description: |-
                      Whether brokers log in with the identity of their pod or machine instead of a Secret. Only
                      then do they ask a metadata address. Default: false.
                    type: boolean
                required:
                - url
                type: object
                x-kubernetes-validations:
                - fieldPath: .secretName
                  message: a bucket needs either secretName or workloadIdentity, and a file URL neither
                  rule: "(has(self.secretName) ? 1 : 0) + (has(self.workloadIdentity) && self.workloadIdentity ? 1 : 0) == (self.url.startsWith('file:') ? 0 : 1)"
                - fieldPath: .url
                  message: kmsKeyId, virtualHosted and checksums need an s3 URL
                  rule: >-
                    self.url.startsWith('s3:') || !(has(self.kmsKeyId) || has(self.virtualHosted)
                    || has(self.checksums))
                - fieldPath: .endpoint
                  message: an az URL needs an endpoint like https://ACCOUNT.blob.core.windows.net
                  rule: "!self.url.startsWith('az:') || (has(self.endpoint) && self.endpoint != '')"
            required:
            - cluster
            - to
            type: object
          status:
            default: {}
            description: The observed state of a BrokerBackup.
            properties:
              bucketChecked:
                description: >-
                  Hash of the versions of spec and Secret with which a broker could last use the
                  bucket.
                maxLength: 64
                type: string
              clusterID:
                description: Id of the cluster that this status describes.
                maxLength: 64
                type: string
              conditions:
                default:
                - lastTransitionTime: "1970-01-01T00:00:00Z"
                  message: waiting for the operator
                  reason: NotReconciled
                  status: Unknown
                  type: Ready
                description: |-
                  `Ready`, with reason and message: true if there is a backup, and nothing is in the way of
                  the next one.
                items:
                  properties:
                    lastTransitionTime:
                      description: When `status` last changed.
                      format: date-time
                      type: string
                    message:
                      description: Why, for people.
                      maxLength: 32768
                      type: string
                    observedGeneration:
                      description: "`metadata.generation` that it is about."
                      format: int64
                      minimum: 0.0
                      type: integer
                    reason:
                      description: Why, in one CamelCase word; stable, for programs.
                      maxLength: 1024
                      minLength: 1
                      pattern: ^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$
                      type: string
                    status:
                      description: Whether it holds.
                      enum:
                      - "True"
                      - "False"
                      - Unknown
                      type: string
                    type:
                      description: What it is about, in CamelCase.
                      maxLength: 316
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                maxItems: 16
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              lastFailure:
                description: The latest attempt that failed; absent if a backup has succeeded since.
                properties:
                  failedAt:
                    description: Time at which it failed.
                    format: date-time
                    type: string
                  failures:
                    description: Number of attempts that have failed since the last success.
                    format: int32
                    type: integer
                  message:
                    description: Why it failed.
                    maxLength: 1024
                    type: string
                required:
                - failedAt
                - failures
                - message
                type: object
              lastRequest:
                description: The last value of the annotation `millrace.dev/backup-now` that has its backup.
                maxLength: 256
                type: string
              lastSuccess:
                description: The latest complete backup; absent if there is none.
                properties:
                  backup:
                    description: >-
                      Its name in the bucket, `CLUSTER-ID/TIME`, for `spec.restore.backup` of a
                      BrokerCluster.
                    maxLength: 256
                    type: string
                  bytes:
                    description: Its size in bytes, with what it shares with earlier backups.
                    format: int64
                    type: integer
                  bytesSent:
                    description: Bytes that were sent for it.
                    format: int64
                    type: integer
                  finishedAt:
                    description: Time at which it was complete.
                    format: date-time
                    type: string
                  missing:
                    description: The queues and topics that it lacks, because their only replica was away.
                    maxLength: 1024
                    type: string
                  moment:
                    description: It has everything that was acknowledged before this time.
                    format: date-time
                    type: string
                  pruneFailure:
                    description: Why older backups could not be deleted afterwards.
                    maxLength: 1024
                    type: string
                  url:
                    description: URL of the bucket.
                    maxLength: 512
                    type: string
                required:
                - backup
                - bytes
                - bytesSent
                - finishedAt
                - moment
                - url
                type: object
              nextAt:
                description: Time of the next backup or attempt; absent if none is planned.
                format: date-time
                type: string
              observedGeneration:
                description: "`metadata.generation` of the spec that this status describes."
                format: int64
                type: integer
              running:
                description: The backup in progress.
                properties:
                  broker:
                    description: Pod of the broker that uploads, or its node id if the pod is not known.
                    maxLength: 253
                    type: string
                  bytesSent:
                    description: Bytes that were sent so far.
                    format: int64
                    type: integer
                  bytesToSend:
                    description: Estimate of all bytes to send.
                    format: int64
                    type: integer
                  phase:
                    description: "`Cutting` (the shards agree on the moment), `Uploading` or `Pruning`."
                    maxLength: 64
                    type: string
                  startedAt:
                    description: Time at which it began.
                    format: date-time
                    type: string
                required:
                - broker
                - bytesSent
                - bytesToSend
                - phase
                - startedAt
                type: object
              scheduledUntil:
                description: The times of the schedule up to this one have their backup.
                format: date-time
                type: string
              summary:
                default:
                  moment: unknown
                  sent: unknown
                  next: unknown
                description: The columns of `kubectl get`.
                properties:
                  moment:
                    default: unknown
                    description: >-
                      Moment of the latest backup, or `never`. What came later would be lost with the
                      cluster.
                    maxLength: 32
                    type: string
                  next:
                    default: unknown
                    description: Time of the next backup or attempt, `now` or `none`.
                    maxLength: 32
                    type: string
                  sent:
                    default: unknown
                    description: Bytes that the backup in progress, or else the latest one, has sent.
                    maxLength: 32
                    type: string
                type: object
            type: object
        required:
        - spec
        title: BrokerBackup
        type: object
    served: true
    storage: true
    subresources:
      status: {}
