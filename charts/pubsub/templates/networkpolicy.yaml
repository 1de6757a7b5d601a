{{- include "pubsub.defaults" . -}}
{{- if .Values.networkPolicy.enabled -}}
{{- $broker := dict "root" . "component" "broker" -}}
{{- $discovery := dict "root" . "component" "discovery" -}}
{{- /* Ports are numbers, because OpenShift treats a name as every port. Istio's ambient mode tunnels all of them through one. */ -}}
{{- $tunnel := empty .Values.networkPolicy.istioAmbient | ternary "" ", {port: 15008}" -}}
{{- $scraped := or .Values.metrics.serviceMonitor.enabled .Values.networkPolicy.metricsFrom -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "pubsub.broker" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "pubsub.labels" $broker | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "pubsub.selector" $broker | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # Election, heartbeats, replication, and what discovery pushes.
    - ports: [{port: 5000}{{ $tunnel }}]
      from:
        - podSelector:
            matchLabels: {{- include "pubsub.selector" $broker | nindent 14 }}
        - podSelector:
            matchLabels: {{- include "pubsub.selector" $discovery | nindent 14 }}
    # The API. It can't be told apart from managing topics.
    - ports: [{port: 8080}, {port: 8090}{{ if .Values.kafka.enabled }}, {port: 9092}{{ end }}{{ if .Values.kafka.outside.enabled }}, {port: 9095}{{ end }}{{ $tunnel }}]
      {{- with .Values.networkPolicy.clientsFrom }}
      from:
        # Brokers pass requests on, the operator manages topics, and tests do as clients do.
        {{- range compact (list "broker" "operator" "test" (empty $.Values.backup.schedule | ternary "" "backup") (empty $.Values.mirror.source | ternary "" "mirror")) }}
        - podSelector:
            matchLabels: {{- include "pubsub.selector" (dict "root" $ "component" .) | nindent 14 }}
        {{- end }}
        {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- if $scraped }}
    - ports: [{port: 8090}{{ $tunnel }}]
      {{- with .Values.networkPolicy.metricsFrom }}
      from: {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- end }}
    {{- include "pubsub.ambientProbes" . }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "pubsub.discovery" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "pubsub.labels" $discovery | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "pubsub.selector" $discovery | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 9090}{{ $tunnel }}]
      from:
        - podSelector:
            matchLabels: {{- include "pubsub.selector" $broker | nindent 14 }}
    {{- if $scraped }}
    - ports: [{port: 8090}{{ $tunnel }}]
      {{- with .Values.networkPolicy.metricsFrom }}
      from: {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- end }}
    {{- include "pubsub.ambientProbes" . }}
{{- if .Values.operator.enabled }}
{{- $operator := dict "root" . "component" "operator" }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "pubsub.operator" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "pubsub.labels" $operator | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "pubsub.selector" $operator | nindent 6 }}
  policyTypes: [Ingress]
  {{- /* No rules admit nothing. Kubernetes does not store an empty list, so every apply would count it as a change. */}}
  {{- if or $scraped $tunnel }}
  ingress:
    {{- if $scraped }}
    - ports: [{port: 8090}{{ $tunnel }}]
      {{- with .Values.networkPolicy.metricsFrom }}
      from: {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- end }}
    {{- include "pubsub.ambientProbes" . }}
  {{- end }}
{{- end }}
{{- end }}

{{- define "pubsub.ambientProbes" }}
{{- if .Values.networkPolicy.istioAmbient }}
    # Istio gives the kubelet's probes these source addresses.
    - from:
        - ipBlock: {cidr: 169.254.7.127/32}
        - ipBlock: {cidr: "fd16:9254:7127:1337:ffff:ffff:ffff:ffff/128"}
{{- end }}
{{- end }}
