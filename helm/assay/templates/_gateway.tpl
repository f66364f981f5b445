{{- define "assay.gateway.spec" -}}
{{- $common := dict "root" . "settings" .Values.gateway "file" "gateway.toml" "files" (fromJson (include "assay.gateway.files" .)) -}}
{{- $models := fromYaml (include "assay.gateway.models" .) -}}
{{ include "assay.pod" . }}
terminationGracePeriodSeconds: {{ .Values.gateway.terminationGracePeriodSeconds }}
topologySpreadConstraints:
  - maxSkew: 1
    topologyKey: kubernetes.io/hostname
    whenUnsatisfiable: ScheduleAnyway
    labelSelector:
      matchLabels: {{- include "assay.selector" (dict "root" . "part" "gateway") | nindent 8 }}
containers:
  - name: gateway
    image: {{ include "assay.image" (dict "root" . "key" "gateway") }}
    imagePullPolicy: {{ .Values.image.pullPolicy }}
    command: [assay, gateway]
    args:
      - --config=/etc/assay/config/gateway.toml
      - --listen={{ .Values.listen }}:7600
      - --http={{ .Values.listen }}:7601
      - --etcd={{ include "assay.etcd" . }}
      {{- range $modelName, $model := fromYaml (include "assay.models" .) }}
      {{- range $name, $_ := $model.rewards }}
      - --reward=/etc/assay/config/rewards/{{ $modelName }}/{{ $name }}.toml
      {{- end }}
      {{- end }}
      {{- range .Values.gateway.args }}
      - {{ . | quote }}
      {{- end }}
    {{- $cache := dict "name" "HF_HUB_CACHE" "value" "/models/.hub" }}
    env: {{- include "assay.env" (merge (dict "own" (list $cache)) $common) | nindent 6 }}
    ports:
      - {name: clients, containerPort: 7600}
      - {name: admin, containerPort: 7601}
    {{- include "assay.probes" $common | nindent 4 }}
    lifecycle:
      preStop:
        sleep: {seconds: {{ .Values.gateway.preStopSeconds }}}
    {{- include "assay.security" dict | nindent 4 }}
    resources: {{- toYaml .Values.gateway.resources | nindent 6 }}
    volumeMounts:
      - {name: hub, mountPath: /models/.hub}
      {{- range $models.mounts }}
      - {{ toJson . }}
      {{- end }}
      {{- if include "assay.gateway.tls" . }}
      - {name: gateway-tls, mountPath: /etc/assay/gateway-tls, readOnly: true}
      {{- end }}
      {{- include "assay.mounts" $common | nindent 6 }}
volumes:
  # the download cache: gateways need only tokenizers and configs
  - name: hub
    emptyDir: {}
  {{- range $models.volumes }}
  - {{ toJson . }}
  {{- end }}
  {{- with include "assay.gateway.tls" . }}
  - name: gateway-tls
    secret: {secretName: {{ . | quote }}}
  {{- end }}
  {{- include "assay.volumes" $common | nindent 2 }}
{{- end }}

{{/*
The "volumes" and "mounts" with the models' tokenizers and configs. Gateways download those of the hub, unless they are
offline: then they read the shards' cache.
*/}}
{{- define "assay.gateway.models" -}}
{{- $volumes := dict }}
{{- $mounts := dict }}
{{- range $name, $model := fromYaml (include "assay.models" .) }}
{{- $mount := dict }}
{{- if hasPrefix "/" $model.model }}
{{- $mount = dict "mountPath" (printf "/models/%s" $name) }}
{{- else if and $model.volume (include "assay.gateway.isOffline" $) }}
{{- $folder := printf "models--%s" (trimPrefix "hf://" $model.model | replace "/" "--") }}
{{- $mount = dict "mountPath" (printf "/models/.hub/%s" $folder) "subPath" $folder }}
{{- end }}
{{- if and $mount (not (hasKey $mounts $mount.mountPath)) }}
{{- /* the kubelet never starts a pod that names one claim in two volumes */}}
{{- $key := dig "persistentVolumeClaim" "claimName" (printf "/%s" $name) $model.volume }}
{{- if not (hasKey $volumes $key) }}
{{- $_ := set $volumes $key (set (fromYaml (include "assay.readOnly" $model.volume)) "name" (printf "model-%s" $name)) }}
{{- end }}
{{- $_ := set $mounts $mount.mountPath (merge $mount (dict "name" (get $volumes $key).name "readOnly" true)) }}
{{- end }}
{{- end }}
{{- dict "volumes" $volumes "mounts" $mounts | toYaml }}
{{- end }}

{{/* Not empty if gateways do not use the hub. */}}
{{- define "assay.gateway.isOffline" -}}
{{- if has "--offline" .Values.gateway.args }}true{{ end }}
{{- range .Values.gateway.env }}
{{- if and (eq .name "HF_HUB_OFFLINE") (has (toString .value | lower) (list "1" "on" "yes" "true")) }}true{{ end }}
{{- end }}
{{- end }}
