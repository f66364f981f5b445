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
      {{- range $modelName, $model := fromYaml (include "assay.entries" .) }}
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
The "volumes" and "mounts" with the tokenizers and configs that gateways read: those of the models, of the policies of
rewards, and of the models that engines compute. Gateways download those of the hub, unless they are offline: then they
read the cache in the volume of the entry that names them.
*/}}
{{- define "assay.gateway.models" -}}
{{- $wanted := list }}
{{- range $name, $model := fromYaml (include "assay.models" .) }}
{{- $folder := printf "models--%s" (trimPrefix "hf://" $model.model | replace "/" "--") }}
{{- if hasPrefix "/" $model.model }}
{{- $wanted = append $wanted (dict "name" $name "volume" $model.volume) }}
{{- else if and $model.volume (include "assay.gateway.isOffline" $) }}
{{- $wanted = append $wanted (dict "name" $name "volume" $model.volume "folder" $folder) }}
{{- end }}
{{- end }}
{{- $wanted = concat $wanted (include "assay.gateway.rewardSources" . | fromJsonArray) }}

{{- $volumes := dict }}
{{- $mounts := dict }}
{{- range $wanted }}
{{- $mount := dict "mountPath" (printf "/models/%s" .name) }}
{{- with .folder }}{{ $mount = dict "mountPath" (printf "/models/.hub/%s" .) "subPath" . }}{{ end }}
{{- if hasKey $mounts $mount.mountPath }}
{{- /* an earlier entry has it */}}
{{- else if not .volume }}
{{- fail (printf "%s: gateways read it from models.%s.volume, which is missing: name a volume that holds %s" .place .name (.folder | default "it")) }}
{{- else }}
{{- /* the kubelet never starts a pod that names one claim in two volumes */}}
{{- $key := dig "persistentVolumeClaim" "claimName" (printf "/%s" .name) .volume }}
{{- if not (hasKey $volumes $key) }}
{{- $_ := set $volumes $key (set (fromYaml (include "assay.readOnly" .volume)) "name" (printf "model-%s" .name)) }}
{{- end }}
{{- $_ := set $mounts $mount.mountPath (merge $mount (dict "name" (get $volumes $key).name "readOnly" true)) }}
{{- end }}
{{- end }}
{{- dict "volumes" $volumes "mounts" $mounts | toYaml }}
{{- end }}

{{/*
The policies and the engines' models that the chart mounts for gateways, as a JSON list. Each has the "name" and the
"volume" of an entry, its "place" in the values, and a "folder" if it is in the hub's cache.
*/}}
{{- define "assay.gateway.rewardSources" -}}
{{- $readsCache := include "assay.gateway.isOffline" . }}
{{- range .Values.gateway.env }}
{{- if and (eq .name "HF_HUB_CACHE") (ne (toString .value | clean) "/models/.hub") }}{{ $readsCache = "" }}{{ end }}
{{- end }}

{{- $sources := list }}
{{- range $name, $entry := fromYaml (include "assay.entries" .) }}
{{- range $section := $entry.sections }}
{{- range $key, $source := pick .keys "policy" (empty .keys.engine | ternary "" "model") }}
{{- $folder := include "assay.hub.folder" $source }}
{{- $path := empty $folder | ternary $source (printf "/models/.hub/%s" $folder) }}
{{- $isWanted := or (and $folder $readsCache) (hasPrefix (printf "/models/%s/" $name) (print $source "/")) }}
{{- /* the user's own mounts come first */}}
{{- range $.Values.gateway.volumeMounts }}
{{- if hasPrefix (print (clean .mountPath) "/") (print $path "/") }}{{ $isWanted = false }}{{ end }}
{{- end }}
{{- if $isWanted }}
{{- $place := printf "%s: %s %s" $section.place $key $source }}
{{- $sources = append $sources (dict "name" $name "volume" $entry.volume "folder" $folder "place" $place) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- toJson $sources }}
{{- end }}

{{/* Refuses more text than Kubernetes allows in the annotations of a pod. Takes the annotations. */}}
{{- define "assay.gateway.checkSize" -}}
{{- $bytes := 0 }}
{{- range $key, $text := . }}{{ $bytes = add $bytes (len $key) (len (toString $text)) }}{{ end }}
{{- if gt $bytes 262144 }}
{{- fail (printf "the settings, judges, rewards and rewardFiles of gateways have %d bytes, and Kubernetes allows 256 KiB in a pod's annotations: mount the large files with gateway.volumes, and name them by absolute paths" $bytes) }}
{{- end }}
{{- end }}

{{/* Not empty if gateways do not use the hub. */}}
{{- define "assay.gateway.isOffline" -}}
{{- if has "--offline" .Values.gateway.args }}true{{ end }}
{{- range .Values.gateway.env }}
{{- if and (eq .name "HF_HUB_OFFLINE") (has (toString .value | lower) (list "1" "on" "yes" "true")) }}true{{ end }}
{{- end }}
{{- end }}

{{/* Refuses to publish gateways at which anybody could score, and read the samples. */}}
{{- define "assay.gateway.checkClosed" -}}
{{- $gateway := .Values.gateway }}
{{- $hasRoute := or $gateway.ingress.host $gateway.httpRoute.parentRefs $gateway.grpcRoute.parentRefs }}
{{- if and (or $hasRoute (ne $gateway.service.type "ClusterIP")) (not $gateway.allowOpen) }}
{{- $config := fromJson (include "assay.fromToml" (dict "root" . "place" "gateway.config" "text" $gateway.config)) }}
{{- /* an older Helm reads no booleans of TOML */}}
{{- $hasRegistry := regexMatch `(?m)^[^#\n]*\bregistry[ \t]*=[ \t]*true` $gateway.config }}
{{- $hasFlag := regexMatch `(^| )--keys[ =]` (join " " $gateway.args) }}
{{- $hasKeys := or (dig "keys" "file" "" $config) $hasRegistry $hasFlag }}
{{- $checksCertificates := or (and $gateway.tls.clients (include "assay.gateway.tls" .)) (dig "tls" "client_ca" "" $config) }}
{{- if and $hasRoute (not $hasKeys) }}
{{- fail "the gateways would be reachable from outside without API keys, and behind an Ingress or a route they see only the proxy's certificate: set [keys] in gateway.config, or gateway.allowOpen if your own proxy checks the clients" }}
{{- else if not (or $hasKeys $checksCertificates) }}
{{- fail "the gateways would be reachable from outside without API keys: set [keys] in gateway.config, or gateway.tls.clients, or gateway.allowOpen if your own proxy checks the clients" }}
{{- end }}
{{- end }}
{{- end }}
