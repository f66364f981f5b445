{{/* The pods of earlier charts read their settings from a ConfigMap. It stays during the upgrade that replaces them. */}}
{{- $name := include "assay.name" . }}
{{- $gateways := lookup "apps/v1" "Deployment" .Release.Namespace (printf "%s-gateway" $name) }}
{{- $volumes := dig "spec" "template" "spec" "volumes" list $gateways }}
{{- range $volumes }}
{{- if and (eq .name "config") .configMap }}
apiVersion: v1
kind: ConfigMap
metadata: {{- include "assay.metadata" (dict "root" $ "part" "config") | nindent 2 }}
data: {{ omit (dig "data" dict (lookup "v1" "ConfigMap" $.Release.Namespace .configMap.name)) "weights.toml" | toJson }}
{{- end }}
{{- end }}
