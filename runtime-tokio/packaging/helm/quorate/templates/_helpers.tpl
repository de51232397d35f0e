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
