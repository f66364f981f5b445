{{/*
Common parts of the pods that run Assay. Each template takes (dict "root" $ "settings" MAP ...), where MAP is `gateway`
of the values, or a model with its defaults.
*/}}

{{/* A pod's spec, overridden by the values' podSpec: (dict "spec" YAML "pod" MAP). */}}
{{- define "assay.over" -}}
{{ mustMergeOverwrite (fromYaml .spec) (deepCopy (.pod | default dict)) | toYaml }}
{{- end }}

{{/* The security settings of every pod, for the restricted Pod Security Standard. */}}
{{- define "assay.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ . | quote }}
  {{- end }}
{{- end }}
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- end }}

{{/* The security settings of every container; "add" has additional capabilities. */}}
{{- define "assay.security" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
    {{- with .add }}
    add: {{ toJson . }}
    {{- end }}
{{- end }}

{{/*
Annotations with the settings file in "text", which the pod mounts. In a ConfigMap, an upgrade would also change the
settings of the pods that it has not replaced yet.
*/}}
{{- define "assay.annotations" -}}
{{ merge (dict "assay.dev/settings" .text) .settings.podAnnotations | toYaml }}
{{- end }}

{{/* The chart's variables in "own", and those of the values, which replace them. */}}
{{- define "assay.env" -}}
{{- $own := .own }}
{{- with .root.Values.hub }}
{{- if .secret }}
{{- $own = append $own (dict "name" "HF_TOKEN" "valueFrom" (dict "secretKeyRef" (dict "name" .secret "key" .key))) }}
{{- end }}
{{- end }}
{{- $replaced := list }}
{{- range .settings.env }}{{ $replaced = append $replaced .name }}{{ end }}
{{- $env := list }}
{{- range $own }}{{ if not (has .name $replaced) }}{{ $env = append $env . }}{{ end }}{{ end }}
{{- concat $env .settings.env | toYaml }}
{{- end }}

{{/*
A model's volume for reading. A mount that is read-only is not enough: the kubelet would still give all files to fsGroup.
*/}}
{{- define "assay.readOnly" -}}
{{- $volume := deepCopy . }}
{{- range $kind, $source := pick $volume "persistentVolumeClaim" "csi" "nfs" "iscsi" "fc" }}
{{- $_ := set $source "readOnly" true }}
{{- end }}
{{- toYaml $volume }}
{{- end }}

{{- define "assay.mounts" -}}
- {name: config, mountPath: /etc/assay/config, readOnly: true}
- {name: tmp, mountPath: /tmp}
{{- if include "assay.tls" .root }}
- {name: inner-tls, mountPath: /etc/assay/inner-tls, readOnly: true}
{{- end }}
{{- range $name, $secret := .settings.secrets }}
- {name: secret-{{ $name }}, mountPath: /etc/assay/{{ $name }}, readOnly: true}
{{- end }}
{{- with .settings.volumeMounts }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* The volumes of these mounts; "file" is the name of the settings file, and "files" has others, as for hooks. */}}
{{- define "assay.volumes" -}}
- name: config
  downwardAPI:
    items:
      - {path: {{ .file }}, fieldRef: {fieldPath: "metadata.annotations['assay.dev/settings']"}}
      {{- range $index, $file := keys (.files | default dict) | sortAlpha }}
      - {path: {{ quote $file }}, fieldRef: {fieldPath: "metadata.annotations['assay.dev/file-{{ $index }}']"}}
      {{- end }}
- name: tmp
  emptyDir: {}
{{- with include "assay.tls" .root }}
- name: inner-tls
  secret: {secretName: {{ . | quote }}}
{{- end }}
{{- range $name, $secret := .settings.secrets }}
- name: secret-{{ $name }}
  secret: {secretName: {{ $secret | quote }}}
{{- end }}
{{- with .settings.volumes }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* Probes. The admin port opens after the model was downloaded; readiness is decided by the program. */}}
{{- define "assay.probes" -}}
startupProbe:
  httpGet: {path: /livez, port: admin}
  periodSeconds: 5
  failureThreshold: {{ ceil (divf .settings.startupSeconds 5) }}
livenessProbe:
  httpGet: {path: /livez, port: admin}
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
readinessProbe:
  httpGet: {path: /readyz, port: admin}
  periodSeconds: 2
  timeoutSeconds: 2
  failureThreshold: 2
{{- end }}
