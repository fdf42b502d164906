{{/* The egress rule for DNS. */}}
{{- define "fedtrain.dnsEgress" -}}
# DNS at any address, because name servers can run in pods or on nodes. OpenShift uses port 5353.
- ports:
  - {protocol: UDP, port: 53}
  - {protocol: TCP, port: 53}
  - {protocol: UDP, port: 5353}
  - {protocol: TCP, port: 5353}
{{- end -}}

{{/* An egress rule for `ports`, at `cidrs` or else at any address. */}}
{{- define "fedtrain.portEgress" -}}
- ports:
  {{- range .ports }}
  - {protocol: TCP, port: {{ . }}}
  {{- end }}
  {{- with .cidrs }}
  to:
  {{- range . }}
  - ipBlock: {cidr: {{ . | quote }}}
  {{- end }}
  {{- end }}
{{- end -}}

{{/* The egress rules for DNS and the API server. */}}
{{- define "fedtrain.egress" -}}
{{ include "fedtrain.dnsEgress" . }}
# The API server. It has no pod that a selector could match.
{{ include "fedtrain.portEgress" .Values.networkPolicy.apiServer }}
{{- end -}}

{{/* An egress rule for the ports of URLs. Pass (list VALUES URL...), where VALUES may have `cidrs` and
further `ports`. It doesn't use urlParse, which fails on some passwords and then prints them. */}}
{{- define "fedtrain.urlEgress" -}}
{{- $given := default dict (first .) -}}
{{- $ports := default list $given.ports -}}
{{- range $url := compact (rest .) -}}
{{- $authority := regexFind "^https?://[^/?#]*" $url -}}
{{- $port := regexFind ":[0-9]+$" $authority | trimPrefix ":" | atoi -}}
{{- $ports = append $ports (default (ternary 443 80 (hasPrefix "https:" $url)) $port) -}}
{{- end -}}
{{- include "fedtrain.portEgress" (dict "ports" (toStrings $ports | uniq) "cidrs" $given.cidrs) -}}
{{- end -}}

{{/* Whether the chart limits the egress of the agent or tracker: "restricted", "unrestricted", or empty
without networkPolicy.enabled. Pass (list . COMPONENT).

Before 0.8.0 that value didn't cover these two, so they may rely on connections that no value names. They
stay unrestricted, which their Deployment's annotation remembers, unless the namespace denies egress by
default. There, a further policy can only allow more. */}}
{{- define "fedtrain.egressMode" -}}
{{- $root := first . -}}
{{- if $root.Values.networkPolicy.enabled -}}
  {{- $mode := "restricted" -}}
  {{- $name := printf "%s-%s" (include "fedtrain.fullname" $root) (last .) -}}
  {{- $installed := lookup "apps/v1" "Deployment" $root.Release.Namespace $name -}}
  {{- $isOlder := dig "metadata" "labels" "app.kubernetes.io/version" "" $installed | regexMatch `^0\.[0-7]\.` -}}
  {{- $wasExempt := dig "metadata" "annotations" "fedtrain.dev/egress" "" $installed | eq "unrestricted" -}}
  {{- if and (or $isOlder $wasExempt) (not $root.Values.networkPolicy.restrictExisting) -}}
    {{- $mode = "unrestricted" -}}
    {{- range (lookup "networking.k8s.io/v1" "NetworkPolicy" $root.Release.Namespace "").items -}}
      {{- if and (empty .spec.podSelector) (has "Egress" .spec.policyTypes) -}}
        {{- $mode = "restricted" -}}
      {{- end -}}
    {{- end -}}
  {{- end -}}
  {{- $mode -}}
{{- end -}}
{{- end -}}
