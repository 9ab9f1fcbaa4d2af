{{- $server := list . "server" }}
{{- $prefix := include "chancery.fullname" . }}
{{- $name := printf "%s.%s-trust-domain" .Release.Namespace $prefix }}
{{- $metadata := include "chancery.metadataWith" (list $server (dict "name" $name "namespace" "")) }}
# Without Helm, nothing else would stop the servers and agents from restarting with another trust domain.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
{{ $metadata }}
spec:
  failurePolicy: Ignore
  matchConstraints:
    resourceRules:
      - {apiGroups: [apps], apiVersions: [v1], operations: [UPDATE], resources: [statefulsets], resourceNames: [{{ $prefix }}-server]}
      - {apiGroups: [apps], apiVersions: [v1], operations: [UPDATE], resources: [daemonsets], resourceNames: [{{ $prefix }}-agent]}
  matchConditions:
    - name: namespace
      expression: >-
        request.namespace == (request.kind.kind == 'StatefulSet' ? {{ squote .Release.Namespace }} : {{ include "chancery.agentNamespace" . | squote }})
  variables:
    - name: domains
      expression: >-
        [oldObject, object].map(one, one.spec.template.metadata.annotations[request.kind.kind == 'StatefulSet' ? 'chancery.toml' : 'agent.toml']
        .find('(?m)^trust_domain = .[a-z0-9._-]+').substring(16))
  validations:
    - expression: variables.domains[0] == variables.domains[1]
      messageExpression: >-
        'trustDomain cannot be changed: this release has ' + variables.domains[0] + '. For another trust domain, install another release'
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
{{ $metadata }}
spec:
  policyName: {{ $name }}
  validationActions: [Deny]
