{{- include "pubsub.defaults" . -}}
{{- if and .Values.tls.enabled (not .Values.tls.existingSecret) -}}
{{- $name := include "pubsub.tlsSecret" . -}}
{{- $names := include "pubsub.tlsNames" . | fromYamlArray -}}
{{- $this := dict "root" . "component" "broker" -}}
{{- if .Values.tls.issuerRef.name -}}
{{- /* Values that --reuse-values kept from an older chart lack the setting. */ -}}
{{- if eq (toString .Values.tls.internalNames) "false" -}}
{{- $names = uniq .Values.tls.names -}}
{{- if not $names -}}
{{- fail "tls.internalNames is false, and tls.names is empty: list the host names that clients use" -}}
{{- end -}}
{{- end -}}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "pubsub.labels" $this | nindent 4 }}
spec:
  secretName: {{ $name }}
  {{- with .Values.tls.commonName }}
  {{- $names = append $names . | uniq }}
  commonName: {{ quote . }}
  {{- end }}
  dnsNames: {{- toYaml $names | nindent 4 }}
  privateKey: {rotationPolicy: Always}
  issuerRef: {{- toYaml .Values.tls.issuerRef | nindent 4 }}
{{- else -}}
{{- $known := lookup "v1" "Secret" .Release.Namespace $name -}}
{{- if not (include "pubsub.clusterAnswers" .) -}}
{{- fail "tls.enabled is true, and Helm cannot look up the existing certificate (helm template, Argo CD, a dry run without --dry-run=server): each rendering would generate a new one, which no client trusts. Set tls.issuerRef or tls.existingSecret" -}}
{{- end -}}
{{- $data := dig "data" dict $known -}}
{{- $caName := printf "%s-ca" $name -}}
{{- $ca := dig "data" dict (lookup "v1" "Secret" .Release.Namespace $caName) -}}
{{- $subject := printf "%s.%s" (include "pubsub.fullname" .) .Release.Namespace -}}
{{- /* In days. The operator's certificates.rs has the same numbers. */ -}}
{{- $lifetime := 3650 -}}
{{- $renewBefore := 1095 -}}
{{- $sign := false -}}
{{- if not (get $data "tls.key") -}}
{{- /* Clients still trust a CA that was kept. */ -}}
{{- if not (get $ca "tls.key") -}}
{{- $new := genCA $subject $lifetime -}}
{{- $ca = dict "tls.crt" (b64enc $new.Cert) "tls.key" (b64enc $new.Key) -}}
{{- end -}}
{{- $sign = true -}}
{{- else -}}
{{- /* Clients trust ca.crt, so no other CA may sign. */ -}}
{{- if ne (get $ca "tls.crt") (get $data "ca.crt") -}}{{- $ca = dict -}}{{- end -}}
{{- range .Values.tls.names -}}
{{- if not (include "pubsub.certificateCovers" (dict "certificate" (get $data "tls.crt" | b64dec) "name" .)) -}}
{{- if not $ca -}}
{{- fail (printf "tls.names has %s, but the certificate in Secret %s does not, and the key of its CA is not available to sign a new one (charts before 0.3.0 did not keep it). Either remove the name from tls.names, or replace the CA: run kubectl -n %s delete secret %s, repeat this upgrade, and give the new ca.crt to all clients, which reject the brokers until they have it. To distribute a CA before the brokers use it, set tls.issuerRef or tls.existingSecret instead" . $name $.Release.Namespace $name) -}}
{{- end -}}
{{- $sign = true -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- /* A renewed CA has the old key and subject, so that clients with the old ca.crt accept what it signs. */ -}}
{{- with get $ca "tls.crt" | b64dec -}}
{{- $keyId := include "pubsub.keyId" . -}}
{{- $isIssuer := or $sign (contains $keyId (include "pubsub.der" (get $data "tls.crt" | b64dec))) -}}
{{- if and $isIssuer (lt (int (include "pubsub.daysLeft" .)) $renewBefore) -}}
{{- $renewed := genCAWithKey $subject $lifetime (get $ca "tls.key" | b64dec) -}}
{{- /* Clients also match a CA by its key identifier, which Helm derives differently if it was built with Go 1.25 or newer. */ -}}
{{- if eq $keyId (include "pubsub.keyId" $renewed.Cert) -}}
{{- $ca = dict "tls.crt" (b64enc $renewed.Cert) "tls.key" (get $ca "tls.key") -}}
{{- $sign = true -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- if $sign -}}
{{- /* Brokers see only this certificate's expiry, so it must not be later than the CA's. */ -}}
{{- $days := int (include "pubsub.daysLeft" (get $ca "tls.crt" | b64dec)) -}}
{{- if lt $days 1 -}}
{{- fail (printf "the CA in Secret %s has expired or expires within a day, and this version of Helm cannot renew it. To replace it, run kubectl -n %s delete secret %s %s --ignore-not-found, repeat this upgrade, and give the new ca.crt to all clients" $caName .Release.Namespace $name $caName) -}}
{{- end -}}
{{- $certificate := genSignedCert (first $names) (list "127.0.0.1" "::1") $names $days (buildCustomCert (get $ca "tls.crt") (get $ca "tls.key")) -}}
{{- $data = dict "ca.crt" (get $ca "tls.crt") "tls.crt" (b64enc $certificate.Cert) "tls.key" (b64enc $certificate.Key) -}}
{{- end -}}
{{- /* The CA has its own Secret, so that no pod mounts its key. */ -}}
{{- range $secret, $content := dict $name $data $caName $ca }}
{{- if $content }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $secret }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "pubsub.labels" $this | nindent 4 }}
  annotations: {{- include "pubsub.keep" . | nindent 4 }}
type: kubernetes.io/tls
data: {{- toYaml $content | nindent 2 }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
