{{/* The ports of name servers. */}}
{{- define "fedtrain.dnsPorts" -}}
- {protocol: UDP, port: 53}
- {protocol: TCP, port: 53}
- {protocol: UDP, port: 5353}
- {protocol: TCP, port: 5353}
{{- end -}}

{{/* The egress rule for DNS. */}}
{{- define "fedtrain.dnsEgress" -}}
# DNS at any address, because name servers can run in pods or on nodes. OpenShift uses port 5353.
- ports:
  {{- include "fedtrain.dnsPorts" . | nindent 2 }}
{{- end -}}

{{/* An egress rule for `ports`, at `cidrs` or else at any address. It has only the IPv6 ranges if `ipv6`
is set, and otherwise only the others. Without any of them it would allow all, so it is left out. */}}
{{- define "fedtrain.portEgress" -}}
{{- $cidrs := list -}}
{{- range .cidrs -}}
{{- if eq (contains ":" .) (default false $.ipv6) }}{{ $cidrs = append $cidrs . }}{{ end -}}
{{- end -}}
{{- if or $cidrs (not (or .cidrs .ipv6)) -}}
- ports:
  {{- range .ports }}
  - {protocol: TCP, port: {{ . }}}
  {{- end }}
  {{- with $cidrs }}
  to:
  {{- range . }}
  - ipBlock: {cidr: {{ . | quote }}}
  {{- end }}
  {{- end }}
{{- end -}}
{{- end -}}

{{/* The twin of a NetworkPolicy, with its egress to IPv6 ranges, if there is any. Azure's policy manager
ignores a whole policy that has one. Pass (list NAME NAMESPACE LABELS SELECTOR RULE...), all as text. */}}
{{- define "fedtrain.ipv6Policy" -}}
{{- with compact (slice . 4) }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ index $ 0 }}-ipv6
  namespace: {{ index $ 1 | quote }}
  labels:
    {{- index $ 2 | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- index $ 3 | nindent 6 }}
  policyTypes: [Egress]
  egress:
  {{- join "\n" . | nindent 2 }}
{{- end }}
{{- end -}}

{{/* The egress rule for the API server's IPv6 ranges. */}}
{{- define "fedtrain.ipv6Egress" -}}
{{- include "fedtrain.portEgress" (merge (dict "ipv6" true) .Values.networkPolicy.apiServer) -}}
{{- end -}}

{{/* The egress rule for a site's name servers with IPv6 addresses. */}}
{{- define "fedtrain.ipv6NameServers" -}}
{{- $peers := list -}}
{{- range .Values.site.nameServers -}}
{{- if contains ":" . }}{{ $peers = append $peers (dict "ipBlock" (dict "cidr" (print . "/128"))) }}{{ end -}}
{{- end -}}
{{- with $peers -}}
- to: {{ toJson . }}
  ports:
  {{- include "fedtrain.dnsPorts" . | nindent 2 }}
{{- end -}}
{{- end -}}

{{/* Lets the pods of trainings reach a name server on their own node, such as LocalDNS of AKS, which under
Cilium no NetworkPolicy can name. It tests for the kind, because GKE serves only Cilium's group. */}}
{{- define "fedtrain.nodeDnsPolicy" -}}
{{- $site := .Values.site.name -}}
{{- $namespace := ternary .Release.Namespace (include "fedtrain.watched" .) (not (empty $site)) -}}
{{- $kind := ternary "CiliumClusterwideNetworkPolicy" "CiliumNetworkPolicy" (empty $namespace) -}}
{{- $isOff := and $site (eq (toString .Values.site.dns) "false") -}}
{{- if and (.Capabilities.APIVersions.Has (print "cilium.io/v2/" $kind)) (not $isOff) }}
---
apiVersion: cilium.io/v2
kind: {{ $kind }}
metadata:
  name: {{ .Release.Namespace }}-{{ include "fedtrain.fullname" . }}-node-dns
  {{- with $namespace }}
  namespace: {{ . | quote }}
  {{- end }}
  labels:
    {{- include (ternary "fedtrain.labels" "fedtrain.siteLabels" (empty $site)) . | nindent 4 }}
spec:
  endpointSelector:
    {{- if $site }}
    matchLabels: {fedtrain.dev/site: {{ $site | quote }}}
    {{- else }}
    matchExpressions:
    - {key: fedtrain.dev/training, operator: Exists}
    - {key: fedtrain.dev/site, operator: DoesNotExist}  # A site decides for its own pods.
    - {key: fedtrain.dev/no-network-policy, operator: DoesNotExist}
    {{- end }}
  # Otherwise this policy would confine pods that no other policy selects.
  enableDefaultDeny: {egress: false, ingress: false}
  egress:
  - toEntities: [host]
    toPorts:
    - ports: [{port: "53", protocol: UDP}, {port: "53", protocol: TCP}]
{{- end }}
{{- end -}}

{{/* The egress rules for DNS and the API server. */}}
{{- define "fedtrain.egress" -}}
{{ include "fedtrain.dnsEgress" . }}
# The API server. It has no pod that a selector could match.
{{ include "fedtrain.portEgress" .Values.networkPolicy.apiServer }}
{{- end -}}

{{/* An egress rule for the ports of URLs. Pass (list VALUES URL...), where VALUES may have `cidrs`, `ipv6` and
further `ports`. It doesn't use urlParse, which fails on some passwords and then prints them. */}}
{{- define "fedtrain.urlEgress" -}}
{{- $given := default dict (first .) -}}
{{- $ports := default list $given.ports -}}
{{- range $url := compact (rest .) -}}
{{- $authority := regexFind "^https?://[^/?#]*" $url -}}
{{- $port := regexFind ":[0-9]+$" $authority | trimPrefix ":" | atoi -}}
{{- $ports = append $ports (default (ternary 443 80 (hasPrefix "https:" $url)) $port) -}}
{{- end -}}
{{- include "fedtrain.portEgress" (dict "ports" (toStrings $ports | uniq) "cidrs" $given.cidrs "ipv6" $given.ipv6) -}}
{{- end -}}
