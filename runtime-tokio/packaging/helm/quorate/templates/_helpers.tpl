{{/* Kubernetes appends up to 11 characters to a StatefulSet's name, in a label of at most 63. */}}
{{- define "quorate.name" -}}
{{- ternary .Release.Name (printf "%s-quorate" .Release.Name) (contains "quorate" .Release.Name) | trunc 52 | trimSuffix "-" -}}
{{- end }}

{{- define "quorate.selector" -}}
app.kubernetes.io/name: quorate
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "quorate.labels" -}}
{{ include "quorate.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end }}

{{/* Not toToml, which writes integers as floats. These JSON values are valid TOML. */}}
{{- define "quorate.settings" -}}
{{- range $name, $value := .Values.settings }}
{{- printf "%s = %s\n" $name (toJson $value) }}
{{- end }}
{{- end }}

{{/*
Deleting the pods of voters can cost the quorum. A removed voter is not ready, and the label tells it from one that is down.
The label is deleted with its pod. `kubectl scale` works too, but Helm 4 then refuses the next change of replicas.
*/}}
{{- define "quorate.checkShrink" -}}
{{- $name := include "quorate.name" . }}
{{- $current := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "replicas" 0 | int }}
{{- range untilStep (int .Values.replicas) $current 1 }}
{{- $last := printf "%s-%d" $name . }}
{{- $pod := lookup "v1" "Pod" $.Release.Namespace $last }}
{{- if ne (dig "metadata" "labels" "quorate-removed" "" $pod) "true" }}
{{- fail (printf "replicas cannot be lowered until you have run `quorate cluster remove %s` on %s-0, and `kubectl label pod %s quorate-removed=true`" $last $name $last) }}
{{- end }}
{{- range dig "status" "conditions" list $pod }}
{{- if and (eq .type "Ready") (eq .status "True") }}
{{- fail (printf "replicas cannot be lowered while %s is ready: run `quorate cluster remove %s` on %s-0, and wait a few seconds" $last $last $name) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
