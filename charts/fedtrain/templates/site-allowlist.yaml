{{- include "fedtrain.carryOverConsents" . }}
