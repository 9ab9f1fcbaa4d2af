apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: clusterstaticentries.spire.spiffe.io
spec:
  group: spire.spiffe.io
  scope: Cluster
  names: {kind: ClusterStaticEntry, plural: clusterstaticentries}
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources: {status: {}}
      additionalPrinterColumns:
        - {name: SPIFFE ID, type: string, jsonPath: .spec.spiffeID}
        - {name: Set, type: boolean, jsonPath: .status.set}
        - {name: Error, type: string, jsonPath: .status.error}
      schema:
        openAPIV3Schema:
          type: object
          description: One registration entry.
          required: [spec]
          properties:
            spec:
              type: object
              required: [spiffeID, parentID, selectors]
              properties:
                spiffeID: {type: string, description: "SPIFFE ID of the workload."}
                parentID: {type: string, description: "SPIFFE ID of its agent or of a node alias."}
                selectors: {type: array, items: {type: string}, description: "Each as TYPE:VALUE."}
                dnsNames: {type: array, items: {type: string}, description: "DNS names in X.509-SVIDs."}
                storeSVID: {type: boolean, description: "The agent writes the SVID to a store."}
                x509SVIDTTL: {type: string, pattern: '^(0|([0-9.]+(ns|us|µs|ms|s|m|h))+)$', description: "Lifetime of X.509-SVIDs."}
                jwtSVIDTTL: {type: string, pattern: '^(0|([0-9.]+(ns|us|µs|ms|s|m|h))+)$', description: "Lifetime of JWT-SVIDs."}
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
                rendered: {type: boolean, description: "The resource is valid."}
                masked: {type: boolean, description: "An older resource declares a similar entry."}
                set: {type: boolean, description: "The entry exists as declared."}
                error: {type: string, description: "The first problem, if there is one."}
                lastValidSpec: {type: string, description: "The spec that applies while the current one is invalid, as JSON."}
                observedGeneration: {type: integer, format: int64, description: "The generation that this status describes."}
