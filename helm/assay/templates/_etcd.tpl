{{/* The image with the shell for files/start-etcd.sh; empty if nodes start without it. A single node has none to join. */}}
{{- define "assay.etcd.shell" -}}
{{ if gt (int .Values.etcd.replicas) 1 }}{{ dig "shell" "image" "" .Values.etcd }}{{ end }}
{{- end }}

{{- define "assay.etcd.spec" -}}
{{- $shell := include "assay.etcd.shell" . -}}
{{ include "assay.pod" . }}
affinity:
  podAntiAffinity:
    preferredDuringSchedulingIgnoredDuringExecution:
      - weight: 100
        podAffinityTerm:
          topologyKey: kubernetes.io/hostname
          labelSelector:
            matchLabels: {{- include "assay.selector" (dict "root" . "part" "etcd") | nindent 14 }}
{{- if or $shell .Values.etcd.podSpec.initContainers }}
initContainers:
  {{- with .Values.etcd.podSpec.initContainers }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
  {{- if $shell }}
  - name: shell
    image: {{ $shell }}
    imagePullPolicy: {{ .Values.image.pullPolicy }}
    command: [busybox, sh, -c, busybox cp /proc/self/exe /shell/busybox && /shell/busybox --install -s /shell]
    {{- include "assay.security" dict | nindent 4 }}
    resources: {{- toYaml .Values.etcd.resources | nindent 6 }}
    volumeMounts:
      - {name: shell, mountPath: /shell}
  {{- end }}
{{- end }}
containers:
  - name: etcd
    image: {{ .Values.etcd.image }}
    imagePullPolicy: {{ .Values.image.pullPolicy }}
    command: {{ empty $shell | ternary "[etcd]" "[/shell/sh, /etc/assay/config/start-etcd.sh]" }}
    args: {{- include "assay.etcd.args" . | nindent 6 }}
    env:
      - name: POD_NAME
        valueFrom: {fieldRef: {fieldPath: metadata.name}}
    ports:
      - {name: client, containerPort: 2379}
      - {name: peer, containerPort: 2380}
      - {name: admin, containerPort: 2381}
      {{- if $shell }}
      - {name: new, containerPort: 2382}
      {{- end }}
    {{- /* A node without a quorum is still alive. Most versions of 3.4 ignore `serializable`. */}}
    {{- $alive := regexMatch `:v?3\.4\b` .Values.etcd.image | ternary "/metrics" "/health?serializable=true" }}
    startupProbe:
      httpGet: {path: {{ quote $alive }}, port: admin}
      periodSeconds: 2
      failureThreshold: 150
    livenessProbe:
      httpGet: {path: {{ quote $alive }}, port: admin}
      failureThreshold: 6
    readinessProbe:
      httpGet: {path: /health, port: admin}
    {{- include "assay.security" dict | nindent 4 }}
    resources: {{- toYaml .Values.etcd.resources | nindent 6 }}
    volumeMounts:
      - {name: data, mountPath: /data}
      {{- if $shell }}
      - {name: shell, mountPath: /shell, readOnly: true}
      - {name: config, mountPath: /etc/assay/config, readOnly: true}
      {{- end }}
      {{- if include "assay.tls" . }}
      - {name: inner-tls, mountPath: /etc/assay/inner-tls, readOnly: true}
      {{- end }}
{{- if or $shell (include "assay.tls" .) }}
volumes:
  {{- if $shell }}
  - name: shell
    emptyDir: {}
  - name: config
    downwardAPI:
      items:
        - {path: start-etcd.sh, fieldRef: {fieldPath: "metadata.annotations['assay.dev/script']"}}
  {{- end }}
  {{- with include "assay.tls" . }}
  - name: inner-tls
    secret: {secretName: {{ . | quote }}}
  {{- end }}
{{- end }}
{{- end }}

{{- define "assay.etcd.args" -}}
{{- $scheme := include "assay.scheme" . -}}
{{- $host := printf "$(POD_NAME).%s" (include "assay.etcd.domain" .) -}}
- --name=$(POD_NAME)
- --data-dir=/data/etcd
- --initial-cluster={{ include "assay.etcd.members" . }}
- --listen-peer-urls={{ $scheme }}://{{ .Values.listen }}:2380
- --initial-advertise-peer-urls={{ $scheme }}://{{ $host }}:2380
- --listen-client-urls={{ $scheme }}://{{ .Values.listen }}:2379
- --advertise-client-urls={{ $scheme }}://{{ $host }}:2379
- --listen-metrics-urls=http://{{ .Values.listen }}:2381
- --auto-compaction-retention=1h
{{- if include "assay.tls" . }}
{{- range $prefix := list "" "peer-" }}
- --{{ $prefix }}cert-file=/etc/assay/inner-tls/tls.crt
- --{{ $prefix }}key-file=/etc/assay/inner-tls/tls.key
- --{{ $prefix }}trusted-ca-file=/etc/assay/inner-tls/ca.crt
- --{{ $prefix }}client-cert-auth
{{- end }}
{{- end }}
{{- end }}

{{/* The members with their peer URLs, as in --initial-cluster. */}}
{{- define "assay.etcd.members" -}}
{{- $members := list }}
{{- range splitList " " (include "assay.etcd.hosts" .) }}
{{- $members = append $members (printf "%s=%s://%s:2380" (splitList "." . | first) (include "assay.scheme" $) .) }}
{{- end }}
{{- join "," $members }}
{{- end }}

{{/*
Refuses other members than the disks have. etcd reads --initial-cluster only once: new nodes would form a second cluster,
and nodes with TLS would still dial each other without it.
*/}}
{{- define "assay.etcd.check" -}}
{{- $stored := (fromYaml (include "assay.state" .)).members }}
{{- $wanted := include "assay.etcd.members" . }}
{{- $count := len (splitList "," ($stored | default $wanted)) }}
{{- $change := "" }}
{{- if ne $count (int .Values.etcd.replicas) }}
{{- $change = printf "etcd.replicas: etcd cannot change from %d to %v nodes" $count .Values.etcd.replicas }}
{{- else if and $stored (gt $count 1) (ne $stored $wanted) }}
{{- $change = printf "tls: the nodes of etcd cannot turn TLS %s" (include "assay.tls" . | empty | ternary "off" "on") }}
{{- end }}
{{- if $change }}
{{- $selector := printf "app.kubernetes.io/instance=%s,app.kubernetes.io/component=etcd" .Release.Name }}
{{- fail (printf `%s. Keep the value, or start a new etcd:
  1. back up the API keys that are in etcd (docs/runbook.md#back-up-and-restore-etcd)
  2. kubectl --namespace %s delete statefulset,pvc --selector %s
  3. run this command again, and restore the keys` $change .Release.Namespace $selector) }}
{{- end }}
{{- end }}
