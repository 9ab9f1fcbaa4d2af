apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: clusterspiffeids.spire.spiffe.io
spec:
  group: spire.spiffe.io
  scope: Cluster
  names: {kind: ClusterSPIFFEID, plural: clusterspiffeids}
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources: {status: {}}
      additionalPrinterColumns:
        - {name: Pods, type: integer, jsonPath: .status.stats.podsSelected}
        - {name: Entries, type: integer, jsonPath: .status.stats.entriesToSet}
        - {name: Error, type: string, jsonPath: .status.error}
      schema:
        openAPIV3Schema:
          type: object
          description: Gives each selected pod a registration entry.
          required: [spec]
          properties:
            spec:
              type: object
              required: [spiffeIDTemplate]
              properties:
                spiffeIDTemplate: {type: string, description: "Template of the SPIFFE ID."}
                namespaceSelector:
                  type: object
                  description: Selects namespaces; all by default.
                  properties:
                    matchLabels: {type: object, additionalProperties: {type: string}}
                    matchExpressions:
                      type: array
                      items:
                        type: object
                        required: [key, operator]
                        properties:
                          key: {type: string}
                          operator: {type: string, enum: [In, NotIn, Exists, DoesNotExist]}
                          values: {type: array, items: {type: string}}
                podSelector:
                  type: object
                  description: Selects pods in these namespaces; all by default.
                  properties:
                    matchLabels: {type: object, additionalProperties: {type: string}}
                    matchExpressions:
                      type: array
                      items:
                        type: object
                        required: [key, operator]
                        properties:
                          key: {type: string}
                          operator: {type: string, enum: [In, NotIn, Exists, DoesNotExist]}
                          values: {type: array, items: {type: string}}
                dnsNameTemplates: {type: array, items: {type: string}, description: "Templates of DNS names."}
                autoPopulateDNSNames: {type: boolean, description: "Adds the DNS names of the pod's services."}
                workloadSelectorTemplates: {type: array, items: {type: string}, description: "Templates of more selectors."}
                fallback: {type: boolean, description: "Applies only to pods that get no other entry."}
                ttl: {type: string, pattern: '^(0|([0-9.]+(ns|us|µs|ms|s|m|h))+)$', description: "Lifetime of X.509-SVIDs."}
                jwtTtl: {type: string, pattern: '^(0|([0-9.]+(ns|us|µs|ms|s|m|h))+)$', description: "Lifetime of JWT-SVIDs."}
                federatesWith: {type: array, items: {type: string}, description: "Trust domains whose bundles the workload receives."}
                admin: {type: boolean, description: "The workload may administer the servers."}
                downstream: {type: boolean, description: "The workload may request CA certificates."}
                claims: {type: object, x-kubernetes-preserve-unknown-fields: true, description: "Claims of the JWT-SVIDs, by name. The registrar must allow them."}
                subject: {type: array, items: {type: string}, description: "Subject fields of the X.509-SVIDs, such as OU=payments. The registrar must allow them."}
                ipAddresses: {type: array, items: {type: string}, description: "IP addresses of the X.509-SVIDs. The registrar must allow them."}
                hint: {type: string, description: "Helps a workload to choose among its SVIDs."}
                className: {type: string, description: "Only a registrar of this class applies the resource."}
            status:
              type: object
              properties:
                stats:
                  type: object
                  properties:
                    namespacesSelected: {type: integer}
                    namespacesIgnored: {type: integer}
                    podsSelected: {type: integer}
                    podEntryRenderFailures: {type: integer}
                    entriesMasked: {type: integer}
                    entriesToSet: {type: integer}
                    entryFailures: {type: integer}
                error: {type: string, description: "The first problem, if there is one."}
                lastValidSpec: {type: string, description: "The spec that applies while the current one is invalid, as JSON."}
                earlierSpec: {type: string, description: "The spec that applies to the pods for which the last valid one fails, as JSON."}
                observedGeneration: {type: integer, format: int64, description: "The generation that this status describes."}
