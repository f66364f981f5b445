{{/* A TOML text as JSON: (dict "root" $ "place" PLACE "text" TEXT). */}}
{{- define "assay.fromToml" -}}
{{- if semverCompare "<3.17.0-0" .root.Capabilities.HelmVersion.Version }}
{{- include "assay.toml.scan" .text }}
{{- else }}
{{- /* a direct call would keep an older Helm from loading the chart at all */}}
{{- $json := tpl "{{ fromToml .text | toJson }}" . }}
{{- if not $json }}{{ fail (printf "%s: it has inf or nan: write a finite number" .place) }}{{ end }}
{{- with (fromJson $json).Error }}{{ fail (printf "%s: %s" $.place .) }}{{ end }}
{{- $json }}
{{- end }}
{{- end }}

{{/*
The tables, strings and lists of strings in a TOML text as JSON, for a Helm without `fromToml`. The chart reads no other
values, so they are left out. Syntax errors are left to the gateway.
*/}}
{{- define "assay.toml.scan" -}}
{{- $string := `(?s:"""(?:\\.|[^\\])*?"{3,5}|'{3}.*?'{3,5})|"(?:\\.|[^"\\\n])*"|'[^'\n]*'` }}
{{- $name := `[\w-]+|"[^"\n]*"|'[^'\n]*'` }}
{{- $key := printf `(?:%s)(?:[ \t]*\.[ \t]*(?:%s))*` $name $name }}
{{- $header := printf `(?m:^)[ \t]*(?:\[[ \t]*%s[ \t]*\]|\[\[[ \t]*%s[ \t]*\]\])` $key $key }}
{{- $assignment := printf `%s[ \t]*=[ \t]*` $key }}
{{- $value := printf `%s|\[(?:[\s,]|#.*\n|%s)*\]|\{` $string $string }}
{{- $tokens := printf `#.*|%s|%s(?:%s)|%s|[][{}]` $header $assignment $value $string }}

{{- $top := dict }}
{{- /* the table of the last header, and then one table for each open bracket */}}
{{- $open := list $top }}
{{- range $token := regexFindAll $tokens (trimPrefix "\ufeff" .) -1 }}
{{- $isHeader := and (eq (len $open) 1) (hasPrefix "[" (trim $token)) (hasSuffix "]" $token) }}
{{- $assigned := regexFind (print "^" $assignment) $token }}
{{- if has $token (list "[" "{") }}
{{- $open = append $open dict }}
{{- else if has $token (list "]" "}") }}
{{- $open = initial $open | default $open }}
{{- else if or $isHeader $assigned }}

{{- /* find the table that holds the last name of a dotted key */}}
{{- $path := list }}
{{- range regexFindAll $name (regexFind $key $token) -1 }}{{ $path = append $path (trimAll `"'` .) }}{{ end }}
{{- $parent := $isHeader | ternary $top (last $open) }}
{{- range initial $path }}
{{- if not (hasKey $parent .) }}{{ $_ := set $parent . dict }}{{ end }}
{{- $parent = get $parent . }}
{{- if kindIs "slice" $parent }}{{ $parent = last $parent }}{{ end }}
{{- end }}

{{- $entry := get $parent (last $path) }}
{{- if hasPrefix "[[" (trim $token) }}
{{- $entry = append ($entry | default list) dict }}
{{- $open = list (last $entry) }}
{{- else if $isHeader }}
{{- $entry = $entry | default dict }}
{{- $open = list $entry }}
{{- else if hasSuffix "{" $token }}
{{- $entry = dict }}
{{- $open = append $open $entry }}
{{- else }}
{{- $entry = include "assay.toml.strings" (trimPrefix $assigned $token) | fromYamlArray | first }}
{{- end }}
{{- $_ := set $parent (last $path) $entry }}
{{- end }}
{{- end }}
{{- toJson $top }}
{{- end }}

{{/* A TOML string, or a list of strings, as the only item of a YAML list. YAML lacks only the triple quotes. */}}
{{- define "assay.toml.strings" -}}
{{- if regexMatch `^("{3}|'{3})` . }}
{{- regexReplaceAll `(?s)^...\r?\n?(.*)...$` . "${1}" | list | toJson }}
{{- else }}
{{- printf "[%s]" . }}
{{- end }}
{{- end }}
