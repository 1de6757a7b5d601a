{{/* With broker.zoneFromNode, an init container reads the node's zone. Only that container gets a token for the API server.
The file is on the data volume, because an emptyDir would stop `kubectl drain`. */}}
{{- define "pubsub.zoneInit" -}}
initContainers:
  - name: zone
    image: {{ include "pubsub.image" . }}
    imagePullPolicy: {{ .Values.image.pullPolicy }}
    command: [/pubsub-operator, zone, --node=$(NODE_NAME), --file=/data/zone]
    env:
      - name: NODE_NAME
        valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
    resources: {{- toYaml .Values.broker.resources | nindent 6 }}
    securityContext: {{- include "pubsub.securityContext" . | nindent 6 }}
    volumeMounts:
      - {name: data, mountPath: /data}
      - {name: zone-token, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
{{- end -}}

{{- define "pubsub.zoneVolumes" -}}
- name: zone-token
  projected:
    sources:
      - serviceAccountToken: {path: token, expirationSeconds: 600}
      - configMap: {name: kube-root-ca.crt, items: [{key: ca.crt, path: ca.crt}]}
      - downwardAPI: {items: [{path: namespace, fieldRef: {fieldPath: metadata.namespace}}]}
{{- end -}}
