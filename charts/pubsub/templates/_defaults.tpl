{{/*
Fills in the maps and lists that .Values lacks, so that templates can read any setting without a guard. They are missing when a user
sets them to null, and after `helm upgrade --reuse-values`, which replaces values.yaml with the values of the installed chart.
Templates cannot read values.yaml, so files/defaults.yaml is a copy of it.

Every template calls this first, because Helm does not document the order in which it renders them.
*/}}
{{- define "pubsub.defaults" -}}
{{- include "pubsub.fill" (dict "values" .Values "defaults" (.Files.Get "files/defaults.yaml" | fromYaml)) -}}
{{- end -}}

{{/* A scalar that is missing from an existing map stays missing: null is how users unset it. */}}
{{- define "pubsub.fill" -}}
{{- range $key, $default := .defaults -}}
{{- $value := index $.values $key -}}
{{- /* In these maps, null means "none" instead of "the defaults". */ -}}
{{- $removable := has $key (list "podSecurity" "resources" "labels") -}}
{{- if kindIs "invalid" $value -}}
{{- if has (kindOf $default) (list "map" "slice") -}}
{{- $_ := set $.values $key (ternary (dict) $default $removable) -}}
{{- end -}}
{{- else if and (kindIs "map" $default) (not $removable) -}}
{{- include "pubsub.fill" (dict "values" $value "defaults" $default) -}}
{{- end -}}
{{- end -}}
{{- end -}}
