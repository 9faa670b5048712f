apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: topics.millrace.dev
spec:
  group: millrace.dev
  names:
    categories:
    - millrace
    kind: Topic
    plural: topics
    shortNames:
    - brt
    singular: topic
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.cluster
      name: Cluster
      type: string
    - jsonPath: .spec.partitions
      name: Partitions
      type: integer
    - jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - jsonPath: .status.conditions[?(@.type=="Ready")].reason
      name: Status
      type: string
    - jsonPath: .status.content.messages
      name: Messages
      type: string
    - jsonPath: .status.content.bytes
      name: Bytes
      type: string
    - jsonPath: .status.content.lag
      name: Lag
      type: string
    - jsonPath: .status.verdict.name
      name: Verdict
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: A stream of messages that are kept when read.
        properties:
          metadata:
            properties:
              name:
                maxLength: 63
                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                type: string
            type: object
          spec:
            default: {}
            description: The desired state of a Topic.
            properties:
              alternateRef:
                description: |-
                  With `storage: None`: another topic, which gets the messages that no binding matches. It may
                  be created later. Default: such messages are dropped.
                properties:
                  name:
                    description: |-
                      Name of a topic in the same namespace: the `spec.name` of the Topic, or the name of the
                      resource if it has none. 1 to 255 bytes.
                    maxLength: 255
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: must have at most 255 bytes and no control characters
                      rule: size(bytes(self)) <= 255 && !self.matches('\\p{Cc}')
                required:
                - name
                type: object
              amqpStream:
                description: |-
                  Whether clients of RabbitMQ see this stored topic as a queue of type `stream`. Default:
                  false.
                type: boolean
              bindings:
                description: |-
                  Exchanges of this namespace that pass messages on to this topic, which may be an exchange
                  itself. At most 32. Default: none.
                items:
                  description: Passes on the messages of an exchange whose subject and headers match.
                  properties:
                    headers:
                      description: "Conditions on the message's headers. At most 16. Default: none."
                      items:
                        description: A condition on a header.
                        properties:
                          name:
                            description: Name of the header, 1 to 128 characters.
                            maxLength: 128
                            minLength: 1
                            type: string
                            x-kubernetes-validations:
                            - message: at most 128 bytes
                              rule: size(bytes(self)) <= 128
                          value:
                            description: "The value as text, at most 255 characters. Default: the header may have any value."
                            maxLength: 255
                            type: string
                        required:
                        - name
                        type: object
                      maxItems: 16
                      type: array
                    match:
                      description: "Whether all of `headers` must hold, or any one of them. Default: All."
                      enum:
                      - All
                      - Any
                      type: string
                    selector:
                      description: |-
                        A condition in the SQL of JMS that a message also has to fulfil, such as
                        `region = 'eu' AND total > 100`. At most 4096 bytes. Default: none.
                      maxLength: 4096
                      type: string
                    subject:
                      description: |-
                        Compared with the subject of a message as the `type` of the exchange says. At most 255
                        characters, default `#`.
                      maxLength: 255
                      minLength: 1
                      type: string
                      x-kubernetes-validations:
                      - message: >-
                          must be at most 32 words separated by dots, 255 bytes in all, each word being
                          `*`, `#`, or free of both
                        rule: >-
                          self.matches('^([^.*#]+|[*]|#)([.]([^.*#]+|[*]|#)){0,31}$') &&
                          size(bytes(self)) <= 255
                    topic:
                      description: "The exchange: a Topic with `storage: None`. It may be created later."
                      properties:
                        name:
                          description: |-
                            Name of a topic in the same namespace: the `spec.name` of the Topic, or the name of the
                            resource if it has none. 1 to 255 bytes.
                          maxLength: 255
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: must have at most 255 bytes and no control characters
                            rule: size(bytes(self)) <= 255 && !self.matches('\\p{Cc}')
                      required:
                      - name
                      type: object
                  required:
                  - topic
                  type: object
                maxItems: 32
                type: array
              clusterRef:
                description: |-
                  The BrokerCluster that holds the topic. Default: the only one in the namespace. Cannot be
                  changed, added or removed once that cluster exists; a wrong name can be corrected.
                properties:
                  name:
                    description: Name of a BrokerCluster.
                    maxLength: 52
                    minLength: 1
                    pattern: ^[a-z]([-a-z0-9]*[a-z0-9])?$
                    type: string
                  namespace:
                    description: |-
                      Namespace of the BrokerCluster, whose `spec.tenancy` must allow this namespace. Default:
                      this namespace.
                    maxLength: 63
                    minLength: 1
                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                    type: string
                required:
                - name
                type: object
              compaction:
                description: |-
                  Makes each partition keep only the newest message of each key; `{}` has the defaults.
                  Messages without a key are refused. `retention` applies beside it. Default: no compaction.
                properties:
                  dirtyPercent:
                    description: |-
                      A partition is compacted when this percentage of its bytes is new. A lower one needs less
                      space and more reading. 0 to 100, default 50.
                    maximum: 100.0
                    minimum: 0.0
                    type: integer
                  maxLag:
                    description: |-
                      A message removes the older ones of its key after this time, however few messages are new; a
                      duration. 1s to 10 years, and at least `minLag`. Default: no limit.
                    maxLength: 20
                    type: string
                    x-kubernetes-validations:
                    - message: >-
                        must be 1s to 87600h, in hours, minutes and seconds like 36h, 1h30m or 500ms (a
                        day is 24h, a week 168h)
                      rule: >-
                        self.matches('^([0-9]{1,9}([.][0-9]{1,3})?(ms|s|m|h))+$') && duration(self) >=
                        duration('1s') && duration(self) <= duration('87600h')
                  minLag:
                    description: |-
                      A younger message neither is removed nor removes others; a duration. 0s to 10 years, default
                      0s.
                    maxLength: 20
                    type: string
                    x-kubernetes-validations:
                    - message: >-
                        must be 0s to 87600h, in hours, minutes and seconds like 36h, 1h30m or 500ms (a
                        day is 24h, a week 168h)
                      rule: >-
                        self.matches('^([0-9]{1,9}([.][0-9]{1,3})?(ms|s|m|h))+$') && duration(self) >=
                        duration('0s') && duration(self) <= duration('87600h')
                  tombstones:
                    description: |-
                      How long a tombstone, a message without a payload, stays after the older messages of its key
                      are removed; a duration. A reader that begins at the start has this long to get to the end.
                      0s to 10 years, default 24h.
                    maxLength: 20
                    type: string
                    x-kubernetes-validations:
                    - message: >-
                        must be 0s to 87600h, in hours, minutes and seconds like 36h, 1h30m or 500ms (a
                        day is 24h, a week 168h)
                      rule: >-
                        self.matches('^([0-9]{1,9}([.][0-9]{1,3})?(ms|s|m|h))+$') && duration(self) >=
                        duration('0s') && duration(self) <= duration('87600h')
                type: object
                x-kubernetes-validations:
                - fieldPath: .maxLag
                  message: must be at least minLag
                  rule: "!has(self.minLag) || !has(self.maxLag) || duration(self.minLag) <= duration(self.maxLag)"
              dedup:
                default:
                  window: 2m
                description: How repeated publishes are recognised.
                properties:
                  perMessageGroup:
                    description: |-
                      Whether the ids of SQS and SNS clients count only within their message group, as with
                      `DeduplicationScope: messageGroup`. For FIFO queues and FIFO topics. Default: false.
                    type: boolean
                  window:
                    default: 2m
                    description: |-
                      How long a queue or topic remembers the dedup ids of published messages, as a duration. A
                      message that is published again with the same id within this time is stored only once.
                      Retries of client libraries are recognised for half of the time. A queue, or a partition of
                      a topic, remembers at most 500 000 ids of messages: 4 166 a second for 2m, 0.8 a second for
                      168h. Beyond that, messages with new ids are refused until older ids are forgotten. 1s to
                      168h, default 2m.
                    maxLength: 20
                    type: string
                    x-kubernetes-validations:
                    - message: >-
                        must be 1s to 168h, in hours, minutes and seconds like 36h, 1h30m or 500ms (a
                        day is 24h, a week 168h)
                      rule: >-
                        self.matches('^([0-9]{1,9}([.][0-9]{1,3})?(ms|s|m|h))+$') && duration(self) >=
                        duration('1s') && duration(self) <= duration('168h')
                type: object
              delayed:
                description: |-
                  With `storage: None`: whether the header `x-delay` of a published message, in milliseconds,
                  delays its delivery. Default: false.
                type: boolean
              deletionPolicy:
                default: Orphan
                description: "What happens to the messages when the Topic is deleted. Default: Orphan."
                enum:
                - Orphan
                - Delete
                type: string
              durability:
                default: Synced
                description: |-
                  When a publish is acknowledged, unless the publisher asks for something else. `Synced`: when
                  a majority of the brokers that keep the message has it on disk. `Replicated`: as soon as a
                  majority has it in memory, which is faster, because nobody waits for a disk; the message is
                  lost if most of these brokers fail before they have written it. With a single broker both
                  are the same. Can be changed at any time. Default: Synced.
                enum:
                - Synced
                - Replicated
                type: string
              internal:
                description: |-
                  With `storage: None`: whether clients are refused, so that only other exchanges and dead
                  letters send messages here. Default: false.
                type: boolean
              jmsTopic:
                description: |-
                  Whether JMS clients reach this topic by its name. Otherwise that name is only a routing key
                  of `amq.topic` to them. Default: true, but false for a topic from before feature level 6.
                type: boolean
              limits:
                default:
                  maxMessageBytes: 1Mi
                description: Limits of the topic.
                properties:
                  maxMessageBytes:
                    default: 1Mi
                    description: Upper bound for the size of a message, as a quantity. 1 to 16Mi, default 1Mi.
                    maxLength: 21
                    x-kubernetes-int-or-string: true
                    x-kubernetes-validations:
                    - message: must be 1 to 16Mi, as a number of bytes like 512Mi or 10G, without a B
                      rule: >-
                        string(self).matches('^[0-9]{1,19}([.][0-9]{1,3})?(k|M|G|T|P|Ki|Mi|Gi|Ti|Pi)?$') && quantity(string(self)).compareTo(quantity('1')) >= 0 && quantity(string(self)).compareTo(quantity('16Mi')) <= 0
                type: object
              name:
                description: |-
                  Name of the topic for clients, if it cannot be the name of the resource: 1 to 255
                  bytes, such as `Shop.Orders:OrderPlaced`. Unique among the topics of the namespace.
                  Cannot be changed, added or removed. Default: the name of the resource.
                maxLength: 255
                minLength: 1
                type: string
                x-kubernetes-validations:
                - message: must have at most 255 bytes and no control characters
                  rule: size(bytes(self)) <= 255 && !self.matches('\\p{Cc}')
              orphanTTL:
                description: |-
                  With `deletionPolicy: Orphan`: how long the messages are kept after the Topic was deleted,
                  as a duration. 1s to 10 years. Default: until the Topic is created again.
                maxLength: 20
                type: string
                x-kubernetes-validations:
                - message: >-
                    must be 1s to 87600h, in hours, minutes and seconds like 36h, 1h30m or 500ms (a
                    day is 24h, a week 168h)
                  rule: >-
                    self.matches('^([0-9]{1,9}([.][0-9]{1,3})?(ms|s|m|h))+$') && duration(self) >=
                    duration('1s') && duration(self) <= duration('87600h')
              partitioner:
                description: The hash of a key that chooses its partition.
                enum:
                - Fnv
                - Murmur2
                - Crc32
                type: string
              partitions:
                default: 1
                description: |-
                  Number of partitions. Messages are ordered within a partition, and all messages with the
                  same key are in the same one. 1 to 1024, default 1; can only be raised.
                maximum: 1024.0
                minimum: 1.0
                type: integer
                x-kubernetes-validations:
                - message: partitions can only grow
                  rule: self >= oldSelf
              replication:
                description: |-
                  Number of brokers that keep each message. With fewer brokers, all of them do. 1 to 5.
                  Default: the setting of the cluster. Cannot be changed, added or removed later.
                maximum: 5.0
                minimum: 1.0
                type: integer
              retention:
                default: {}
                description: |-
                  How long each partition keeps messages. When a limit is exceeded, the oldest messages are
                  deleted. Default: messages are kept for ever.
                properties:
                  age:
                    description: |-
                      Messages older than this are deleted; a duration (`168h`). 1s to 10 years. Default: no
                      limit.
                    maxLength: 20
                    type: string
                    x-kubernetes-validations:
                    - message: >-
                        must be 1s to 87600h, in hours, minutes and seconds like 36h, 1h30m or 500ms (a
                        day is 24h, a week 168h)
                      rule: >-
                        self.matches('^([0-9]{1,9}([.][0-9]{1,3})?(ms|s|m|h))+$') && duration(self) >=
                        duration('1s') && duration(self) <= duration('87600h')
                  bytes:
                    description: |-
                      Upper bound for the bytes of a partition, as a quantity (`10Gi`). At least 1. Default: no
                      limit.
                    maxLength: 21
                    x-kubernetes-int-or-string: true
                    x-kubernetes-validations:
                    - message: must be 1 to 512Pi, as a number of bytes like 512Mi or 10G, without a B
                      rule: >-
                        string(self).matches('^[0-9]{1,19}([.][0-9]{1,3})?(k|M|G|T|P|Ki|Mi|Gi|Ti|Pi)?$') && quantity(string(self)).compareTo(quantity('1')) >= 0 && quantity(string(self)).compareTo(quantity('512Pi')) <= 0
                  messages:
                    description: "Upper bound for the messages of a partition. At least 1. Default: no limit."
                    format: int64
                    minimum: 1.0
                    type: integer
                  passOpenTransactions:
                    description: |-
                      Whether retention also removes the messages of open transactions, and those behind them, as
                      in Kafka. It never does while a queue is bound or a link reads. Default: true, but false for
                      a topic from before feature level 6.
                    type: boolean
                type: object
              storage:
                default: Log
                description: |-
                  `Log`: the topic keeps its messages. `None`: it is an exchange, which keeps nothing and
                  passes each message on when it is published. Cannot be changed. Default: Log.
                enum:
                - Log
                - None
                type: string
              subjects:
                description: |-
                  With `storage: None` and `type: Topic`: narrows the permissions `publish` and `consume`, in
                  every protocol. If there are rules, a caller may use only the subjects that they grant to
                  it. At most 64. Default: a permission covers all subjects.
                items:
                  description: |-
                    Grants subjects to users and groups. In a pattern, dots divide words, as `/` divides the levels
                    of MQTT: `*` is one word, and `#` all further ones. The word `{user}` is the caller's name, and
                    `{name}` the same, or for a certificate its `CN`.
                  properties:
                    groups:
                      description: "The groups whose members the rule is for, likewise. At most 64. Default: none."
                      items:
                        maxLength: 255
                        minLength: 1
                        type: string
                      maxItems: 64
                      type: array
                    publish:
                      description: "Patterns of the subjects that they may publish to. At most 32. Default: none."
                      items:
                        maxLength: 255
                        minLength: 1
                        pattern: >-
                          ^(([^.#*+{}]*|[*]|[{]user[}]|[{]name[}])[.])*([^.#*+{}]*|[*#]|[{]user[}]|[{]name[}])$
                        type: string
                      maxItems: 32
                      type: array
                    subscribe:
                      description: |-
                        Patterns of the subjects that they may receive. A subscription or binding has to lie wholly
                        within one of them. At most 32. Default: none.
                      items:
                        maxLength: 255
                        minLength: 1
                        pattern: >-
                          ^(([^.#*+{}]*|[*]|[{]user[}]|[{]name[}])[.])*([^.#*+{}]*|[*#]|[{]user[}]|[{]name[}])$
                        type: string
                      maxItems: 32
                      type: array
                    users:
                      description: "The users that the rule is for; `*` in a name is any text. At most 64. Default: none."
                      items:
                        maxLength: 255
                        minLength: 1
                        type: string
                      maxItems: 64
                      type: array
                  type: object
                  x-kubernetes-validations:
                  - message: needs users or groups
                    rule: has(self.users) || has(self.groups)
                maxItems: 64
                type: array
              subscriberNamespaces:
                description: |-
                  Other namespaces whose queues may be bound to the topic, and so get its messages; `*` stands
                  for all that use the BrokerCluster. A namespace that is taken off the list gets no newer
                  messages. At most 256, and only with `storage: Log`. Default: none.
                items:
                  maxLength: 63
                  minLength: 1
                  pattern: ^([*]|[a-z0-9]([-a-z0-9]*[a-z0-9])?)$
                  type: string
                maxItems: 256
                type: array
              takesPolicies:
                description: |-
                  Whether policies with `amqpTypes` govern this stream or exchange like one of a client. A
                  stream then leaves its name to an exchange. Default: false.
                type: boolean
              type:
                description: How an exchange compares the subject of a binding with that of a message.
                enum:
                - Topic
                - Direct
                - Fanout
                - Headers
                - ConsistentHash
                type: string
            type: object
            x-kubernetes-validations:
            - fieldPath: .name
              message: name cannot be changed, added or removed
              rule: >-
                has(self.name) == has(oldSelf.name) && (!has(self.name) || self.name ==
                oldSelf.name)
            - fieldPath: .replication
              message: replication cannot be changed, added or removed
              rule: >-
                has(self.replication) == has(oldSelf.replication) && (!has(self.replication) ||
                self.replication == oldSelf.replication)
            - fieldPath: .orphanTTL
              message: is for deletionPolicy Orphan
              rule: "!has(self.orphanTTL) || self.deletionPolicy == 'Orphan'"
            - fieldPath: .storage
              message: storage cannot be changed, added or removed
              rule: >-
                has(self.storage) == has(oldSelf.storage) && (!has(self.storage) ||
                self.storage == oldSelf.storage)
            - fieldPath: .storage
              message: must be None with type, alternateRef, internal or delayed
              rule: >-
                (has(self.storage) && self.storage == 'None') || !(has(self.type) ||
                has(self.alternateRef) || has(self.internal) || has(self.delayed))
            - fieldPath: .storage
              message: >-
                must be Log with partitions, partitioner, retention, replication, durability or
                dedup
              rule: "!has(self.storage) || self.storage == 'Log' || (self.partitions == 1 && !has(self.retention.age) && !has(self.retention.bytes) && !has(self.retention.messages) && !has(self.replication) && !has(self.partitioner) && self.durability == 'Synced' && self.dedup.window == '2m')"
            - fieldPath: .storage
              message: must be Log with subscriberNamespaces
              rule: "!has(self.storage) || self.storage == 'Log' || !has(self.subscriberNamespaces)"
            - fieldPath: .storage
              message: must be Log with compaction
              rule: "!has(self.storage) || self.storage == 'Log' || !has(self.compaction)"
            - fieldPath: .storage
              message: must be Log with amqpStream
              rule: "!has(self.storage) || self.storage == 'Log' || !has(self.amqpStream)"
            - fieldPath: .subjects
              message: needs storage None and type Topic
              rule: "!has(self.subjects) || (has(self.storage) && self.storage == 'None' && (!has(self.type) || self.type == 'Topic'))"
          status:
            default: {}
            description: The observed state of a Topic.
            properties:
              address:
                description: "Address of the topic for clients: `topic/NAMESPACE/NAME`."
                maxLength: 1024
                type: string
              appliedGeneration:
                description: "`metadata.generation` of the newest spec that every broker has applied."
                format: int64
                type: integer
              cluster:
                default: unknown
                description: |-
                  Name of the BrokerCluster that holds the topic, or NAMESPACE/NAME if it is in another
                  namespace.
                maxLength: 128
                type: string
              conditions:
                default:
                - lastTransitionTime: "1970-01-01T00:00:00Z"
                  message: waiting for the operator
                  reason: NotReconciled
                  status: Unknown
                  type: Ready
                description: "`Ready` and others, with reason and message."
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
              content:
                default:
                  messages: unknown
                  bytes: unknown
                  lag: unknown
                description: Number and size of the topic's messages.
                properties:
                  bytes:
                    default: unknown
                    description: Bytes of the topic's messages.
                    maxLength: 16
                    type: string
                  lag:
                    default: unknown
                    description: |-
                      Number of messages that the consumer group furthest behind has yet to read; `none` if no
                      group reads the topic.
                    maxLength: 16
                    type: string
                  messages:
                    default: unknown
                    description: Number of messages in all partitions.
                    maxLength: 16
                    type: string
                type: object
              observedGeneration:
                description: "`metadata.generation` of the spec that this status describes."
                format: int64
                type: integer
              verdict:
                default:
                  name: Unknown
                  severity: Unknown
                description: The brokers' health status, with its evidence.
                properties:
                  evidence:
                    description: The reason for the health status, with the figures at `observedAt`.
                    maxLength: 1024
                    type: string
                  name:
                    default: Unknown
                    description: >-
                      One word such as `KeepsUp`, `Idle` or `NobodyConsumes`; `Unknown` if the
                      brokers do not say.
                    maxLength: 64
                    type: string
                  observedAt:
                    description: >-
                      Time at which the brokers gave this evidence. Figures that change in it cause
                      no update.
                    format: date-time
                    type: string
                  severity:
                    default: Unknown
                    description: "`Good`, `Neutral`, `Warning`, `Bad` or `Unknown`."
                    maxLength: 16
                    type: string
                  since:
                    description: Time at which the health status began, if that is known.
                    format: date-time
                    type: string
                type: object
            type: object
        title: Topic
        type: object
        x-kubernetes-validations:
        - fieldPath: .spec.clusterRef
          message: clusterRef cannot be changed, added or removed once a cluster was found
          rule: >-
            (has(self.spec.clusterRef) == has(oldSelf.spec.clusterRef) &&
            (!has(self.spec.clusterRef) || self.spec.clusterRef == oldSelf.spec.clusterRef)) ||
            !has(oldSelf.status) || (oldSelf.status.cluster == 'unknown' &&
            !has(oldSelf.status.appliedGeneration))
    served: true
    storage: true
    subresources:
      status: {}
