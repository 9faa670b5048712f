apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: queues.millrace.dev
spec:
  group: millrace.dev
  names:
    categories:
    - millrace
    kind: Queue
    plural: queues
    shortNames:
    - brq
    singular: queue
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.cluster
      name: Cluster
      type: string
    - jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - jsonPath: .status.conditions[?(@.type=="Ready")].reason
      name: Status
      type: string
    - jsonPath: .status.backlog.ready
      name: Messages
      type: string
    - jsonPath: .status.backlog.inFlight
      name: In-Flight
      type: string
    - jsonPath: .status.backlog.deadLettered
      name: Dead
      type: string
    - jsonPath: .status.backlog.oldest
      name: Oldest
      type: string
    - jsonPath: .status.backlog.consumers
      name: Consumers
      type: string
    - jsonPath: .status.verdict.name
      name: Verdict
      type: string
    - jsonPath: .status.backlog.delayed
      name: Delayed
      priority: 1
      type: string
    - jsonPath: .status.backlog.parked
      name: Parked
      priority: 1
      type: string
    - jsonPath: .status.backlog.bytes
      name: Bytes
      priority: 1
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: A backlog of messages, each of which one consumer handles.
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
            description: The desired state of a Queue.
            properties:
              alerts:
                description: |-
                  Limits for the health statuses of the queue, and health statuses that it never gets. Alerts
                  follow them.
                properties:
                  backlog:
                    description: "The health status is FallsBehind if more messages wait than this. At least 1. Default: none."
                    format: int64
                    minimum: 1.0
                    type: integer
                  disabled:
                    description: |-
                      Health statuses that the queue never gets, such as NobodyConsumes for a queue that is
                      emptied once a night. Default: none.
                    items:
                      description: A verdict that a queue can do without.
                      enum:
                      - Missed
                      - Full
                      - BindingStalled
                      - NobodyConsumes
                      - ConsumersStuck
                      - Failing
                      - FallsBehind
                      - Dropping
                      type: string
                    maxItems: 8
                    type: array
                  oldest:
                    description: |-
                      The health status is FallsBehind if a message has waited for longer than this duration. 1s
                      to 10 years. With this limit or `backlog`, a growing backlog alone is no reason. Default:
                      none.
                    maxLength: 20
                    type: string
                    x-kubernetes-validations:
                    - message: >-
                        must be 1s to 87600h, in hours, minutes and seconds like 36h, 1h30m or 500ms (a
                        day is 24h, a week 168h)
                      rule: >-
                        self.matches('^([0-9]{1,9}([.][0-9]{1,3})?(ms|s|m|h))+$') && duration(self) >=
                        duration('1s') && duration(self) <= duration('87600h')
                type: object
              amqpType:
                description: The type of a queue for RabbitMQ's clients.
                enum:
                - Classic
                - Quorum
                type: string
              bindings:
                description: |-
                  Topics whose messages are copied into the queue. At most 32. A message that matches several
                  bindings to the same topic is copied once.
                items:
                  description: Copies the messages of a topic whose subject and headers match.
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
                    start:
                      description: |-
                        The first message that a new binding copies. `Earliest`: the first one that the topic still
                        has. `Now`: the next one after the declaration. A time such as `2030-01-31T09:00:00Z`: the
                        first one that was published then or later. A further binding to a topic heeds only `Now`; a
                        later change has no effect. Default: Earliest.
                      maxLength: 40
                      type: string
                      x-kubernetes-validations:
                      - message: must be Earliest, Now, or a time like 2030-01-31T09:00:00Z
                        rule: >-
                          self == 'Earliest' || self == 'Now' || timestamp(self) >=
                          timestamp('1970-01-01T00:00:00Z')
                    subject:
                      description: |-
                        Pattern for the subject: words separated by dots; `*` matches one word, `#` any number of
                        words, also none. At most 255 characters, default `#`: every message.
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
                      description: The topic whose messages are copied. It may be created later.
                      properties:
                        name:
                          description: |-
                            Name of a topic: the `spec.name` of the Topic, or the name of the resource if it has none. 1
                            to 255 bytes.
                          maxLength: 255
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: must have at most 255 bytes and no control characters
                            rule: size(bytes(self)) <= 255 && !self.matches('\\p{Cc}')
                        namespace:
                          description: |-
                            Namespace of the Topic, which must use the same BrokerCluster and have this namespace in
                            `spec.subscriberNamespaces`. Default: this namespace.
                          maxLength: 63
                          minLength: 1
                          pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                          type: string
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
                  The BrokerCluster that holds the queue. Default: the only one in the namespace. Cannot be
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
              deadLetter:
                default: {}
                description: Where messages go that were rejected or failed too often.
                properties:
                  bySubject:
                    description: |-
                      In place of `topicRef`: each dead letter goes to the queue whose name is its subject, as
                      with the default exchange of RabbitMQ. Messages are dropped as with `topicRef`.
                    type: boolean
                  drop:
                    description: "Whether messages that would become dead letters are dropped instead. Default: false."
                    type: boolean
                  dropIfMissing:
                    description: |-
                      For a queue with `maxMessages` or `maxBytes`, while `topicRef` does not exist: whether the
                      oldest dead letters are dropped once 20000 or 64Mi wait, so that they never make the queue
                      refuse publishes. Default: true, but false for a queue from before feature level 6.
                    type: boolean
                  limits:
                    description: |-
                      Limits of the queue's own dead-letter queue; not allowed with `queueRef`. While that queue
                      is full, dead letters stay in the queue in which they failed.
                    properties:
                      maxBytes:
                        description: "Upper bound for the bytes of all messages, as a quantity. At least 1. Default: no limit."
                        maxLength: 21
                        x-kubernetes-int-or-string: true
                        x-kubernetes-validations:
                        - message: must be 1 to 512Pi, as a number of bytes like 512Mi or 10G, without a B
                          rule: >-
                            string(self).matches('^[0-9]{1,19}([.][0-9]{1,3})?(k|M|G|T|P|Ki|Mi|Gi|Ti|Pi)?$') && quantity(string(self)).compareTo(quantity('1')) >= 0 && quantity(string(self)).compareTo(quantity('512Pi')) <= 0
                      maxMessages:
                        description: "Upper bound for the number of messages. At least 1. Default: no limit."
                        format: int64
                        minimum: 1.0
                        type: integer
                    type: object
                  queueRef:
                    description: |-
                      Another queue of the same cluster, which may be created later. Default: the queue's own
                      dead-letter queue, `queue/NAMESPACE/NAME/dead`.
                    properties:
                      name:
                        description: |-
                          Name of another queue in the same namespace: the `spec.name` of the Queue, or the name of
                          the resource if it has none. 1 to 255 bytes.
                        maxLength: 255
                        minLength: 1
                        type: string
                        x-kubernetes-validations:
                        - message: must have at most 255 bytes and no control characters
                          rule: size(bytes(self)) <= 255 && !self.matches('\\p{Cc}')
                    required:
                    - name
                    type: object
                  subject:
                    description: |-
                      With `topicRef` or `bySubject`: the new subject of dead letters, at most 255 bytes. Default:
                      each keeps its own.
                    maxLength: 255
                    type: string
                    x-kubernetes-validations:
                    - message: at most 255 bytes
                      rule: size(bytes(self)) <= 255
                  topicRef:
                    description: |-
                      An exchange that routes each dead letter, or a stored topic. It may be created later, and
                      dead letters wait until then. A message that no binding matches is dropped, and so is one
                      that would return to a queue without a rejection on its way.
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
                type: object
                x-kubernetes-validations:
                - fieldPath: .limits
                  message: are those of the queue's own dead-letter queue; not with queueRef
                  rule: "!has(self.queueRef) || !has(self.limits)"
                - fieldPath: .topicRef
                  message: goes without queueRef and limits
                  rule: "!has(self.topicRef) || !(has(self.queueRef) || has(self.limits))"
                - fieldPath: .subject
                  message: needs topicRef or bySubject
                  rule: "!has(self.subject) || has(self.topicRef) || has(self.bySubject)"
                - fieldPath: .bySubject
                  message: can only be true, and goes without queueRef, topicRef and limits
                  rule: "!has(self.bySubject) || (self.bySubject && !(has(self.queueRef) || has(self.topicRef) || has(self.limits)))"
                - fieldPath: .drop
                  message: goes without queueRef, topicRef, bySubject and limits
                  rule: "!has(self.drop) || !self.drop || !(has(self.queueRef) || has(self.topicRef) || has(self.bySubject) || has(self.limits))"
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
              deletionPolicy:
                default: Orphan
                description: "What happens to the messages when the Queue is deleted. Default: Orphan."
                enum:
                - Orphan
                - Delete
                type: string
              delivery:
                default:
                  ackDeadline: 30s
                  maxInFlight: 1000
                  maxDeliveries: 20
                  backoff:
                    initial: 1s
                    max: 5m
                    factorPercent: 200
                  singleConsumer: false
                  oldestPercent: 0
                  onFailure: Continue
                description: How messages are delivered, and delivered again after a failure.
                properties:
                  ackDeadline:
                    default: 30s
                    description: |-
                      Time that a consumer has for a message before it is delivered again, as a duration. 1s to
                      12h, default 30s.
                    maxLength: 20
                    type: string
                    x-kubernetes-validations:
                    - message: >-
                        must be 1s to 12h, in hours, minutes and seconds like 36h, 1h30m or 500ms (a
                        day is 24h, a week 168h)
                      rule: >-
                        self.matches('^([0-9]{1,9}([.][0-9]{1,3})?(ms|s|m|h))+$') && duration(self) >=
                        duration('1s') && duration(self) <= duration('12h')
                  backoff:
                    default:
                      initial: 1s
                      max: 5m
                      factorPercent: 200
                    description: How long a failed message waits before it is delivered again.
                    properties:
                      factorPercent:
                        default: 200
                        description: |-
                          Factor by which the wait grows with each further failure, in percent: 200 doubles it. 100 to
                          1000, default 200.
                        maximum: 1000.0
                        minimum: 100.0
                        type: integer
                      initial:
                        default: 1s
                        description: Wait after the first failure, as a duration. 0s to 12h, default 1s.
                        maxLength: 20
                        type: string
                        x-kubernetes-validations:
                        - message: >-
                            must be 0s to 12h, in hours, minutes and seconds like 36h, 1h30m or 500ms (a
                            day is 24h, a week 168h)
                          rule: >-
                            self.matches('^([0-9]{1,9}([.][0-9]{1,3})?(ms|s|m|h))+$') && duration(self) >=
                            duration('0s') && duration(self) <= duration('12h')
                      max:
                        default: 5m
                        description: Longest wait, as a duration. Not below `initial`, up to 12h, default 5m.
                        maxLength: 20
                        type: string
                        x-kubernetes-validations:
                        - message: >-
                            must be 0s to 12h, in hours, minutes and seconds like 36h, 1h30m or 500ms (a
                            day is 24h, a week 168h)
                          rule: >-
                            self.matches('^([0-9]{1,9}([.][0-9]{1,3})?(ms|s|m|h))+$') && duration(self) >=
                            duration('0s') && duration(self) <= duration('12h')
                    type: object
                    x-kubernetes-validations:
                    - fieldPath: .max
                      message: must not be below initial
                      rule: duration(self.initial) <= duration(self.max)
                  consumerTimeout:
                    description: |-
                      Time in which a consumer of AMQP 0-9-1 has to settle each message, or its channel is closed.
                      A duration, 1ms to 10 years. Default: 30m with `amqpType`, otherwise no limit.
                    maxLength: 20
                    type: string
                    x-kubernetes-validations:
                    - message: >-
                        must be 1ms to 87600h, in hours, minutes and seconds like 36h, 1h30m or 500ms
                        (a day is 24h, a week 168h)
                      rule: >-
                        self.matches('^([0-9]{1,9}([.][0-9]{1,3})?(ms|s|m|h))+$') && duration(self) >=
                        duration('1ms') && duration(self) <= duration('87600h')
                  defaultPriority:
                    description: |-
                      The priority of messages without one. JMS and AMQP 1.0 expect 4. A change holds for new
                      messages. 0 to 31, default 0.
                    maximum: 31.0
                    minimum: 0.0
                    type: integer
                  delay:
                    description: |-
                      How long each message waits before its first delivery, as a duration. 1ms to 10 years.
                      Default: not at all, unless the message has a due time of its own.
                    maxLength: 20
                    type: string
                    x-kubernetes-validations:
                    - message: >-
                        must be 1ms to 87600h, in hours, minutes and seconds like 36h, 1h30m or 500ms
                        (a day is 24h, a week 168h)
                      rule: >-
                        self.matches('^([0-9]{1,9}([.][0-9]{1,3})?(ms|s|m|h))+$') && duration(self) >=
                        duration('1ms') && duration(self) <= duration('87600h')
                  maxDeliveries:
                    default: 20
                    description: |-
                      Number of failed deliveries after which a message becomes a dead letter. 1 to 1000, default
                      20: with the default backoff, messages survive an outage of their consumers of one hour.
                      With 0, there is no limit.
                    maximum: 1000.0
                    minimum: 0.0
                    type: integer
                  maxInFlight:
                    default: 1000
                    description: |-
                      Upper bound for messages that all consumers together have received and not yet acknowledged.
                      1 to 100000, default 1000.
                    maximum: 100000.0
                    minimum: 1.0
                    type: integer
                  oldestPercent:
                    default: 0
                    description: |-
                      Percentage of deliveries for which the oldest message is chosen, whatever its priority, so
                      that messages with a low priority are not forgotten. 0 to 50. Default 0: strictly by
                      priority.
                    maximum: 50.0
                    minimum: 0.0
                    type: integer
                  onFailure:
                    default: Continue
                    description: |-
                      What happens to a message that was rejected or that failed `maxDeliveries` times.
                      `Continue`: it becomes a dead letter, and later messages go on. `Park`, only with `ordering:
                      Key`: it stays in the queue and holds back its key until `millrace retry` or `millrace
                      cancel`. Default: Continue.
                    enum:
                    - Continue
                    - Park
                    type: string
                  priorities:
                    description: |-
                      The highest priority that the queue tells apart; higher ones count as this one. With 0,
                      priorities are ignored. A change holds for new messages. 0 to 31, default 9.
                    maximum: 31.0
                    minimum: 0.0
                    type: integer
                  receiveWait:
                    description: |-
                      How long a client that takes messages by single calls waits for the first one, if its call
                      does not say so. A duration, 1ms to 60s. Default: not at all.
                    maxLength: 20
                    type: string
                    x-kubernetes-validations:
                    - message: >-
                        must be 1ms to 60s, in hours, minutes and seconds like 36h, 1h30m or 500ms (a
                        day is 24h, a week 168h)
                      rule: >-
                        self.matches('^([0-9]{1,9}([.][0-9]{1,3})?(ms|s|m|h))+$') && duration(self) >=
                        duration('1ms') && duration(self) <= duration('60s')
                  singleConsumer:
                    default: false
                    description: |-
                      Whether only one consumer at a time gets messages. When it goes, the next one takes over at
                      once, with the messages that it held. Default: false.
                    type: boolean
                type: object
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
              expiry:
                default:
                  action: Drop
                description: How long messages are of use.
                properties:
                  action:
                    default: Drop
                    description: "What happens to a message whose time is over: `Drop` or `DeadLetter`. Default: Drop."
                    enum:
                    - Drop
                    - DeadLetter
                    type: string
                  after:
                    description: |-
                      A message ends this long after its arrival, as a duration, unless it has been accepted. With
                      `delivery.delay`, the time begins after the delay. 0s to 10 years; with 0s, a message only
                      goes to a waiting RabbitMQ consumer. Default: never, unless the message has a time to
                      live of its own.
                    maxLength: 20
                    type: string
                    x-kubernetes-validations:
                    - message: >-
                        must be 0s to 87600h, in hours, minutes and seconds like 36h, 1h30m or 500ms (a
                        day is 24h, a week 168h)
                      rule: >-
                        self.matches('^([0-9]{1,9}([.][0-9]{1,3})?(ms|s|m|h))+$') && duration(self) >=
                        duration('0s') && duration(self) <= duration('87600h')
                  prolong:
                    description: |-
                      Whether a longer `after`, or its removal, also holds for the messages in the queue, as in
                      SQS. Each then lives longer by the difference, also one with a time to live of its own.
                      Has no effect on earlier changes. Needs feature level 6. Default: false.
                    type: boolean
                type: object
              limits:
                default:
                  maxMessageBytes: 1Mi
                  overflow: Reject
                description: >-
                  Limits of the queue. When one is reached, publishes are refused and bindings
                  wait.
                properties:
                  excludeInFlight:
                    description: |-
                      Whether `maxMessages` and `maxBytes` leave out the messages that consumers hold, as in
                      RabbitMQ. Default: false.
                    type: boolean
                  maxBytes:
                    description: "Upper bound for the bytes of unsettled messages. A quantity, at least 1. Default: no limit."
                    maxLength: 21
                    x-kubernetes-int-or-string: true
                    x-kubernetes-validations:
                    - message: must be 1 to 512Pi, as a number of bytes like 512Mi or 10G, without a B
                      rule: >-
                        string(self).matches('^[0-9]{1,19}([.][0-9]{1,3})?(k|M|G|T|P|Ki|Mi|Gi|Ti|Pi)?$') && quantity(string(self)).compareTo(quantity('1')) >= 0 && quantity(string(self)).compareTo(quantity('512Pi')) <= 0
                  maxMessageBytes:
                    default: 1Mi
                    description: Upper bound for the size of a message, as a quantity. 1 to 16Mi, default 1Mi.
                    maxLength: 21
                    x-kubernetes-int-or-string: true
                    x-kubernetes-validations:
                    - message: must be 1 to 16Mi, as a number of bytes like 512Mi or 10G, without a B
                      rule: >-
                        string(self).matches('^[0-9]{1,19}([.][0-9]{1,3})?(k|M|G|T|P|Ki|Mi|Gi|Ti|Pi)?$') && quantity(string(self)).compareTo(quantity('1')) >= 0 && quantity(string(self)).compareTo(quantity('16Mi')) <= 0
                  maxMessages:
                    description: |-
                      Upper bound for the number of messages that are not acknowledged. At least 1. Default: no
                      limit.
                    format: int64
                    minimum: 1.0
                    type: integer
                  overflow:
                    default: Reject
                    description: |-
                      What happens to a publish when `maxMessages` or `maxBytes` is reached. `Reject`: it is
                      refused. `DropOldest` and `DeadLetter`: it is accepted, and the oldest messages that no
                      consumer holds are dropped or become dead letters. `DeadLetterNewest`: it is accepted, and
                      becomes a dead letter itself. Default: Reject.
                    enum:
                    - Reject
                    - DropOldest
                    - DeadLetter
                    - DeadLetterNewest
                    type: string
                type: object
              name:
                description: |-
                  Name of the queue for clients, if it cannot be the name of the resource: 1 to 255
                  bytes, such as `Shop.Orders:OrderPlaced`. Unique among the queues of the namespace.
                  Cannot be changed, added or removed. Default: the name of the resource.
                maxLength: 255
                minLength: 1
                type: string
                x-kubernetes-validations:
                - message: must have at most 255 bytes and no control characters
                  rule: size(bytes(self)) <= 255 && !self.matches('\\p{Cc}')
              observability:
                description: Whether the queue has time series of its own in the metrics.
                properties:
                  metrics:
                    description: Whether a queue has time series of its own.
                    enum:
                    - Always
                    - Auto
                    - Never
                    type: string
                type: object
              ordering:
                default: None
                description: |-
                  Which messages wait for each other. With `Key`, a message is delivered once all earlier ones
                  with its key are accepted or dead, while messages with other keys go on. Excludes priorities
                  of messages. A delayed message joins its key when it is due. Default: None.
                enum:
                - None
                - Key
                type: string
              orphanTTL:
                description: |-
                  With `deletionPolicy: Orphan`: how long the messages are kept after the Queue was deleted,
                  as a duration. 1s to 10 years. Default: until the Queue is created again.
                maxLength: 20
                type: string
                x-kubernetes-validations:
                - message: >-
                    must be 1s to 87600h, in hours, minutes and seconds like 36h, 1h30m or 500ms (a
                    day is 24h, a week 168h)
                  rule: >-
                    self.matches('^([0-9]{1,9}([.][0-9]{1,3})?(ms|s|m|h))+$') && duration(self) >=
                    duration('1s') && duration(self) <= duration('87600h')
              paused:
                default: Nothing
                description: |-
                  What is stopped for now: `Publishing`, `Delivery` or `Everything`. `millrace pause` does the
                  same without the resource. Default: Nothing.
                enum:
                - Nothing
                - Publishing
                - Delivery
                - Everything
                type: string
              replication:
                description: |-
                  Number of brokers that keep each message. With fewer brokers, all of them do. 1 to 5.
                  Default: the setting of the cluster. Cannot be changed, added or removed later.
                maximum: 5.0
                minimum: 1.0
                type: integer
              takesPolicies:
                description: "Whether policies govern the queue like one of a client. None deletes it. Default: false."
                type: boolean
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
            - fieldPath: .limits.overflow
              message: "must be Reject with ordering: Key, which leaves out no message"
              rule: "!has(self.ordering) || self.ordering != 'Key' || self.limits.overflow == 'Reject'"
            - fieldPath: .delivery.oldestPercent
              message: "must be 0 with ordering: Key, which excludes priorities"
              rule: "!has(self.ordering) || self.ordering != 'Key' || self.delivery.oldestPercent == 0"
            - fieldPath: .delivery.onFailure
              message: "Park needs ordering: Key, because a parked message holds back its key"
              rule: "!has(self.delivery) || !has(self.delivery.onFailure) || self.delivery.onFailure != 'Park' || (has(self.ordering) && self.ordering == 'Key')"
            - fieldPath: .limits.overflow
              message: "needs a limit: maxMessages or maxBytes"
              rule: "!has(self.limits) || self.limits.overflow == 'Reject' || has(self.limits.maxMessages) || has(self.limits.maxBytes) || (has(self.takesPolicies) && self.takesPolicies)"
          status:
            default: {}
            description: The observed state of a Queue.
            properties:
              address:
                description: "Address of the queue for clients: `queue/NAMESPACE/NAME`."
                maxLength: 1024
                type: string
              appliedGeneration:
                description: "`metadata.generation` of the newest spec that every broker has applied."
                format: int64
                type: integer
              backlog:
                default:
                  ready: unknown
                  inFlight: unknown
                  delayed: unknown
                  parked: unknown
                  deadLettered: unknown
                  bytes: unknown
                  oldest: unknown
                  consumers: unknown
                description: Number, size and age of the queue's messages.
                properties:
                  bytes:
                    default: unknown
                    description: Bytes of the queue's messages, without those in its dead-letter queue.
                    maxLength: 16
                    type: string
                  consumers:
                    default: unknown
                    description: Number of connected consumers.
                    maxLength: 16
                    type: string
                  deadLettered:
                    default: unknown
                    description: |-
                      Messages that were rejected or failed too often, and are in the queue's own dead-letter
                      queue or on their way to another one.
                    maxLength: 16
                    type: string
                  delayed:
                    default: unknown
                    description: Messages that failed and wait for their next delivery, or are parked.
                    maxLength: 16
                    type: string
                  inFlight:
                    default: unknown
                    description: Messages that consumers have received and not yet acknowledged.
                    maxLength: 16
                    type: string
                  oldest:
                    default: unknown
                    description: |-
                      Age of the oldest message, as a lower bound: `0s`, `1m`, `10m`, `1h`, `6h`, `24h`, `168h` or
                      `720h`; `none` if the queue is empty.
                    maxLength: 16
                    type: string
                  parked:
                    default: unknown
                    description: |-
                      Messages that failed and hold back their keys, with `delivery.onFailure: Park`, until
                      `millrace retry` or `millrace cancel`.
                    maxLength: 16
                    type: string
                  ready:
                    default: unknown
                    description: Messages that can be delivered now.
                    maxLength: 16
                    type: string
                type: object
              cluster:
                default: unknown
                description: |-
                  Name of the BrokerCluster that holds the queue, or NAMESPACE/NAME if it is in another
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
        title: Queue
        type: object
        x-kubernetes-validations:
        - fieldPath: .spec.deadLetter.queueRef.name
          message: a queue cannot be its own dead-letter queue
          rule: "!has(self.spec.deadLetter.queueRef) || self.spec.deadLetter.queueRef.name != (has(self.spec.name) ? self.spec.name : self.metadata.name)"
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
