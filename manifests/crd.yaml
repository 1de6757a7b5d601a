apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
  name: topics.pubsub.dev
spec:
  group: pubsub.dev
  names:
    categories:
    - pubsub
    kind: Topic
    plural: topics
    shortNames:
    - pst
    singular: topic
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.partitionCount
      name: Parts
      type: integer
    - jsonPath: .status.replicationFactor
      name: RF
      type: integer
    - jsonPath: .status.isr
      name: ISR
      type: string
    - jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - jsonPath: .status.conditions[?(@.type=="Ready")].reason
      name: Reason
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    - jsonPath: .status.topicName
      name: Topic
      priority: 1
      type: string
    - jsonPath: .status.leaders
      name: Leaders
      priority: 1
      type: string
    - jsonPath: .status.maxLeaderEpoch
      name: Epoch
      priority: 1
      type: integer
    - jsonPath: .status.groups.maxLag
      name: Lag
      priority: 1
      type: integer
    - jsonPath: .spec.deletionPolicy
      name: Policy
      priority: 1
      type: string
    - jsonPath: .status.lastObserved
      name: Observed
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: A topic of a Pubsub cluster. Its status shows the state that the brokers report.
        properties:
          spec:
            default:
              adoptionPolicy: AdoptIfMatching
              cleanupPolicy: Delete
              compression: None
              deletionPolicy: Delete
              encryption: Inherit
              partitions: 1
              paused: false
              retention: {}
              uncleanElection: false
            description: The desired state of a topic.
            properties:
              adoptionPolicy:
                default: AdoptIfMatching
                description: 'What to do if the topic exists and no Topic owns it: adopt it if it matches the spec, adopt and update it, or leave it unchanged. Outside the operator''s namespace, adoption needs the consent of the previous owner or an administrator.'
                enum:
                - AdoptIfMatching
                - Adopt
                - Never
                type: string
              allowLoss:
                description: Whether a change of the retention or the cleanup policy may delete unfinished jobs or pending dead letters. Otherwise it is held. Remove this again after the change.
                type: boolean
              cleanupPolicy:
                default: Delete
                description: Whether old records are only deleted by retention, or also compacted by key.
                enum:
                - Delete
                - Compact
                type: string
              compression:
                default: None
                description: Compression that brokers apply to uncompressed record batches. Producers can compress batches regardless of this setting.
                enum:
                - None
                - Lz4
                - Zstd
                type: string
              dedupWindow:
                description: How long the topic remembers the Idempotency-Key of a publish, for example 30s or 1h. Defaults to 2m, and can be at most 7d.
                maxLength: 32
                pattern: ^([0-9]{1,9}(d|h|m|s|ms))+$
                type: string
              deletionPolicy:
                default: Delete
                description: What happens to the topic and its records when this object is deleted.
                enum:
                - Delete
                - DeleteIfEmpty
                - Retain
                type: string
              encryption:
                default: Inherit
                description: Whether records must be encrypted at rest. Inherit accepts the brokers' configuration.
                enum:
                - Inherit
                - Required
                - Disabled
                type: string
              indexKeys:
                description: Whether brokers index the records of each key, so that reads by key need not scan the topic. Not allowed with the cleanup policy Compact.
                type: boolean
              kafkaSettings:
                additionalProperties:
                  type: string
                description: Kafka topic settings that have no field here, such as min.compaction.lag.ms. Values are strings. A setting that is not listed keeps its current value.
                type: object
              keyFormat:
                description: How keys are returned over HTTP. Defaults to Auto.
                enum:
                - Auto
                - Bytes
                type: string
              maxRecordBytes:
                description: Maximum size of a record in bytes, for example 512Ki. Defaults to 1Mi, and can be at most 10Mi.
                maxLength: 16
                nullable: true
                pattern: ^[1-9][0-9]{0,11}(Ki|Mi|Gi|Ti|k|M|G|T)?$
                x-kubernetes-int-or-string: true
              minInSyncReplicas:
                description: Minimum number of in-sync replicas required to accept a record. Defaults to 2 if the replication factor is 3 or more, otherwise 1.
                format: uint32
                maximum: 9.0
                minimum: 1.0
                type: integer
              partitioner:
                description: How a record's key selects its partition. Murmur2 agrees with Kafka's Java client. If omitted, a new topic uses Murmur2 and an existing topic keeps its partitioner.
                enum:
                - Crc32c
                - Murmur2
                type: string
              partitions:
                default: 1
                description: Number of partitions. It can be increased. A lower number removes none, and the Topic is not Ready until it declares them all.
                format: uint32
                maximum: 256.0
                minimum: 1.0
                type: integer
              paused:
                default: false
                description: If true, the operator reports the status but changes nothing. Deleting the object still follows deletionPolicy.
                type: boolean
              replicationFactor:
                description: 'Number of replicas of each partition, each on a different broker. The default is chosen at creation: 3, or the number of brokers if that is lower.'
                format: uint32
                maximum: 9.0
                minimum: 1.0
                type: integer
              retention:
                default: {}
                description: How long records are kept. By default they are kept forever.
                properties:
                  bytesPerPartition:
                    description: Maximum size of a partition in bytes, for example 1Gi. Above it the oldest records are deleted.
                    maxLength: 16
                    nullable: true
                    pattern: ^[1-9][0-9]{0,11}(Ki|Mi|Gi|Ti|k|M|G|T)?$
                    x-kubernetes-int-or-string: true
                  duration:
                    description: Records older than this are deleted, for example 168h, 7d or 90m.
                    maxLength: 32
                    pattern: ^([0-9]{1,9}(d|h|m|s|ms))+$
                    type: string
                  groups:
                    description: A record stays beyond duration until all of these groups have finished it. In a tenant, the names get the tenant's prefix.
                    items:
                      type: string
                    maxItems: 32
                    type: array
                  keepFinished:
                    description: If false, a record is deleted as soon as the groups have finished it, and duration has no effect. If omitted, it is true when the topic gets its first groups, and is otherwise left unchanged.
                    nullable: true
                    type: boolean
                type: object
              schema:
                description: The JSON Schema of the values, of at most 32 KiB. Implies the valueFormat Json.
                type: object
                x-kubernetes-preserve-unknown-fields: true
              sqs:
                description: Serves the topic as an Amazon SQS queue; {} has the defaults. Requires the valueFormat Text or Json. A FIFO queue's name ends in .fifo.
                nullable: true
                properties:
                  contentBasedDeduplication:
                    default: false
                    description: Whether a FIFO queue recognizes duplicates by their body, if they have no deduplication id.
                    type: boolean
                  deduplicationPerGroup:
                    default: false
                    description: Whether a FIFO queue recognizes duplicates only within a message group.
                    type: boolean
                  delaySeconds:
                    default: 0
                    description: The delay of the messages that SQS clients send, in seconds.
                    format: uint32
                    maximum: 900.0
                    minimum: 0.0
                    type: integer
                  receiveWaitSeconds:
                    default: 0
                    description: How long a receive waits by default, in seconds.
                    format: uint32
                    maximum: 20.0
                    minimum: 0.0
                    type: integer
                  tags:
                    additionalProperties:
                      type: string
                    description: The queue's tags.
                    type: object
                type: object
              topicName:
                description: Name of the topic on the brokers. Defaults to the name of this object. In a tenant it gets the tenant's prefix, and status.topicName shows the full name. Immutable.
                maxLength: 200
                pattern: ^[a-zA-Z0-9._-]{1,200}$
                type: string
              transferTo:
                description: Namespace whose Topic may adopt this topic and its records after this object is deleted. By default only this namespace may. Use it with deletionPolicy Retain. A topic with a tenant's prefix cannot be transferred.
                maxLength: 63
                pattern: ^[a-z0-9]([a-z0-9-]*[a-z0-9])?$
                type: string
              uncleanElection:
                default: false
                description: Whether an out-of-sync replica may become leader when no in-sync replica is available. This restores availability, but loses acknowledged records.
                type: boolean
              validation:
                description: Whether a value that does not match valueFormat or schema is reported or rejected. Defaults to Enforce for a new schema, and otherwise to None. Requires the valueFormat Json or Text.
                enum:
                - None
                - Report
                - Enforce
                type: string
              valueFormat:
                description: How values are returned over HTTP, and what validation requires of them. If omitted, a new topic uses Auto, or Json with a schema, and an existing topic keeps its format.
                enum:
                - Auto
                - Json
                - Text
                - Bytes
                type: string
            type: object
            x-kubernetes-validations:
            - message: minInSyncReplicas must not be more than replicationFactor
              rule: '!has(self.minInSyncReplicas) || !has(self.replicationFactor) || self.minInSyncReplicas <= self.replicationFactor'
            - message: topicName must not be '.' or '..'
              rule: '!has(self.topicName) || !(self.topicName in [''.'', ''..''])'
          status:
            description: The state of the topic as the brokers report it.
            nullable: true
            properties:
              clusterId:
                description: ID of the cluster. It changes when the cluster is recreated.
                nullable: true
                type: string
              conditions:
                description: 'Always the complete set: Accepted, Programmed, Available, Replicated, Ready, Reconciling, Stalled.'
                items:
                  description: Condition contains details for one aspect of the current state of this API Resource.
                  properties:
                    lastTransitionTime:
                      description: lastTransitionTime is the last time the condition transitioned from one status to another. This should be when the underlying condition changed.  If that is not known, then using the time when the API field changed is acceptable.
                      format: date-time
                      type: string
                    message:
                      description: message is a human readable message indicating details about the transition. This may be an empty string.
                      type: string
                    observedGeneration:
                      description: observedGeneration represents the .metadata.generation that the condition was set based upon. For instance, if .metadata.generation is currently 12, but the .status.conditions[x].observedGeneration is 9, the condition is out of date with respect to the current state of the instance.
                      format: int64
                      type: integer
                    reason:
                      description: reason contains a programmatic identifier indicating the reason for the condition's last transition. Producers of specific condition types may define expected values and meanings for this field, and whether the values are considered a guaranteed API. The value should be a CamelCase string. This field may not be empty.
                      type: string
                    status:
                      description: status of the condition, one of True, False, Unknown.
                      type: string
                    type:
                      description: type of condition in CamelCase or in foo.example.com/CamelCase.
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              groups:
                description: The consumer groups that read the topic.
                nullable: true
                properties:
                  count:
                    description: Number of groups whose lag is known.
                    format: uint32
                    minimum: 0.0
                    type: integer
                  maxLag:
                    description: Largest lag of any group in any partition, in offsets. For a work queue it counts unfinished jobs. Updated periodically.
                    format: int64
                    type: integer
                  maxLagGroup:
                    description: The group with the largest lag.
                    nullable: true
                    type: string
                required:
                - count
                - maxLag
                type: object
              isr:
                description: In-sync replicas and total replicas of the least replicated partition, for example 3/3.
                nullable: true
                type: string
              lastObserved:
                description: When the operator last read this status from the brokers. Updated at least every five minutes while the operator runs and the brokers respond. If it is older, the status is stale.
                format: date-time
                nullable: true
                type: string
              leaders:
                description: IDs of the brokers that lead partitions, for example 1,2,3.
                nullable: true
                type: string
              maxLeaderEpoch:
                description: Highest leader epoch of all partitions.
                format: uint32
                minimum: 0.0
                nullable: true
                type: integer
              observedGeneration:
                description: Generation of the object that this status describes.
                format: int64
                nullable: true
                type: integer
              partitionCount:
                description: Number of partitions.
                format: uint32
                minimum: 0.0
                nullable: true
                type: integer
              partitions:
                description: State of each partition, up to the first 64.
                items:
                  description: One partition.
                  properties:
                    highWatermark:
                      description: Records below this offset are committed. Updated periodically, and omitted if the queried broker does not know it.
                      format: int64
                      nullable: true
                      type: integer
                    id:
                      description: Index within the topic.
                      format: uint32
                      minimum: 0.0
                      type: integer
                    isr:
                      description: Replicas that hold every committed record.
                      items:
                        format: uint32
                        minimum: 0.0
                        type: integer
                      type: array
                    leader:
                      description: The broker that accepts writes.
                      format: uint32
                      minimum: 0.0
                      nullable: true
                      type: integer
                    leaderEpoch:
                      description: Increases with every change of leader.
                      format: uint32
                      minimum: 0.0
                      type: integer
                    replicas:
                      description: Brokers that hold it, preferred leader first.
                      items:
                        format: uint32
                        minimum: 0.0
                        type: integer
                      type: array
                  required:
                  - id
                  - isr
                  - leaderEpoch
                  - replicas
                  type: object
                type: array
                x-kubernetes-list-type: atomic
              replicationFactor:
                description: Replication factor that is configured on the brokers.
                format: uint32
                minimum: 0.0
                nullable: true
                type: integer
              topicId:
                description: ID of the topic. It changes when the topic is deleted and recreated.
                nullable: true
                type: string
              topicName:
                description: Full name of the topic on the brokers, which clients use.
                nullable: true
                type: string
              truncated:
                description: Whether there are more partitions than are listed.
                type: boolean
            type: object
        title: Topic
        type: object
        x-kubernetes-validations:
        - message: 'topicName can''t be changed: create another Topic'
          rule: '(has(self.spec.topicName) ? self.spec.topicName : self.metadata.name) == (has(oldSelf.spec.topicName) ? oldSelf.spec.topicName : oldSelf.metadata.name)'
        - message: a name of more than 200 characters needs a separate topicName
          rule: has(self.spec.topicName) || size(self.metadata.name) <= 200
    served: true
    storage: true
    subresources:
      status: {}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
  name: grants.pubsub.dev
spec:
  group: pubsub.dev
  names:
    categories:
    - pubsub
    kind: Grant
    plural: grants
    shortNames:
    - psg
    singular: grant
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - jsonPath: .status.conditions[?(@.type=="Ready")].reason
      name: Reason
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: Authorizes access to topics and consumer groups (an ACL). It takes effect only in the namespace of the Pubsub cluster, or in a tenant for that tenant's own names.
        properties:
          spec:
            description: Authorizes service accounts, tokens and users to use topics and groups.
            properties:
              allow:
                description: Actions that are allowed on these topics and groups.
                items:
                  description: An action that a grant can allow.
                  enum:
                  - publish
                  - read
                  - manage
                  - monitor
                  type: string
                maxItems: 4
                minItems: 1
                type: array
              certificates:
                description: Client certificates, by subject (CN=shop,O=Example) or URI name, such as a SPIFFE id. A name can end in *.
                items:
                  type: string
                maxItems: 200
                type: array
              groups:
                description: Consumer group names or prefixes (in a tenant, they get the tenant's prefix).
                items:
                  type: string
                maxItems: 200
                type: array
              scramUsers:
                description: Users that Kafka clients log in as with SCRAM-SHA-256 or SCRAM-SHA-512.
                items:
                  description: A SCRAM user, whose password is in a Secret.
                  properties:
                    name:
                      description: The user name.
                      maxLength: 255
                      minLength: 1
                      type: string
                    secretKey:
                      description: The key of the password in the Secret. By default it is password.
                      maxLength: 253
                      minLength: 1
                      nullable: true
                      type: string
                    secretName:
                      description: The Secret with the password, in the Grant's namespace. The operator must be allowed to get it.
                      maxLength: 253
                      pattern: ^[a-z0-9][-.a-z0-9]*$
                      type: string
                  required:
                  - name
                  - secretName
                  type: object
                maxItems: 16
                type: array
              serviceAccounts:
                description: Service accounts, for example billing/worker, or billing/* for all accounts of a namespace.
                items:
                  type: string
                maxItems: 200
                type: array
              tokens:
                description: Tokens of clients outside Kubernetes. List two to rotate a token without interruption.
                items:
                  description: A token, identified by its hash.
                  properties:
                    expires:
                      description: When the token expires. By default it is valid as long as the grant exists.
                      format: date-time
                      nullable: true
                      type: string
                    sha256:
                      description: SHA-256 of the token, as `pubsub token new` prints it.
                      pattern: ^[0-9a-f]{64}$
                      type: string
                  required:
                  - sha256
                  type: object
                maxItems: 200
                type: array
              topics:
                description: Topic names, or prefixes such as invoices.* (in a tenant, they get the tenant's prefix).
                items:
                  type: string
                maxItems: 200
                type: array
              userGroups:
                description: Groups of OIDC users, for example corp:billing.
                items:
                  type: string
                maxItems: 200
                type: array
              users:
                description: OIDC users, for example corp:alice, where corp is the name of the issuer.
                items:
                  type: string
                maxItems: 200
                type: array
            required:
            - allow
            type: object
          status:
            description: The state of the grant on the brokers.
            nullable: true
            properties:
              conditions:
                description: Ready shows whether the brokers enforce the grant.
                items:
                  description: Condition contains details for one aspect of the current state of this API Resource.
                  properties:
                    lastTransitionTime:
                      description: lastTransitionTime is the last time the condition transitioned from one status to another. This should be when the underlying condition changed.  If that is not known, then using the time when the API field changed is acceptable.
                      format: date-time
                      type: string
                    message:
                      description: message is a human readable message indicating details about the transition. This may be an empty string.
                      type: string
                    observedGeneration:
                      description: observedGeneration represents the .metadata.generation that the condition was set based upon. For instance, if .metadata.generation is currently 12, but the .status.conditions[x].observedGeneration is 9, the condition is out of date with respect to the current state of the instance.
                      format: int64
                      type: integer
                    reason:
                      description: reason contains a programmatic identifier indicating the reason for the condition's last transition. Producers of specific condition types may define expected values and meanings for this field, and whether the values are considered a guaranteed API. The value should be a CamelCase string. This field may not be empty.
                      type: string
                    status:
                      description: status of the condition, one of True, False, Unknown.
                      type: string
                    type:
                      description: type of condition in CamelCase or in foo.example.com/CamelCase.
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              groups:
                description: The full group names and prefixes of a tenant's grant.
                items:
                  type: string
                type: array
              topics:
                description: The full topic names and prefixes of a tenant's grant.
                items:
                  type: string
                type: array
            type: object
        required:
        - spec
        title: Grant
        type: object
    served: true
    storage: true
    subresources:
      status: {}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
  name: subscriptions.pubsub.dev
spec:
  group: pubsub.dev
  names:
    categories:
    - pubsub
    kind: Subscription
    plural: subscriptions
    shortNames:
    - pss
    singular: subscription
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.topic
      name: Topic
      type: string
    - jsonPath: .status.unfinished
      name: Unfinished
      type: integer
    - jsonPath: .status.out
      name: Out
      type: integer
    - jsonPath: .status.retries
      name: Retries
      type: integer
    - jsonPath: .status.blocked
      name: Blocked
      type: string
    - jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - jsonPath: .status.conditions[?(@.type=="Ready")].reason
      name: Reason
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    - jsonPath: .status.group
      name: Group
      priority: 1
      type: string
    - jsonPath: .status.paused
      name: Paused
      priority: 1
      type: boolean
    - jsonPath: .status.waitingWorkers
      name: Waiting
      priority: 1
      type: integer
    - jsonPath: .status.deadLetterTopicName
      name: Dead-Letters
      priority: 1
      type: string
    - jsonPath: .status.lastObserved
      name: Observed
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: Work queue settings of a consumer group for one topic. Groups also work without a Subscription. Its status shows the group's progress.
        properties:
          spec:
            description: How the workers of a group take records of a topic.
            properties:
              ackWait:
                default: 30s
                description: 'Visibility timeout: a record that is not acknowledged or extended within this time is redelivered. From 1s to 12h, for example 30s or 1h30m.'
                maxLength: 32
                pattern: ^([0-9]{1,9}(h|m|s|ms))+$
                type: string
                x-kubernetes-validations:
                - message: use 1s to 12h
                  rule: duration(self) >= duration('1s') && duration(self) <= duration('12h')
              allowLoss:
                description: Whether a change may skip unfinished jobs or delete pending dead letters, as a narrower filter can. Otherwise it is held. Remove this again after the change.
                type: boolean
              backoffInitial:
                default: 1s
                description: Delay after a record's first failed attempt, from 0s to 24h.
                maxLength: 32
                pattern: ^([0-9]{1,9}(h|m|s|ms))+$
                type: string
                x-kubernetes-validations:
                - message: use 24h at most
                  rule: duration(self) <= duration('24h')
              backoffJitterPercent:
                default: 0
                description: Each backoff delay is shortened by a random part of up to this percentage.
                format: uint32
                maximum: 100.0
                minimum: 0.0
                type: integer
              backoffMax:
                default: 10m
                description: Longest delay between attempts, from 0s to 24h. It also limits the first delay.
                maxLength: 32
                pattern: ^([0-9]{1,9}(h|m|s|ms))+$
                type: string
                x-kubernetes-validations:
                - message: use 24h at most
                  rule: duration(self) <= duration('24h')
              backoffMultiplier:
                default: 4.0
                description: Each further failure multiplies the delay by this number.
                format: double
                maximum: 100.0
                minimum: 1.0
                type: number
              deadLetterRetention:
                description: Retention time of the default dead-letter topic, for example 336h; 0s keeps pending dead letters forever. It applies to all groups that use that topic. If omitted, the retention is left unchanged.
                maxLength: 32
                pattern: ^([0-9]{1,9}(h|m|s|ms))+$
                type: string
              deadLetterTopic:
                description: 'Name of the Topic in this namespace that receives dead letters. By default the brokers create one: the name of the topic followed by .dead.'
                maxLength: 253
                minLength: 1
                nullable: true
                type: string
              deadLetters:
                default: own
                description: 'Whose dead letters the group receives: own, or all for a group that monitors a dead-letter topic.'
                enum:
                - own
                - all
                type: string
              fair:
                default: false
                description: Whether keys take turns, so that one key's backlog does not delay the others.
                type: boolean
              filter:
                default: []
                description: Only records that match all of these conditions are delivered. The others count as acknowledged.
                items:
                  description: A condition on the key of a record, or on one of its headers.
                  properties:
                    equals:
                      description: The value must equal this text.
                      nullable: true
                      type: string
                    header:
                      description: Name of the header. If omitted, the condition applies to the key.
                      nullable: true
                      type: string
                    prefix:
                      description: The value must start with this text.
                      nullable: true
                      type: string
                  type: object
                  x-kubernetes-validations:
                  - message: give either equals or prefix
                    rule: has(self.equals) != has(self.prefix)
                maxItems: 16
                type: array
              from:
                default: earliest
                description: Where the group starts if it has never consumed the topic.
                enum:
                - earliest
                - latest
                type: string
              group:
                description: Name of the consumer group. Defaults to the name of this object. In a tenant it gets the tenant's prefix, and status.group shows the full name.
                maxLength: 255
                minLength: 1
                pattern: ^[^\p{Cc}]+$
                type: string
                x-kubernetes-validations:
                - message: use 255 bytes at most
                  rule: size(bytes(self)) <= 255
              maxAttempts:
                default: 10
                description: Number of failed attempts after which a record is dead-lettered. 0 means no limit.
                format: uint32
                maximum: 1000.0
                minimum: 0.0
                type: integer
              maxInFlight:
                default: 0
                description: The most records that may be in flight, over all workers and partitions. 0 means no limit.
                format: uint32
                maximum: 2147483647.0
                minimum: 0.0
                type: integer
              maxInFlightPerKey:
                default: 0
                description: 'With ordered set to false: the most records of one key that may be in flight. 0 means no limit.'
                format: uint32
                maximum: 2147483647.0
                minimum: 0.0
                type: integer
              ordered:
                default: true
                description: Whether records with the same key are processed one at a time, in order.
                type: boolean
              paused:
                description: Whether delivery is paused. If omitted, the operator leaves that to pubsub group pause and pubsub group resume.
                nullable: true
                type: boolean
              rateLimit:
                default: 0
                description: Deliveries per ratePeriod, over all workers and partitions. 0 means no limit.
                format: uint32
                maximum: 1000000.0
                minimum: 0.0
                type: integer
              ratePeriod:
                default: 1s
                description: Period of rateLimit, from 1ms to 24h. Deliveries are spread evenly over it.
                maxLength: 32
                pattern: ^([0-9]{1,9}(h|m|s|ms))+$
                type: string
                x-kubernetes-validations:
                - message: use 1ms to 24h
                  rule: duration(self) >= duration('1ms') && duration(self) <= duration('24h')
              topic:
                description: Name of the Topic whose records the workers process, or a comma-separated list of such names and of patterns, such as urgent,orders.*. A pattern matches the names of topics on the brokers, in a tenant after its prefix. Topics that match later get the settings before their first job.
                maxLength: 1024
                minLength: 1
                type: string
              topicNamespace:
                description: Namespace of that Topic, if it is not this one. Only a tenant can set it, and only for a topic that a grant lets it read.
                maxLength: 63
                pattern: ^[a-z0-9]([a-z0-9-]*[a-z0-9])?$
                type: string
            required:
            - topic
            type: object
            x-kubernetes-validations:
            - message: 'deadLetterTopic must be another Topic: the group would receive its own dead letters'
              rule: '!has(self.deadLetterTopic) || has(self.topicNamespace) || self.deadLetterTopic != self.topic'
            - message: a pattern or a list of topics cannot be combined with topicNamespace or deadLetterRetention
              rule: '!(self.topic.contains(''*'') || self.topic.contains('','')) || !(has(self.topicNamespace) || has(self.deadLetterRetention))'
          status:
            description: Progress of the group, as last reported by the brokers.
            nullable: true
            properties:
              blocked:
                description: What holds back jobs, if anything does, for example open_jobs or rate_limit.
                nullable: true
                type: string
              blockedMessage:
                description: Explains why jobs are held back.
                nullable: true
                type: string
              conditions:
                description: 'Ready: whether the settings of the group match the spec.'
                items:
                  description: Condition contains details for one aspect of the current state of this API Resource.
                  properties:
                    lastTransitionTime:
                      description: lastTransitionTime is the last time the condition transitioned from one status to another. This should be when the underlying condition changed.  If that is not known, then using the time when the API field changed is acceptable.
                      format: date-time
                      type: string
                    message:
                      description: message is a human readable message indicating details about the transition. This may be an empty string.
                      type: string
                    observedGeneration:
                      description: observedGeneration represents the .metadata.generation that the condition was set based upon. For instance, if .metadata.generation is currently 12, but the .status.conditions[x].observedGeneration is 9, the condition is out of date with respect to the current state of the instance.
                      format: int64
                      type: integer
                    reason:
                      description: reason contains a programmatic identifier indicating the reason for the condition's last transition. Producers of specific condition types may define expected values and meanings for this field, and whether the values are considered a guaranteed API. The value should be a CamelCase string. This field may not be empty.
                      type: string
                    status:
                      description: status of the condition, one of True, False, Unknown.
                      type: string
                    type:
                      description: type of condition in CamelCase or in foo.example.com/CamelCase.
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              deadLetterTopicName:
                description: Name of the dead-letter topic on the brokers.
                nullable: true
                type: string
              filtered:
                description: Records that the filter has skipped, if any.
                format: int64
                nullable: true
                type: integer
              group:
                description: Name of the consumer group on the brokers.
                nullable: true
                type: string
              groupPrefix:
                description: The tenant's prefix that the group was given. The group keeps it even if the tenant changes.
                nullable: true
                type: string
              lastObserved:
                description: When the operator last read this status from the brokers. Updated at least every five minutes while the operator runs and the brokers respond.
                format: date-time
                nullable: true
                type: string
              observedGeneration:
                description: Generation of the object that this status describes.
                format: int64
                nullable: true
                type: integer
              out:
                description: Records that are in flight with workers.
                format: int64
                nullable: true
                type: integer
              paused:
                description: True while delivery is paused, whether by the spec or by pubsub group pause.
                nullable: true
                type: boolean
              retries:
                description: Records that failed and are waiting for a retry.
                format: int64
                nullable: true
                type: integer
              skippedDeadLetters:
                description: Dead letters of other groups that were skipped, if any. Set deadLetters to all to receive them.
                format: int64
                nullable: true
                type: integer
              topicName:
                description: Name of the topic on the brokers.
                nullable: true
                type: string
              unfinished:
                description: Number of unfinished jobs, which is the lag of the group. Like all counts, it is updated periodically, and omitted while it is unknown.
                format: int64
                nullable: true
                type: integer
              waitingWorkers:
                description: Workers that are waiting for a record.
                format: int64
                nullable: true
                type: integer
              warnings:
                description: Settings that do not have the effect that they suggest.
                items:
                  type: string
                type: array
            type: object
        required:
        - spec
        title: Subscription
        type: object
    served: true
    storage: true
    subresources:
      status: {}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
  name: tenants.pubsub.dev
spec:
  group: pubsub.dev
  names:
    kind: Tenant
    plural: tenants
    shortNames:
    - psn
    singular: tenant
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.prefix
      name: Prefix
      type: string
    - jsonPath: .status.usage.partitions
      name: Partitions
      type: integer
    - jsonPath: .status.quotas.partitions
      name: Max-Partitions
      type: integer
    - jsonPath: .status.usage.storedBytes
      name: Bytes
      type: integer
    - jsonPath: .status.quotas.storedBytes
      name: Max-Bytes
      type: integer
    - jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - jsonPath: .status.conditions[?(@.type=="Ready")].reason
      name: Reason
      type: string
    - jsonPath: .status.lastObserved
      name: Observed
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: Makes the namespace of the same name a tenant of the Pubsub cluster that was installed with tenancy.enabled.
        properties:
          spec:
            default:
              quotas: {}
            description: The name prefix, quotas and users of the namespace that has this object's name.
            properties:
              prefix:
                description: What the names of the tenant's topics, groups and transactional ids start with. It ends with '.', '-' or '_'. Defaults to the name of the namespace followed by a dot. Immutable.
                maxLength: 64
                pattern: ^[a-zA-Z0-9][a-zA-Z0-9._-]*[._-]$
                type: string
              quotas:
                default: {}
                description: Limits for the whole cluster. A quota that is omitted is unlimited.
                properties:
                  connections:
                    description: Open client connections.
                    format: int32
                    minimum: 0.0
                    type: integer
                  groups:
                    description: Groups whose names start with its prefix.
                    format: int32
                    minimum: 0.0
                    type: integer
                  partitions:
                    description: Partitions of its topics.
                    format: int32
                    minimum: 0.0
                    type: integer
                  poolPercent:
                    description: The percentage that it may hold of what others have left of each shared pool, for example 80.
                    format: int32
                    maximum: 99.0
                    minimum: 1.0
                    type: integer
                  publishBytesPerSecond:
                    description: Bytes published per second, for example 5Mi.
                    maxLength: 16
                    nullable: true
                    pattern: ^[1-9][0-9]{0,11}(Ki|Mi|Gi|Ti|k|M|G|T)?$
                    x-kubernetes-int-or-string: true
                  readBytesPerSecond:
                    description: Bytes read per second, for example 20Mi.
                    maxLength: 16
                    nullable: true
                    pattern: ^[1-9][0-9]{0,11}(Ki|Mi|Gi|Ti|k|M|G|T)?$
                    x-kubernetes-int-or-string: true
                  replicationFactorMax:
                    description: The highest replication factor that its topics may be given.
                    format: int32
                    minimum: 0.0
                    type: integer
                  replicationFactorMin:
                    description: The lowest replication factor that its topics may be given.
                    format: int32
                    minimum: 0.0
                    type: integer
                  storedBytes:
                    description: Bytes that its topics store on all replicas together, for example 10Gi.
                    maxLength: 16
                    nullable: true
                    pattern: ^[1-9][0-9]{0,11}(Ki|Mi|Gi|Ti|k|M|G|T)?$
                    x-kubernetes-int-or-string: true
                type: object
              userGroups:
                description: OIDC groups whose members have the same rights as the namespace's pods, for example corp:team-a.
                items:
                  type: string
                maxItems: 200
                type: array
              users:
                description: OIDC users who have the same rights as the namespace's pods, for example corp:alice.
                items:
                  type: string
                maxItems: 200
                type: array
            type: object
          status:
            description: The state of the tenant as the brokers report it.
            nullable: true
            properties:
              conditions:
                description: 'Ready: whether the brokers enforce the spec. QuotaReached: whether stored bytes, partitions, connections or groups are at their quota.'
                items:
                  description: Condition contains details for one aspect of the current state of this API Resource.
                  properties:
                    lastTransitionTime:
                      description: lastTransitionTime is the last time the condition transitioned from one status to another. This should be when the underlying condition changed.  If that is not known, then using the time when the API field changed is acceptable.
                      format: date-time
                      type: string
                    message:
                      description: message is a human readable message indicating details about the transition. This may be an empty string.
                      type: string
                    observedGeneration:
                      description: observedGeneration represents the .metadata.generation that the condition was set based upon. For instance, if .metadata.generation is currently 12, but the .status.conditions[x].observedGeneration is 9, the condition is out of date with respect to the current state of the instance.
                      format: int64
                      type: integer
                    reason:
                      description: reason contains a programmatic identifier indicating the reason for the condition's last transition. Producers of specific condition types may define expected values and meanings for this field, and whether the values are considered a guaranteed API. The value should be a CamelCase string. This field may not be empty.
                      type: string
                    status:
                      description: status of the condition, one of True, False, Unknown.
                      type: string
                    type:
                      description: type of condition in CamelCase or in foo.example.com/CamelCase.
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              lastObserved:
                description: When the operator last read this status from the brokers. Updated at least every five minutes while the operator runs and the brokers respond.
                format: date-time
                nullable: true
                type: string
              observedGeneration:
                description: Generation of the Tenant that this status describes.
                format: int64
                nullable: true
                type: integer
              prefix:
                description: The prefix, once the brokers have accepted it.
                nullable: true
                type: string
              quotas:
                description: The quotas that the brokers enforce.
                nullable: true
                properties:
                  connections:
                    description: Open client connections.
                    format: int64
                    nullable: true
                    type: integer
                  groups:
                    description: Groups.
                    format: int64
                    nullable: true
                    type: integer
                  partitions:
                    description: Partitions.
                    format: int64
                    nullable: true
                    type: integer
                  publishBytesPerSecond:
                    description: Bytes published per second.
                    format: int64
                    nullable: true
                    type: integer
                  readBytesPerSecond:
                    description: Bytes read per second.
                    format: int64
                    nullable: true
                    type: integer
                  storedBytes:
                    description: Bytes stored on all replicas together.
                    format: int64
                    nullable: true
                    type: integer
                type: object
              usage:
                description: What the tenant uses. Updated periodically.
                nullable: true
                properties:
                  connections:
                    description: Open client connections.
                    format: int64
                    nullable: true
                    type: integer
                  groups:
                    description: Groups.
                    format: int64
                    nullable: true
                    type: integer
                  partitions:
                    description: Partitions.
                    format: int64
                    nullable: true
                    type: integer
                  publishBytesPerSecond:
                    description: Bytes published per second.
                    format: int64
                    nullable: true
                    type: integer
                  readBytesPerSecond:
                    description: Bytes read per second.
                    format: int64
                    nullable: true
                    type: integer
                  storedBytes:
                    description: Bytes stored on all replicas together.
                    format: int64
                    nullable: true
                    type: integer
                type: object
            type: object
        title: Tenant
        type: object
        x-kubernetes-validations:
        - message: the name must be that of a namespace
          rule: size(self.metadata.name) <= 63 && !self.metadata.name.contains('.')
        - message: prefix cannot be changed, because topics cannot be renamed
          rule: '(has(self.spec.prefix) ? self.spec.prefix : self.metadata.name + ''.'') == (has(oldSelf.spec.prefix) ? oldSelf.spec.prefix : oldSelf.metadata.name + ''.'')'
    served: true
    storage: true
    subresources:
      status: {}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
  name: tenantusages.pubsub.dev
spec:
  group: pubsub.dev
  names:
    kind: TenantUsage
    plural: tenantusages
    shortNames:
    - psu
    singular: tenantusage
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.prefix
      name: Prefix
      type: string
    - jsonPath: .status.usage.partitions
      name: Partitions
      type: integer
    - jsonPath: .status.quotas.partitions
      name: Max-Partitions
      type: integer
    - jsonPath: .status.usage.storedBytes
      name: Bytes
      type: integer
    - jsonPath: .status.quotas.storedBytes
      name: Max-Bytes
      type: integer
    - jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - jsonPath: .status.conditions[?(@.type=="Ready")].reason
      name: Reason
      type: string
    - jsonPath: .status.lastObserved
      name: Observed
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: A read-only copy of a Tenant's status in its namespace, for the team, which may not read Tenants.
        properties:
          spec:
            description: 'Empty: the operator writes this object.'
            type: object
          status:
            description: The state of the tenant as the brokers report it.
            nullable: true
            properties:
              conditions:
                description: 'Ready: whether the brokers enforce the spec. QuotaReached: whether stored bytes, partitions, connections or groups are at their quota.'
                items:
                  description: Condition contains details for one aspect of the current state of this API Resource.
                  properties:
                    lastTransitionTime:
                      description: lastTransitionTime is the last time the condition transitioned from one status to another. This should be when the underlying condition changed.  If that is not known, then using the time when the API field changed is acceptable.
                      format: date-time
                      type: string
                    message:
                      description: message is a human readable message indicating details about the transition. This may be an empty string.
                      type: string
                    observedGeneration:
                      description: observedGeneration represents the .metadata.generation that the condition was set based upon. For instance, if .metadata.generation is currently 12, but the .status.conditions[x].observedGeneration is 9, the condition is out of date with respect to the current state of the instance.
                      format: int64
                      type: integer
                    reason:
                      description: reason contains a programmatic identifier indicating the reason for the condition's last transition. Producers of specific condition types may define expected values and meanings for this field, and whether the values are considered a guaranteed API. The value should be a CamelCase string. This field may not be empty.
                      type: string
                    status:
                      description: status of the condition, one of True, False, Unknown.
                      type: string
                    type:
                      description: type of condition in CamelCase or in foo.example.com/CamelCase.
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              lastObserved:
                description: When the operator last read this status from the brokers. Updated at least every five minutes while the operator runs and the brokers respond.
                format: date-time
                nullable: true
                type: string
              observedGeneration:
                description: Generation of the Tenant that this status describes.
                format: int64
                nullable: true
                type: integer
              prefix:
                description: The prefix, once the brokers have accepted it.
                nullable: true
                type: string
              quotas:
                description: The quotas that the brokers enforce.
                nullable: true
                properties:
                  connections:
                    description: Open client connections.
                    format: int64
                    nullable: true
                    type: integer
                  groups:
                    description: Groups.
                    format: int64
                    nullable: true
                    type: integer
                  partitions:
                    description: Partitions.
                    format: int64
                    nullable: true
                    type: integer
                  publishBytesPerSecond:
                    description: Bytes published per second.
                    format: int64
                    nullable: true
                    type: integer
                  readBytesPerSecond:
                    description: Bytes read per second.
                    format: int64
                    nullable: true
                    type: integer
                  storedBytes:
                    description: Bytes stored on all replicas together.
                    format: int64
                    nullable: true
                    type: integer
                type: object
              usage:
                description: What the tenant uses. Updated periodically.
                nullable: true
                properties:
                  connections:
                    description: Open client connections.
                    format: int64
                    nullable: true
                    type: integer
                  groups:
                    description: Groups.
                    format: int64
                    nullable: true
                    type: integer
                  partitions:
                    description: Partitions.
                    format: int64
                    nullable: true
                    type: integer
                  publishBytesPerSecond:
                    description: Bytes published per second.
                    format: int64
                    nullable: true
                    type: integer
                  readBytesPerSecond:
                    description: Bytes read per second.
                    format: int64
                    nullable: true
                    type: integer
                  storedBytes:
                    description: Bytes stored on all replicas together.
                    format: int64
                    nullable: true
                    type: integer
                type: object
            type: object
        required:
        - spec
        title: TenantUsage
        type: object
    served: true
    storage: true
