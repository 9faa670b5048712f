apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: queuepolicies.millrace.dev
spec:
  group: millrace.dev
  names:
    categories:
    - millrace
    kind: QueuePolicy
    plural: queuepolicies
    shortNames:
    - brqp
    singular: queuepolicy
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
    - jsonPath: .spec.pattern
      name: Pattern
      type: string
    - jsonPath: .spec.priority
      name: Priority
      type: integer
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: Defaults, ceilings and alerts for the queues that clients declare.
        properties:
          metadata:
            properties:
              name:
                maxLength: 63
                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                type: string
            type: object
          spec:
            description: The desired state of a QueuePolicy.
            properties:
              alerts:
                description: Alerts for groups and exchanges, and for queues that have none of their own.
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
              amqpTypes:
                description: |-
                  Makes this a policy of RabbitMQ, in place of `applyTo`. It governs the objects of these
                  types that RabbitMQ's clients declare, and resources with `takesPolicies`: `Classic`,
                  `Quorum`, `Stream`, `Exchange`. Default: none.
                items:
                  description: The type of an object for RabbitMQ's clients.
                  enum:
                  - Classic
                  - Quorum
                  - Stream
                  - Exchange
                  type: string
                maxItems: 4
                type: array
              applyTo:
                default: Queues
                description: |-
                  `Queues` of any protocol, only the `ClassicQueues` or `QuorumQueues` of RabbitMQ's clients,
                  consumer `Groups`, or `Exchanges`. Default: Queues.
                enum:
                - Queues
                - ClassicQueues
                - QuorumQueues
                - Groups
                - Exchanges
                type: string
              ceilings:
                description: |-
                  Limits that hold whatever the client or another policy says. Without `deadLetter`,
                  `expiry.action` and `limits.overflow`.
                properties:
                  alternateRef:
                    description: "With `amqpTypes`, in `defaults`: the alternate of exchanges that name none."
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
                  deadLetter:
                    description: |-
                      Where the dead letters of queues go that name no target. `{}` stands for each queue's own
                      dead-letter queue.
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
                  delivery:
                    description: How often a message is delivered.
                    properties:
                      consumerTimeout:
                        description: |-
                          Time in which a consumer of AMQP 0-9-1 has to settle each message, as a duration. 1ms to 10
                          years.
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
                        description: |-
                          Number of failed deliveries after which a message becomes a dead letter. 1 to 1000; with 0,
                          there is no limit.
                        maximum: 1000.0
                        minimum: 0.0
                        type: integer
                    type: object
                  expiry:
                    description: How long messages are of use.
                    properties:
                      action:
                        description: What happens to a message whose time is over.
                        enum:
                        - Drop
                        - DeadLetter
                        type: string
                      after:
                        description: A new message ends this long after its arrival, as a duration. 0s to 10 years.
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
                  limits:
                    description: How much each queue holds.
                    properties:
                      maxBytes:
                        description: Upper bound for the bytes of all messages, as a quantity. At least 1.
                        maxLength: 21
                        x-kubernetes-int-or-string: true
                        x-kubernetes-validations:
                        - message: must be 1 to 512Pi, as a number of bytes like 512Mi or 10G, without a B
                          rule: >-
                            string(self).matches('^[0-9]{1,19}([.][0-9]{1,3})?(k|M|G|T|P|Ki|Mi|Gi|Ti|Pi)?$') && quantity(string(self)).compareTo(quantity('1')) >= 0 && quantity(string(self)).compareTo(quantity('512Pi')) <= 0
                      maxMessages:
                        description: Upper bound for the number of messages. At least 1.
                        format: int64
                        minimum: 1.0
                        type: integer
                      overflow:
                        description: What happens to a publish when the queue is full.
                        enum:
                        - Reject
                        - DropOldest
                        - DeadLetter
                        - DeadLetterNewest
                        type: string
                    type: object
                  maxAge:
                    description: |-
                      With `amqpTypes`: how long a stream keeps messages, as a duration. 1s to 10 years. In
                      `defaults`, this and `limits.maxBytes` replace the stream's own retention.
                    maxLength: 20
                    type: string
                    x-kubernetes-validations:
                    - message: >-
                        must be 1s to 87600h, in hours, minutes and seconds like 36h, 1h30m or 500ms (a
                        day is 24h, a week 168h)
                      rule: >-
                        self.matches('^([0-9]{1,9}([.][0-9]{1,3})?(ms|s|m|h))+$') && duration(self) >=
                        duration('1s') && duration(self) <= duration('87600h')
                  unusedTTL:
                    description: |-
                      A queue is deleted with its messages when it has had no consumer and no declaration for this
                      duration. 1ms to 10 years.
                    maxLength: 20
                    type: string
                    x-kubernetes-validations:
                    - message: >-
                        must be 1ms to 87600h, in hours, minutes and seconds like 36h, 1h30m or 500ms
                        (a day is 24h, a week 168h)
                      rule: >-
                        self.matches('^([0-9]{1,9}([.][0-9]{1,3})?(ms|s|m|h))+$') && duration(self) >=
                        duration('1ms') && duration(self) <= duration('87600h')
                type: object
              clusterRef:
                description: |-
                  The BrokerCluster whose queues in this namespace get the policy. Default: the only one in
                  the namespace.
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
              defaultQueueType:
                description: The type of a queue or stream for RabbitMQ's clients.
                enum:
                - Classic
                - Quorum
                - Stream
                type: string
              defaults:
                description: >-
                  Settings for what the client has not set. If both set a limit, the lower one
                  counts.
                properties:
                  alternateRef:
                    description: "With `amqpTypes`, in `defaults`: the alternate of exchanges that name none."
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
                  deadLetter:
                    description: |-
                      Where the dead letters of queues go that name no target. `{}` stands for each queue's own
                      dead-letter queue.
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
                  delivery:
                    description: How often a message is delivered.
                    properties:
                      consumerTimeout:
                        description: |-
                          Time in which a consumer of AMQP 0-9-1 has to settle each message, as a duration. 1ms to 10
                          years.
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
                        description: |-
                          Number of failed deliveries after which a message becomes a dead letter. 1 to 1000; with 0,
                          there is no limit.
                        maximum: 1000.0
                        minimum: 0.0
                        type: integer
                    type: object
                  expiry:
                    description: How long messages are of use.
                    properties:
                      action:
                        description: What happens to a message whose time is over.
                        enum:
                        - Drop
                        - DeadLetter
                        type: string
                      after:
                        description: A new message ends this long after its arrival, as a duration. 0s to 10 years.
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
                  limits:
                    description: How much each queue holds.
                    properties:
                      maxBytes:
                        description: Upper bound for the bytes of all messages, as a quantity. At least 1.
                        maxLength: 21
                        x-kubernetes-int-or-string: true
                        x-kubernetes-validations:
                        - message: must be 1 to 512Pi, as a number of bytes like 512Mi or 10G, without a B
                          rule: >-
                            string(self).matches('^[0-9]{1,19}([.][0-9]{1,3})?(k|M|G|T|P|Ki|Mi|Gi|Ti|Pi)?$') && quantity(string(self)).compareTo(quantity('1')) >= 0 && quantity(string(self)).compareTo(quantity('512Pi')) <= 0
                      maxMessages:
                        description: Upper bound for the number of messages. At least 1.
                        format: int64
                        minimum: 1.0
                        type: integer
                      overflow:
                        description: What happens to a publish when the queue is full.
                        enum:
                        - Reject
                        - DropOldest
                        - DeadLetter
                        - DeadLetterNewest
                        type: string
                    type: object
                  maxAge:
                    description: |-
                      With `amqpTypes`: how long a stream keeps messages, as a duration. 1s to 10 years. In
                      `defaults`, this and `limits.maxBytes` replace the stream's own retention.
                    maxLength: 20
                    type: string
                    x-kubernetes-validations:
                    - message: >-
                        must be 1s to 87600h, in hours, minutes and seconds like 36h, 1h30m or 500ms (a
                        day is 24h, a week 168h)
                      rule: >-
                        self.matches('^([0-9]{1,9}([.][0-9]{1,3})?(ms|s|m|h))+$') && duration(self) >=
                        duration('1s') && duration(self) <= duration('87600h')
                  unusedTTL:
                    description: |-
                      A queue is deleted with its messages when it has had no consumer and no declaration for this
                      duration. 1ms to 10 years.
                    maxLength: 20
                    type: string
                    x-kubernetes-validations:
                    - message: >-
                        must be 1ms to 87600h, in hours, minutes and seconds like 36h, 1h30m or 500ms
                        (a day is 24h, a week 168h)
                      rule: >-
                        self.matches('^([0-9]{1,9}([.][0-9]{1,3})?(ms|s|m|h))+$') && duration(self) >=
                        duration('1ms') && duration(self) <= duration('87600h')
                type: object
              pattern:
                description: |-
                  A regular expression that is searched for in each name, such as `^orders-`. At most 1024
                  bytes. A Queue or Topic resource matches only with `takesPolicies`.
                maxLength: 1024
                type: string
                x-kubernetes-validations:
                - message: at most 1024 bytes
                  rule: size(bytes(self)) <= 1024
              priority:
                default: 0
                description: |-
                  Of the matching policies that have `defaults`, the one with the highest priority gives them,
                  and likewise for `alerts`. Among equals, the first name wins. Default: 0.
                format: int32
                maximum: 1000000000.0
                minimum: -1000000000.0
                type: integer
            required:
            - pattern
            type: object
            x-kubernetes-validations:
            - fieldPath: .applyTo
              message: Groups and Exchanges take only alerts
              rule: "!(self.applyTo in ['Groups', 'Exchanges']) || !(has(self.defaults) || has(self.ceilings))"
            - fieldPath: .ceilings
              message: "are limits only: deadLetter, expiry.action and limits.overflow belong in defaults"
              rule: "!has(self.ceilings) || !(has(self.ceilings.deadLetter) || (has(self.ceilings.expiry) && has(self.ceilings.expiry.action)) || (has(self.ceilings.limits) && has(self.ceilings.limits.overflow)))"
          status:
            default: {}
            description: The observed state of a QueuePolicy.
            properties:
              cluster:
                default: unknown
                description: |-
                  Name of the BrokerCluster that has the policy, or NAMESPACE/NAME if it is in another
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
            type: object
        required:
        - spec
        title: QueuePolicy
        type: object
    served: true
    storage: true
    subresources:
      status: {}
