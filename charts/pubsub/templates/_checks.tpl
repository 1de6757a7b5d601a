{{/* What the schema can't say: settings that do not go together. Each message says what to do. */}}

{{/* How many brokers found the cluster. Later upgrades never lower it: see UPGRADING.md. */}}
{{- define "pubsub.founders" -}}
{{- $replicas := int .Values.broker.replicaCount -}}
{{- $installed := int (include "pubsub.foundersInstalled" .) -}}
{{- if kindIs "invalid" .Values.broker.founders -}}
{{- $wanted := ternary (default 3 $installed) (min 3 $replicas) (eq $replicas 0) -}}
{{- max $installed $wanted -}}
{{- else -}}
{{- int .Values.broker.founders -}}
{{- end -}}
{{- end -}}

{{/* How many founded the cluster that is installed; 0 if there is none, or if the API server is not asked. */}}
{{- define "pubsub.foundersInstalled" -}}
{{- $found := lookup "apps/v1" "Deployment" .Release.Namespace (include "pubsub.discovery" .) -}}
{{- if $found -}}
{{- int (default "0" (index (default (dict) $found.metadata.annotations) "pubsub.dev/founders")) -}}
{{- else -}}0{{- end -}}
{{- end -}}

{{- define "pubsub.checkFounders" -}}
{{- $replicas := int .Values.broker.replicaCount -}}
{{- $installed := int (include "pubsub.foundersInstalled" .) -}}
{{- $founders := int (include "pubsub.founders" .) -}}
{{- if lt $founders $installed -}}
{{- fail (printf "broker.founders is %d, but this cluster was created with %d voters: remove broker.founders, or set it to %d" $founders $installed $installed) -}}
{{- end -}}
{{- $new := and (eq $installed 0) .Release.IsInstall -}}
{{- $growing := and (gt $installed 0) (gt $founders $installed) -}}
{{- if and (or $new $growing) (gt $founders $replicas) (gt $replicas 0) -}}
{{- $why := $new | ternary "a new cluster starts only when that many brokers are running" "voters are added only when all of them run, and their number can never be lowered again" -}}
{{- fail (printf "broker.founders is %d, but broker.replicaCount is %d: %s; lower broker.founders or raise broker.replicaCount" $founders $replicas $why) -}}
{{- end -}}
{{- if and (gt $replicas 0) (le (mul 2 $replicas) $installed) -}}
{{- fail (printf "broker.replicaCount is %d, but this cluster has %d voters, and electing a controller requires more than half of them; use %d or more" $replicas $installed (add 1 (div $installed 2))) -}}
{{- end -}}
{{- end -}}

{{/* No template can see whether a broker was drained, so an upgrade removes only pods that are annotated as such. The annotation ends
with the pod, and cannot permit a later removal. All brokers may be stopped. */}}
{{- define "pubsub.checkScaled" -}}
{{- $name := include "pubsub.broker" . -}}
{{- $replicas := int .Values.broker.replicaCount -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- $there := int .spec.replicas -}}
{{- $holding := list -}}
{{- range untilStep (gt $replicas 0 | ternary $replicas $there) $there 1 -}}
{{- $pod := printf "%s-%d" $name . -}}
{{- if ne (dig "metadata" "annotations" "pubsub.dev/drained" "" (lookup "v1" "Pod" $.Release.Namespace $pod)) "true" -}}
{{- $holding = append $holding $pod -}}
{{- end -}}
{{- end -}}
{{- if $holding -}}
{{- fail (printf "broker.replicaCount is %d, but %s has %d brokers, and the records on the removed ones would be lost: set broker.replicaCount=%d. To scale down, set broker.managed=true; or drain the highest brokers (pubsub cluster drain %d --wait), run kubectl -n %s annotate pod %s pubsub.dev/drained=true, and repeat this upgrade" $replicas $name $there $there $there $.Release.Namespace (join " " $holding)) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* While all brokers are stopped, only their claims show how many there were. */}}
{{- define "pubsub.checkRestarted" -}}
{{- $name := include "pubsub.broker" . -}}
{{- $replicas := int .Values.broker.replicaCount -}}
{{- $running := int (dig "spec" "replicas" 0 (lookup "apps/v1" "StatefulSet" .Release.Namespace $name)) -}}
{{- if and (gt $replicas 0) (eq $running 0) .Values.persistence.enabled -}}
{{- $left := list -}}
{{- range $offset := until 100 -}}
{{- if eq $offset (len $left) -}}
{{- with lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "data-%s-%d" $name (add $replicas $offset)) -}}
{{- if not .metadata.deletionTimestamp -}}{{- $left = append $left .metadata.name -}}{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- if $left -}}
{{- fail (printf "broker.replicaCount is %d, but more brokers of %s have a volume, and their records would be missing: set broker.replicaCount=%d, and scale down once they run. If those brokers were drained, run kubectl -n %s delete pvc %s instead" $replicas $name (add $replicas (len $left)) .Release.Namespace (join " " $left)) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* A rolling update takes working brokers away, whatever is missing already. Where none is ready there is nothing to take. */}}
{{- define "pubsub.checkReady" -}}
{{- $name := include "pubsub.broker" . -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- $there := int .spec.replicas -}}
{{- $ready := int (dig "status" "readyReplicas" 0 .) -}}
{{- /* Helm carries values over to later upgrades, so the permission expires: true counts only if the previous upgrade did not have
it, and a number counts only for that revision. */ -}}
{{- $given := $.Values.broker.upgradeWhileMissing | default false -}}
{{- $used := hasKey (dig "metadata" "annotations" dict .) "pubsub.dev/upgrade-while-missing" -}}
{{- $allowed := kindIs "bool" $given | ternary (and $given (not $used)) (eq (int $given) $.Release.Revision) -}}
{{- if and (gt $ready 0) (lt $ready $there) (gt (int $.Values.broker.replicaCount) 0) (not $allowed) -}}
{{- $again := printf "%d (the revision of this upgrade; true applies to one upgrade only, and an earlier one used it)" $.Release.Revision -}}
{{- fail (printf "%d of the %d brokers of %s are ready, and an upgrade would stop more of them: wait until all are ready (kubectl -n %s get pods), or set broker.upgradeWhileMissing=%s if this upgrade repairs them" $ready $there $name $.Release.Namespace (ternary $again "true" $used)) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Kubernetes refuses changes of a StatefulSet's claims, and its error does not say which setting is meant. */}}
{{- define "pubsub.checkClaims" -}}
{{- $name := include "pubsub.broker" . -}}
{{- $wanted := .Values.persistence -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- $claim := first (dig "spec" "volumeClaimTemplates" list .) | default dict -}}
{{- $there := dict "enabled" (not (empty $claim)) -}}
{{- if and $claim $wanted.enabled -}}
{{- $size := dig "spec" "resources" "requests" "storage" "" $claim -}}
{{- if ne (include "pubsub.amount" $size) (include "pubsub.amount" $wanted.size) -}}{{- $_ := set $there "size" $size -}}{{- end -}}
{{- $_ := set $there "storageClass" (dig "spec" "storageClassName" "" $claim) -}}
{{- $_ := set $there "accessMode" (first (dig "spec" "accessModes" list $claim)) -}}
{{- $_ := set $there "annotations" (dig "metadata" "annotations" dict $claim) -}}
{{- end -}}
{{- range $setting, $value := $there -}}
{{- $now := get $wanted $setting -}}
{{- if ne (toJson $value) (toJson $now) -}}
{{- fail (printf "persistence.%s is %s, but the volumes of %s were created with %s, and Kubernetes cannot change a StatefulSet's claim template: restore the old value. To change it, set broker.managed=true, or first follow UPGRADING.md under \"A larger volume\": resize the claims if the size changes, then run kubectl -n %s delete statefulset %s --cascade=orphan, which leaves the brokers running" $setting (toJson $now) $name (toJson $value) $.Release.Namespace $name) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* An amount such as 512Mi, 250m or 0.5 as a number. */}}
{{- define "pubsub.amount" -}}
{{- $unit := regexFind "[A-Za-z]*$" (toString .) -}}
{{- $units := dict "" 1.0 "n" 1e-9 "u" 1e-6 "m" 1e-3 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "E" 1e18 "Ki" 1024.0 "Mi" 1048576.0 "Gi" 1073741824.0 "Ti" 1099511627776.0 "Pi" 1125899906842624.0 "Ei" 1152921504606846976.0 -}}
{{- mulf (trimSuffix $unit (toString .) | float64) (get $units $unit) -}}
{{- end -}}

{{- define "pubsub.checkResources" -}}
{{- range $component := list "broker" "discovery" "operator" -}}
{{- $resources := (get $.Values $component).resources | default dict -}}
{{- range $bound := list "requests" "limits" -}}
{{- range $name, $amount := get $resources $bound | default dict -}}
{{- if not (regexMatch "^[0-9]+([.][0-9]+)?([eE][+-]?[0-9]+|[numkMGTPE]|[KMGTPE]i)?$" (toString $amount)) -}}
{{- fail (printf "%s.resources.%s.%s is %v, which is not a valid quantity: use a number with an optional unit, such as 512Mi or 2Gi for memory and 250m for CPU" $component $bound $name $amount) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- range $name, $limit := $resources.limits -}}
{{- $request := get (default dict $resources.requests) $name -}}
{{- if and $request (gt (include "pubsub.amount" $request | float64) (include "pubsub.amount" $limit | float64)) -}}
{{- fail (printf "%s.resources.requests.%s is %v, above its limit of %v: raise %s.resources.limits.%s too" $component $name $request $limit $component $name) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Two operators that look after one Topic take turns in writing it. Only the release's own namespace is searched for another one: whoever installs it need not have the right to look into others. */}}
{{- define "pubsub.checkOperators" -}}
{{- $watched := include "pubsub.watched" . | fromYamlArray -}}
{{- range (lookup "apps/v1" "Deployment" .Release.Namespace "").items -}}
{{- $other := .metadata.name -}}
{{- if ne $other (include "pubsub.operator" $) -}}
{{- range include "pubsub.watchedBy" . | fromYamlArray -}}
{{- if and $watched (or (has . $watched) (has "all" $watched) (eq . "all")) -}}
{{- fail (printf "operator.watch overlaps with the namespaces that %s watches (%s): two operators would overwrite each other's changes; list other namespaces, or set operator.enabled=false for one of the releases" $other .) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* The brokers would start with the copied keys, so a forgotten value would turn encryption off unnoticed. */}}
{{- define "pubsub.checkEncryption" -}}
{{- $name := include "pubsub.broker" . -}}
{{- $used := dig "data" "keySecret" "" (lookup "v1" "ConfigMap" .Release.Namespace $name) -}}
{{- if and $used (not (include "pubsub.hasKeys" .)) (lookup "v1" "Secret" .Release.Namespace (printf "%s-rollback-keys" $name)) -}}
{{- fail (printf "encryption.existingSecret is empty, but the brokers encrypt their records: set encryption.existingSecret=%s. To store new records unencrypted, roll back, or pass the keys as PUBSUB_STORAGE_KEYS_OLD in broker.extraEnv" $used) -}}
{{- end -}}
{{- end -}}

{{- define "pubsub.checks" -}}
{{- include "pubsub.checkEncryption" . -}}
{{- include "pubsub.checkFounders" . -}}
{{- include "pubsub.checkResources" . -}}
{{- if .Values.broker.managed -}}
{{- include "pubsub.checkManaged" . -}}
{{- else -}}
{{- include "pubsub.checkScaled" . -}}
{{- include "pubsub.checkRestarted" . -}}
{{- include "pubsub.checkClaims" . -}}
{{- if .Values.broker.replaceStrandedVolumesAfter -}}
{{- fail "broker.replaceStrandedVolumesAfter is set, but only the operator replaces volumes: set broker.managed=true too" -}}
{{- end -}}
{{- end -}}
{{- /* An operator that was installed with this Deployment holds an unsafe rollout itself, and a correction must reach it. */ -}}
{{- if not (and .Values.broker.managed (lookup "apps/v1" "Deployment" .Release.Namespace (printf "%s-rollout" (include "pubsub.broker" .)))) -}}
{{- include "pubsub.checkReady" . -}}
{{- end -}}
{{- include "pubsub.checkOperators" . -}}
{{- if and .Values.tls.only (not .Values.tls.enabled) -}}
{{- fail "tls.only is true, but tls.enabled is not: no client could connect" -}}
{{- end -}}
{{- range $setting, $service := dict "broker.service" .Values.broker.service "kafka.outside.service" .Values.kafka.outside.service -}}
{{- if and $service.loadBalancerSourceRanges (ne (toString $service.type) "LoadBalancer") -}}
{{- fail (printf "%s.loadBalancerSourceRanges is set, but only a load balancer enforces it: set %s.type=LoadBalancer, or remove the ranges" $setting $setting) -}}
{{- end -}}
{{- end -}}
{{- if and .Values.ingress.enabled (not .Values.ingress.hosts) -}}
{{- fail "ingress.enabled is true, but ingress.hosts is empty: list the host names that clients use" -}}
{{- end -}}
{{- if and .Values.metrics.prometheusRule.enabled (not .Values.metrics.serviceMonitor.enabled) -}}
{{- fail "metrics.prometheusRule.enabled is true, but the metrics are not scraped, so some alerts would fire permanently: set metrics.serviceMonitor.enabled=true too" -}}
{{- end -}}
{{- if and (not .Values.persistence.enabled) (not .Values.persistence.acceptDataLoss) -}}
{{- fail "persistence.enabled is false: a broker loses its records when its pod is deleted. Set persistence.acceptDataLoss=true to accept that, or enable persistence" -}}
{{- end -}}
{{- if and .Values.topics (not (include "pubsub.watchesOwn" .)) -}}
{{- $why := .Values.operator.enabled | ternary "operator.watch does not include the release namespace" "operator.enabled is false" -}}
{{- fail (printf "topics lists Topic objects, but %s: these topics would never be created" $why) -}}
{{- end -}}
{{- range .Values.topics -}}
{{- $spec := default (dict) .spec -}}
{{- if and $spec.replicationFactor $spec.minInSyncReplicas (gt (int $spec.minInSyncReplicas) (int $spec.replicationFactor)) -}}
{{- fail (printf "topics: %s has minInSyncReplicas %d above its replicationFactor %d: no publish could ever be acknowledged" .name (int $spec.minInSyncReplicas) (int $spec.replicationFactor)) -}}
{{- end -}}
{{- end -}}
{{- if le (int .Values.broker.terminationGracePeriodSeconds) (add 6 (int .Values.broker.preStopSleepSeconds)) -}}
{{- fail (printf "broker.terminationGracePeriodSeconds is %d: a broker takes up to 6 s after broker.preStopSleepSeconds (%d) to shut down; increase the grace period" (int .Values.broker.terminationGracePeriodSeconds) (int .Values.broker.preStopSleepSeconds)) -}}
{{- end -}}
{{- end -}}
