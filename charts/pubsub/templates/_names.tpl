{{/* Names and labels. Selectors and labels come from one place, so that they can't drift apart. */}}

{{/* Names leave room for the longest suffix and for what Kubernetes adds to a StatefulSet's pods. */}}
{{- define "pubsub.fullname" -}}
{{- $name := default .Chart.Name .Values.nameOverride -}}
{{- if .Values.fullnameOverride -}}
{{- .Values.fullnameOverride | trunc 40 | trimSuffix "-" -}}
{{- else if contains $name .Release.Name -}}
{{- .Release.Name | trunc 40 | trimSuffix "-" -}}
{{- else -}}
{{- printf "%s-%s" .Release.Name $name | trunc 40 | trimSuffix "-" -}}
{{- end -}}
{{- end -}}

{{- define "pubsub.broker" -}}{{ include "pubsub.fullname" . }}-broker{{- end -}}
{{- define "pubsub.discovery" -}}{{ include "pubsub.fullname" . }}-discovery{{- end -}}
{{- define "pubsub.operator" -}}{{ include "pubsub.fullname" . }}-operator{{- end -}}

{{/* What a component's pods are selected by. Takes a dictionary of root and component. Never changes during a release's life. */}}
{{- define "pubsub.selector" -}}
app.kubernetes.io/name: {{ default .root.Chart.Name .root.Values.nameOverride | trunc 63 | trimSuffix "-" }}
app.kubernetes.io/instance: {{ .root.Release.Name }}
app.kubernetes.io/component: {{ .component }}
{{- end -}}

{{/* Labels of a component's objects. Takes a dictionary of root, component and perhaps more labels. Of two of one name the chart's own counts. */}}
{{- define "pubsub.labels" -}}
{{- $chart := printf "%s-%s" .root.Chart.Name .root.Chart.Version | replace "+" "_" | trunc 63 | trimSuffix "-" -}}
{{- $more := dict "app.kubernetes.io/part-of" "pubsub" "app.kubernetes.io/version" .root.Chart.AppVersion "app.kubernetes.io/managed-by" .root.Release.Service "helm.sh/chart" $chart -}}
{{ toYaml (merge (include "pubsub.selector" . | fromYaml) $more (default dict .labels) .root.Values.commonLabels) }}
{{- end -}}

{{/* Labels of a component's pods: without versions, so that a new chart alone restarts nothing. Takes root, component and podLabels. */}}
{{- define "pubsub.podLabels" -}}
{{ toYaml (merge (include "pubsub.selector" . | fromYaml) .podLabels .root.Values.commonLabels) }}
{{- end -}}

{{/* Annotations that stop Helm, Argo CD and Flux from deleting an object. kubectl has no such annotation. */}}
{{- define "pubsub.keep" -}}
helm.sh/resource-policy: keep
argocd.argoproj.io/sync-options: Prune=false,Delete=false
kustomize.toolkit.fluxcd.io/prune: disabled
{{- end -}}

{{/* The full name of a Service, or with a pod's name before it, of a pod. */}}
{{- define "pubsub.domain" -}}
{{ .root.Release.Namespace }}.svc.{{ .root.Values.clusterDomain }}
{{- end -}}

{{- define "pubsub.discoveryUrl" -}}
http://{{ include "pubsub.discovery" . }}.{{ include "pubsub.domain" (dict "root" .) }}:9090
{{- end -}}

{{- define "pubsub.clientUrl" -}}
{{ if .Values.tls.only }}https{{ else }}http{{ end }}://{{ include "pubsub.fullname" . }}.{{ include "pubsub.domain" (dict "root" .) }}:{{ .Values.broker.service.port }}
{{- end -}}

{{/* Where one broker is reached. Takes root and pod, a pod's name. */}}
{{- define "pubsub.podUrl" -}}
http://{{ .pod }}.{{ include "pubsub.broker" .root }}.{{ include "pubsub.domain" . }}:8080
{{- end -}}

{{- define "pubsub.loopback" -}}
{{ eq .Values.listenAddress "::" | ternary "[::1]" "127.0.0.1" }}
{{- end -}}

{{/* The end of a Service port in flow style. Takes the protocol, which may be empty. */}}
{{- define "pubsub.appProtocol" -}}
{{ with . }}, appProtocol: {{ quote . }}{{ end }}
{{- end -}}

{{- define "pubsub.image" -}}
{{- if .Values.image.digest -}}
{{ .Values.image.repository }}@{{ .Values.image.digest }}
{{- else -}}
{{ .Values.image.repository }}:{{ default .Chart.AppVersion .Values.image.tag }}
{{- end -}}
{{- end -}}

{{/* Whether the cluster can be asked for what is there; empty where it can't, as in `helm template` and in Argo CD. Every namespace has
this account, but one that the install is to create: who may do that may also look at other namespaces. */}}
{{- define "pubsub.clusterAnswers" -}}
{{- if lookup "v1" "ServiceAccount" .Release.Namespace "default" -}}true
{{- else if lookup "v1" "Namespace" "" "kube-system" -}}true
{{- end -}}
{{- end -}}

{{/* Whoever writes on or off without quotes means a truth value to YAML. Values of an older chart, kept by --reuse-values, have none. */}}
{{- define "pubsub.authMode" -}}
{{- $mode := kindIs "invalid" .Values.auth.mode | ternary "auto" (toString .Values.auth.mode) -}}
{{- get (dict "true" "on" "false" "off") $mode | default $mode -}}
{{- end -}}

{{- define "pubsub.tlsSecret" -}}
{{- default (printf "%s-tls" (include "pubsub.fullname" .)) .Values.tls.existingSecret -}}
{{- end -}}

{{/* By which names clients reach brokers: the Service, each pod, and this machine through a port-forward. */}}
{{- define "pubsub.tlsNames" -}}
{{- $domain := include "pubsub.domain" (dict "root" .) -}}
{{- $names := list "localhost" -}}
{{- range $service := list (include "pubsub.fullname" .) (printf "*.%s" (include "pubsub.broker" .)) -}}
{{- range $end := list $.Release.Namespace (printf "%s.svc" $.Release.Namespace) $domain -}}
{{- $names = append $names (printf "%s.%s" $service $end) -}}
{{- end -}}
{{- end -}}
{{ toYaml (concat (list (include "pubsub.fullname" .)) $names .Values.tls.names | uniq) }}
{{- end -}}

{{/* Whether a PEM certificate is valid for a host name; empty if not. Takes certificate and name. Helm cannot parse certificates, so
this searches the DER bytes for a dNSName: the tag 0x82, the length, the name. Templates cannot write a length above 127 as one byte. */}}
{{- define "pubsub.certificateCovers" -}}
{{- $der := include "pubsub.der" .certificate -}}
{{- range list .name (regexReplaceAll "^[^.]+" .name "*") -}}
{{- if contains (lt (len .) 128 | ternary (printf "\x82%c%s" (len .) .) .) $der -}}true{{- end -}}
{{- end -}}
{{- end -}}

{{- define "pubsub.clusterSecret" -}}
{{- default (printf "%s-cluster" (include "pubsub.fullname" .)) .Values.auth.existingSecret -}}
{{- end -}}

{{- define "pubsub.sqsSecret" -}}
{{- default (printf "%s-sqs" (include "pubsub.fullname" .)) .Values.sqs.existingSecret -}}
{{- end -}}
