{{/* Refuse values that exclude each other. The schema can only check single values. */}}
{{- define "fedtrain.refuse" -}}
{{- with .Values.watch -}}
{{- if and .clusterWide .namespace -}}
{{- fail (printf "watch.namespace: %q, but watch.clusterWide is true; set one of the two" .namespace) -}}
{{- end -}}
{{- end -}}
{{- $reserved := `^((fedtrain\.dev|batch\.kubernetes\.io|kueue\.x-k8s\.io|container\.apparmor\.security\.beta\.kubernetes\.io)/.*|app\.kubernetes\.io/(managed-by|component)|job-name|controller-uid)$` -}}
{{- range $field, $given := pick (default dict .Values.trainingPods) "labels" "annotations" -}}
{{- range $key, $_ := $given -}}
{{- if regexMatch $reserved $key -}}
{{- fail (printf "trainingPods.%s: %s is reserved for fedtrain and Kubernetes; remove it" $field $key) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- range (.Values.trainingPods).copiedLabels -}}
{{- if regexMatch $reserved . -}}
{{- fail (printf "trainingPods.copiedLabels: %s is reserved for fedtrain and Kubernetes; remove it" .) -}}
{{- end -}}
{{- end -}}
{{- with .Values.tracking -}}
{{- if and .enabled (not .mlflow.uri) (not .tensorboard.claimName) -}}
{{- fail "tracking.enabled: true, but no server or claim is given; set tracking.mlflow.uri or tracking.tensorboard.claimName" -}}
{{- end -}}
{{- end -}}
{{- with .Values.metrics -}}
{{- if and .serviceMonitor.enabled .podMonitor.enabled -}}
{{- fail "metrics.podMonitor.enabled: true, as is metrics.serviceMonitor.enabled; Prometheus would store each series twice: enable one of the two" -}}
{{- end -}}
{{- if and .serviceMonitor.enabled (not .service.enabled) -}}
{{- fail "metrics.serviceMonitor.enabled: true, but metrics.service.enabled is false; enable the Service, or use metrics.podMonitor" -}}
{{- end -}}
{{- end -}}
{{- with .Values.gateway.httpRoute -}}
{{- if and $.Values.gateway.host .enabled (not .parentRefs) -}}
{{- fail "gateway.httpRoute.parentRefs is empty; name the Gateway that terminates TLS, like [{name: public, sectionName: https}]" -}}
{{- end -}}
{{- end -}}
{{- /* The schema's message would quote the URL, with its password. */ -}}
{{- if not (regexMatch "^(https?://[^ ]+)?$" (default "" .Values.site.proxy)) -}}
{{- fail "site.proxy is not an http:// or https:// URL without spaces; use one like http://user:password@proxy:3128" -}}
{{- end -}}
{{- if .Values.site.name -}}
{{- if not .Values.site.gateway -}}
{{- fail "site.gateway is empty; set the address of the coordinator's gateway, like https://fed.example.org" -}}
{{- end -}}
{{- if and .Values.site.secretName .Values.site.caFile -}}
{{- fail "site.caFile: the chart makes no Secret, as site.secretName is set; add the certificates to your Secret as ca.crt" -}}
{{- end -}}
{{- if or .Values.gateway.host .Values.tracking.enabled -}}
{{- fail "site.name: a site has no gateway and no tracker of its own; install them with the operator, in another release" -}}
{{- end -}}
{{- end -}}
{{- end -}}
