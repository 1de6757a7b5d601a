{{- include "pubsub.defaults" . -}}
{{- if .Values.metrics.prometheusRule.enabled -}}
{{- $of := printf "namespace=%q, job=%q" .Release.Namespace (include "pubsub.broker" .) -}}
{{- $operator := printf "namespace=%q, job=%q" .Release.Namespace (include "pubsub.operator" .) -}}
{{- /* The expressions aggregate these away. Without them, Alertmanager would merge the alerts of two releases. */ -}}
{{- $release := printf "namespace: %q, release: %q" .Release.Namespace .Release.Name -}}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "pubsub.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "pubsub.labels" (dict "root" . "component" "broker" "labels" .Values.metrics.prometheusRule.labels) | nindent 4 }}
spec:
  groups:
    - name: pubsub
      rules:
        - alert: PubsubInvariantBroken
          expr: 'max by (pod, invariant) (pubsub_alarms_total{ {{- $of -}} }) > 0'
          for: 1m
          labels: {severity: critical, {{ $release -}} }
          annotations:
            summary: Broker {{ `{{ $labels.pod }}` }} detected a violation of invariant {{ `{{ $labels.invariant }}` }}
            description: This indicates a bug or diverged replicas. Preserve the volume for investigation.
            runbook: docs/operations/runbook.md#an-invariant-is-broken
        - alert: PubsubPartitionBelowMinIsr
          expr: 'max by (pod) (pubsub_partitions_below_min_isr{ {{- $of -}} }) > 0'
          for: 1m
          labels: {severity: critical, {{ $release -}} }
          annotations:
            summary: Partitions led by {{ `{{ $labels.pod }}` }} reject records
            description: They have fewer in-sync replicas than their minimum. Restart the brokers that hold the other replicas.
            runbook: docs/operations/runbook.md#publishes-fail
        - alert: PubsubPartitionWithoutLeader
          # The controller knows all partitions; the others may be behind it.
          expr: 'max(pubsub_partitions_without_leader{ {{- $of -}} } and on (pod) pubsub_is_controller{ {{- $of -}} } == 1) > 0'
          for: 1m
          labels: {severity: critical, {{ $release -}} }
          annotations:
            summary: Partitions have no leader
            description: All their in-sync replicas are down, so they cannot be written or read. Restart those brokers. GET /healthz/cluster on any broker lists the partitions.
            runbook: docs/operations/runbook.md#a-partition-has-no-leader
        - alert: PubsubNoController
          expr: '(sum(pubsub_is_controller{ {{- $of -}} }) or vector(0)) < 1'
          for: 1m
          labels: {severity: critical, {{ $release -}} }
          annotations:
            summary: The cluster has no controller
            description: Failed leaders are not replaced and topics cannot be changed. More than half of the voters must be running and able to reach each other.
            runbook: docs/operations/runbook.md#no-controller-or-more-than-one
        - alert: PubsubSeveralControllers
          expr: 'sum(pubsub_is_controller{ {{- $of -}} }) > 1'
          for: 2m
          labels: {severity: critical, {{ $release -}} }
          annotations:
            summary: More than one broker claims to be the controller
            description: Only the one with the highest epoch can make changes. Check the network between them.
            runbook: docs/operations/runbook.md#no-controller-or-more-than-one
        - alert: PubsubBrokerDown
          expr: 'up{ {{- $of -}} } == 0'
          for: 2m
          labels: {severity: warning, {{ $release -}} }
          annotations:
            summary: Broker {{ `{{ $labels.pod }}` }} is not responding
            description: Other brokers lead its partitions. Another failure may leave them without enough replicas.
            runbook: docs/operations/runbook.md#a-broker-is-missing
        - alert: PubsubBrokerMissing
          # A pod that is not there has no `up`. The controller knows whom it misses.
          expr: 'max(pubsub_brokers_down{ {{- $of -}} } and on (pod) pubsub_is_controller{ {{- $of -}} } == 1) > 0'
          for: 5m
          labels: {severity: warning, {{ $release -}} }
          annotations:
            summary: Brokers are missing
            description: Registered brokers have not returned. kubectl get pods and pubsub cluster status show which ones. Another failure may stop publishing.
            runbook: docs/operations/runbook.md#a-broker-is-missing
        - alert: PubsubBrokerFault
          expr: 'max by (broker, cause) (pubsub_broker_fault{ {{- $of }}, cause!="link_down"} and on (pod) pubsub_is_controller{ {{- $of -}} } == 1) > 0'
          for: 2m
          labels: {severity: warning, {{ $release -}} }
          annotations:
            summary: Broker {{ `{{ $labels.broker }}` }} has the fault {{ `{{ $labels.cause }}` }}
            description: The other brokers serve without it where they can. Its pod's ordinal is its id minus one.
            runbook: docs/operations/runbook.md#a-broker-is-slow-or-cut-off
        - alert: PubsubLinkDown
          expr: 'max by (broker, peer) (pubsub_broker_fault{ {{- $of }}, cause="link_down"} and on (pod) pubsub_is_controller{ {{- $of -}} } == 1) > 0'
          for: 2m
          labels: {severity: warning, {{ $release -}} }
          annotations:
            summary: The link between brokers {{ `{{ $labels.broker }}` }} and {{ `{{ $labels.peer }}` }} is down
            description: Check network policies and routes between their peer ports, in both directions.
            runbook: docs/operations/runbook.md#a-broker-is-slow-or-cut-off
        - alert: PubsubReplicaLostRecords
          expr: 'max by (broker) (pubsub_replica_losses_total{ {{- $of -}} }) > 0'
          for: 1m
          labels: {severity: warning, {{ $release -}} }
          annotations:
            summary: The disk of broker {{ `{{ $labels.broker }}` }} lost synced records
            description: They were copied again from another replica. The disk is failing, ignores syncs, or was restored from a snapshot.
            runbook: docs/operations/runbook.md#a-volume-is-lost-or-corrupt
        - alert: PubsubVolumeReplaced
          expr: 'max by (pod) (pubsub_quarantined_volumes{ {{- $of -}} }) > 0'
          for: 1m
          labels: {severity: warning, {{ $release -}} }
          annotations:
            summary: Broker {{ `{{ $labels.pod }}` }} replaced its corrupt data
            description: Check its disk, and delete the old files once the cluster is healthy.
            runbook: docs/operations/runbook.md#a-volume-is-lost-or-corrupt
        - alert: PubsubConnectionsRefused
          expr: 'max by (pod) (increase(pubsub_client_connections_refused_total{ {{- $of -}} }[5m])) > 0'
          for: 1m
          labels: {severity: warning, {{ $release -}} }
          annotations:
            summary: Broker {{ `{{ $labels.pod }}` }} refuses client connections
            description: It has reached its connection limit, which follows from its limit on open files.
            runbook: docs/operations/runbook.md#connections-are-refused
        - alert: PubsubVoteMissing
          expr: 'max(pubsub_brokers_without_vote{ {{- $of -}} } and on (pod) pubsub_is_controller{ {{- $of -}} } == 1) > 0'
          for: 5m
          labels: {severity: warning, {{ $release -}} }
          annotations:
            summary: A broker has not regained its vote
            description: Its volume was replaced or rolled back. Losing another voter may leave the cluster without a controller. GET /healthz/cluster names the broker.
            runbook: docs/operations/runbook.md#a-broker-has-no-vote
        - alert: PubsubVotersShareNode
          expr: 'max(pubsub_voters_sharing_node{ {{- $of -}} }) > 0'
          for: 15m
          labels: {severity: warning, {{ $release -}} }
          annotations:
            summary: Voters run on the same node
            description: If that node fails, the cluster loses several voters at once. GET /healthz/cluster names the node and the brokers.
            runbook: docs/operations/runbook.md#voters-share-a-node
        - alert: PubsubCertificateExpiring
          expr: 'max by (certificate) (pubsub_certificate_expiring{ {{- $of -}} }) > 0'
          for: 15m
          labels: {severity: warning, {{ $release -}} }
          annotations:
            summary: Certificate {{ `{{ $labels.certificate }}` }} expires soon or is not valid
            description: Clients cannot connect, or users cannot log in, once it has expired. GET /healthz/cluster gives the date.
            runbook: docs/operations/runbook.md#a-certificate-expires
        - alert: PubsubBrokerNotRegistered
          expr: 'max by (pod) (pubsub_registered{ {{- $of -}} }) < 1'
          for: 2m
          labels: {severity: warning, {{ $release -}} }
          annotations:
            summary: Broker {{ `{{ $labels.pod }}` }} is not registered with the controller
            description: It is running, but cannot reach the controller. Its log shows what it is waiting for.
            runbook: docs/operations/runbook.md#a-broker-is-missing
        - alert: PubsubFollowerBehind
          # Measured on the leader, which alone exports pubsub_isr_size. A busy partition always has records in flight, so the gap
          # must also exceed what arrives in one second.
          expr: >-
            min_over_time(max by (topic, partition) (pubsub_log_end{ {{- $of -}} } - pubsub_high_watermark and pubsub_isr_size)[5m:30s]) > 1000
            > max by (topic, partition) (deriv(pubsub_log_end{ {{- $of -}} }[5m]) and pubsub_isr_size)
          for: 1m
          labels: {severity: warning, {{ $release -}} }
          annotations:
            summary: A follower of {{ `{{ $labels.topic }}` }}/{{ `{{ $labels.partition }}` }} has been lagging for five minutes
            description: Consumers cannot read new records until this follower has replicated them.
            runbook: docs/operations/runbook.md#a-follower-is-behind
        - alert: PubsubPublishesFail
          expr: 'sum(rate(pubsub_publish_batches_total{ {{- $of }}, outcome!="acked"}[5m])) / sum(rate(pubsub_publish_batches_total{ {{- $of -}} }[5m])) > 0.05'
          for: 5m
          labels: {severity: warning, {{ $release -}} }
          annotations:
            summary: More than 5 % of published batches are not acknowledged
            description: The outcome label of pubsub_publish_batches_total shows whether they were rejected or their result is unknown.
            runbook: docs/operations/runbook.md#publishes-fail
        - alert: PubsubGroupBehind
          # No less than a quarter of an hour before, and that for as long: consumers that catch up are left alone, and so are paused groups.
          expr: '(max by (group, topic) (pubsub_group_lag{ {{- $of -}} }) >= max by (group, topic) (pubsub_group_lag{ {{- $of -}} } offset 15m)) > 0 unless on (group, topic) pubsub_group_paused{ {{- $of -}} } == 1'
          for: 15m
          labels: {severity: warning, {{ $release -}} }
          annotations:
            summary: Group {{ `{{ $labels.group }}` }} is not catching up with {{ `{{ $labels.topic }}` }}
            description: Records arrive faster than the group processes them, or it has no consumers. pubsub group describe shows the lag of each partition; pubsub group delete removes an unused group.
            runbook: docs/operations/runbook.md#a-group-does-not-catch-up
        - alert: PubsubDeadLettersPending
          # The range bridges the time in which a new coordinator counts them again.
          expr: 'max by (group, topic) (last_over_time(pubsub_group_pending_dead_letters{ {{- $of -}} }[5m])) > 0'
          for: 15m
          labels: {severity: warning, {{ $release -}} }
          annotations:
            summary: Jobs of {{ `{{ $labels.topic }}` }} have failed permanently in group {{ `{{ $labels.group }}` }}
            description: They do not run again until someone redrives them. pubsub group dead-letters lists them with their reasons.
            runbook: docs/operations/runbook.md#dead-letters-are-pending
        - alert: PubsubTransactionStuck
          # The same offset as 15 minutes ago, by default the longest timeout of a transaction. Only the leader exports it, and only while one is open.
          expr: 'max by (topic, partition) (pubsub_last_stable_offset{ {{- $of -}} }) == max by (topic, partition) (pubsub_last_stable_offset{ {{- $of -}} } offset 15m)'
          for: 2m
          labels: {severity: warning, {{ $release -}} }
          annotations:
            summary: A transaction has blocked {{ `{{ $labels.topic }}` }}/{{ `{{ $labels.partition }}` }} for over 15 minutes
            description: Consumers of committed records cannot read past it. pubsub transaction list shows the transaction.
            runbook: docs/operations/runbook.md#a-transaction-is-stuck
        - alert: PubsubVolumeNearlyFull
          # Twice what publishes are refused at, so that there is time to enlarge it.
          expr: 'min by (pod) (pubsub_store_free_bytes{ {{- $of -}} } - 2 * pubsub_store_free_bytes_min{ {{- $of -}} }) < 0'
          for: 5m
          labels: {severity: warning, {{ $release -}} }
          annotations:
            summary: The volume of {{ `{{ $labels.pod }}` }} is nearly full
            description: Publishes will be rejected when it is full. Set a retention on topics, or enlarge the volume.
            runbook: docs/operations/runbook.md#the-disk-is-full
        - alert: PubsubTenantStorageNearQuota
          # Every broker exports the usage of the whole cluster.
          expr: 'max by (tenant) (pubsub_tenant_usage{ {{- $of }}, quota="stored_bytes"} / pubsub_tenant_quota{ {{- $of }}, quota="stored_bytes"}) > 0.9'
          for: 10m
          labels: {severity: warning, {{ $release -}} }
          annotations:
            summary: Tenant {{ `{{ $labels.tenant }}` }} has used more than 90 % of its storage quota
            description: Publishes to its topics will be rejected at the quota. Set a retention, delete topics, or raise the quota.
            runbook: docs/operations/runbook.md#a-tenant-is-near-its-storage-quota
        - alert: PubsubTenantNearQuota
          expr: 'max by (tenant, quota) (pubsub_tenant_usage{ {{- $of }}, quota=~"partitions|groups|connections"} / pubsub_tenant_quota{ {{- $of -}} }) > 0.9'
          for: 10m
          labels: {severity: warning, {{ $release -}} }
          annotations:
            summary: Tenant {{ `{{ $labels.tenant }}` }} has used more than 90 % of its quota on {{ `{{ $labels.quota }}` }}
            description: At the quota, the tenant cannot add any more. Remove unused ones, or raise the quota.
            runbook: docs/operations/runbook.md#a-tenant-is-near-another-quota
        - alert: PubsubPoolNearlyFull
          # The recommended pool_percent is 80, so the threshold is below that.
          # Idle producers and transactional ids are forgotten to make room, so their pools can be full in healthy use.
          expr: 'max by (pod, pool) (pubsub_pool_usage{ {{- $of }}, pool!~"idempotent_producers|transactional_ids"} / pubsub_pool_limit{ {{- $of -}} } or label_replace(pubsub_client_connections{ {{- $of -}} } / pubsub_client_connections_max{ {{- $of -}} }, "pool", "connections", "", "")) > 0.75'
          for: 10m
          labels: {severity: warning, {{ $release -}} }
          annotations:
            summary: The pool {{ `{{ $labels.pool }}` }} on {{ `{{ $labels.pod }}` }} is more than 75 % full
            description: All tenants share this pool. Requests that need more of it will be refused or slowed down.
            runbook: docs/operations/runbook.md#a-pool-is-nearly-full
        - alert: PubsubRebalanceWaiting
          expr: 'min(pubsub_rebalance_waiting{ {{- $of -}} }) > 0'
          for: 1h
          labels: {severity: warning, {{ $release -}} }
          annotations:
            summary: A rebalance has been waiting for an hour
            description: Replicas move only while the cluster is healthy. pubsub cluster rebalance --dry-run shows what it waits for.
            runbook: docs/operations/runbook.md#a-rebalance-is-waiting
        {{- $mirrorAge := .Values.mirror.staleAfter | default "5m" }}
        - alert: PubsubMirrorStale
          # The minimum ignores a broker that has old metadata.
          expr: 'min by (topic) (pubsub_mirror_snapshot_age_seconds{ {{- $of -}} }) > {{ include "pubsub.seconds" $mirrorAge }}'
          for: 1m
          labels: {severity: warning, {{ $release -}} }
          annotations:
            summary: Mirror {{ `{{ $labels.topic }}` }} has had no complete snapshot for {{ $mirrorAge }}
            description: A forced promotion could lose everything since the last one. pubsub mirror status shows why.
            runbook: docs/operations/runbook.md#a-mirror-is-stale
        - alert: PubsubMirrorMissedRecords
          expr: 'max by (topic) (increase(pubsub_mirror_expired_records_total{ {{- $of -}} }[1h])) > 0'
          for: 1m
          labels: {severity: warning, {{ $release -}} }
          annotations:
            summary: The source of mirror {{ `{{ $labels.topic }}` }} deleted records before they were copied
            description: The mirror lacks these records. Raise the source's retention, or find out why the mirror fell behind.
            runbook: docs/operations/runbook.md#a-mirror-missed-records
        {{- if .Values.backup.schedule }}
        {{- $age := .Values.backup.staleAfter | default "26h" }}
        {{- $stale := include "pubsub.seconds" $age }}
        - alert: PubsubBackupStale
          expr: 'time() - (max(pubsub_backup_last_success_timestamp_seconds{ {{- $of -}} }) > 0) > {{ $stale }}'
          for: 5m
          labels: {severity: warning, {{ $release -}} }
          annotations:
            summary: The last successful backup is older than {{ $age }}
            description: The log of the latest backup Job shows why it failed.
            runbook: docs/operations/backup.md#a-scheduled-backup-fails
        - alert: PubsubBackupMissing
          expr: 'max(pubsub_backup_last_success_timestamp_seconds{ {{- $of -}} }) == 0'
          for: {{ $stale }}s
          labels: {severity: warning, {{ $release -}} }
          annotations:
            summary: No scheduled backup has ever succeeded
            description: The log of the latest backup Job shows why it failed.
            runbook: docs/operations/backup.md#a-scheduled-backup-fails
        {{- end }}
        {{- if .Values.operator.enabled }}
        - alert: PubsubOperatorIdle
          expr: '(max(pubsub_operator_leading{ {{- $operator -}} }) or vector(0)) < 1'
          for: 5m
          labels: {severity: warning, {{ $release -}} }
          annotations:
            summary: No operator holds the Lease
            description: Existing topics keep working, but changes to Topic objects are not applied.
            runbook: docs/operations/runbook.md#no-operator-is-active
        - alert: PubsubTopicNotReady
          expr: 'max(pubsub_operator_topics{ {{- $operator }}, ready!="True"}) > 0'
          for: 10m
          labels: {severity: warning, {{ $release -}} }
          annotations:
            summary: Topic objects are not ready
            description: kubectl get topics --all-namespaces shows which ones, and why.
            runbook: docs/operations/runbook.md#a-topic-is-not-ready
        - alert: PubsubScalingBlocked
          expr: 'max(pubsub_operator_scaling_blocked{ {{- $operator -}} }) > 0'
          for: 15m
          labels: {severity: warning, {{ $release -}} }
          annotations:
            summary: The operator cannot reach the wanted number of brokers or volume size
            description: kubectl describe configmap {{ include "pubsub.broker" . }}-status shows why.
            runbook: docs/operations/runbook.md#scaling-is-blocked
        {{- end }}
{{- end }}
