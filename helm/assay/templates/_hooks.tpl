{{/*
The pods of hooks, whose containers run one command of `assay` each. The templates take (dict "root" $ "settings" MAP
"containers" LIST "files" FILES "isClient" BOOL):
- MAP is `weights` or `test` of the values
- a container has "name", "command", "args" and "env"
- FILES has texts by their name in /etc/assay/config
- a client gets the flags for the gateways, and the variables of MAP
*/}}

{{/* The annotations with the files. */}}
{{- define "assay.hook.annotations" -}}
{{- range $index, $file := keys .files | sortAlpha }}
assay.dev/file-{{ $index }}: {{ get $.files $file | toJson }}
{{- end }}
{{- end }}

{{/* The spec. The pod may run where gateways do, unless its own podSpec says otherwise. */}}
{{- define "assay.hook.spec" -}}
{{- $inherited := pick .root.Values.gateway.podSpec "nodeSelector" "tolerations" "imagePullSecrets" "securityContext" "serviceAccountName" }}
{{- $pod := mustMergeOverwrite (deepCopy $inherited) (.settings.podSpec | default dict) }}
{{- include "assay.over" (dict "spec" (include "assay.hook.own" .) "pod" $pod) }}
{{- end }}

{{- define "assay.hook.own" -}}
{{- $root := .root -}}
{{- $secret := .isClient | ternary (include "assay.gateway.tls" $root) "" -}}
{{ include "assay.pod" $root }}
restartPolicy: Never
containers:
  {{- range .containers }}
  - name: {{ .name | quote }}
    image: {{ include "assay.image" (dict "root" $root "key" ($.isClient | ternary "gateway" "cpu")) }}
    imagePullPolicy: {{ $root.Values.image.pullPolicy }}
    command: {{ toJson .command }}
    args:
      {{- toYaml .args | nindent 6 }}
      {{- if $.isClient }}
      {{- include "assay.hook.endpoint" $root | nindent 6 }}
    env: {{ concat ($.settings.env | default list) (.env | default list) | default list | toJson }}
      {{- end }}
    {{- include "assay.security" dict | nindent 4 }}
    resources: {{ include "assay.hook.resources" $ }}
    volumeMounts:
      - {name: config, mountPath: /etc/assay/config, readOnly: true}
      {{- if $secret }}
      - {name: gateway-tls, mountPath: /etc/assay/gateway-tls, readOnly: true}
      {{- end }}
  {{- end }}
volumes:
  - name: config
    downwardAPI:
      items:
        {{- range $index, $file := keys .files | sortAlpha }}
        - {path: {{ quote $file }}, fieldRef: {fieldPath: "metadata.annotations['assay.dev/file-{{ $index }}']"}}
        {{- else }} []
        {{- end }}
  {{- with $secret }}
  - name: gateway-tls
    secret: {secretName: {{ . | quote }}}
  {{- end }}
{{- end }}

{{/* A quota may require limits, so the default is those of the gateways. `--reuse-values` may lack the requests. */}}
{{- define "assay.hook.resources" -}}
{{- $own := .settings.resources | default (fromYaml "requests: {cpu: 100m, memory: 64Mi}") }}
{{- merge (deepCopy $own) (pick (.root.Values.gateway.resources | default dict) "limits") | toJson }}
{{- end }}

{{/* The flags with which a client reaches the gateways. Takes the root. */}}
{{- define "assay.hook.endpoint" -}}
{{- $secret := include "assay.gateway.tls" . -}}
- --endpoint={{ empty $secret | ternary "http" "https" }}://{{ include "assay.name" . }}-gateway.{{ .Release.Namespace }}.svc:7600
{{- if $secret }}
- --ca=/etc/assay/gateway-tls/ca.crt
{{- if .Values.gateway.tls.clients }}
- --certificate=/etc/assay/gateway-tls/tls.crt
- --key=/etc/assay/gateway-tls/tls.key
{{- end }}
{{- end }}
{{- end }}

{{/* A Job without the limits of its spec. Takes the arguments of the pods, "part" and "hooks". */}}
{{- define "assay.hook.job" -}}
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "assay.metadata" . | nindent 2 }}
  annotations:
    helm.sh/hook: {{ .hooks }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  template:
    metadata:
      labels: {{- include "assay.podLabels" . | nindent 8 }}
      annotations: {{- include "assay.hook.annotations" . | trim | nindent 8 }}
    spec: {{- include "assay.hook.spec" . | nindent 6 }}
{{- end }}
