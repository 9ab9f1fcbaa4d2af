apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: clusterfederatedtrustdomains.spire.spiffe.io
spec:
  group: spire.spiffe.io
  scope: Cluster
  names: {kind: ClusterFederatedTrustDomain, plural: clusterfederatedtrustdomains}
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources: {status: {}}
      additionalPrinterColumns:
        - {name: Trust Domain, type: string, jsonPath: .spec.trustDomain}
        - {name: Endpoint URL, type: string, jsonPath: .spec.bundleEndpointURL}
        - {name: Error, type: string, jsonPath: .status.error}
      schema:
        openAPIV3Schema:
          type: object
          description: A relationship with another trust domain.
          required: [spec]
          properties:
            spec:
              type: object
              required: [trustDomain, bundleEndpointURL, bundleEndpointProfile]
              properties:
                trustDomain: {type: string, description: "Name of the other trust domain."}
                bundleEndpointURL: {type: string, description: "HTTPS URL of its bundle."}
                bundleEndpointProfile:
                  type: object
                  required: [type]
                  properties:
                    type: {type: string, enum: [https_spiffe, https_web]}
                    endpointSPIFFEID: {type: string, description: "Required for https_spiffe."}
                trustDomainBundle: {type: string, description: "SPIFFE bundle that is stored if the servers have none."}
                className: {type: string, description: "Only a registrar of this class applies the resource."}
            status:
              type: object
              properties:
                error: {type: string, description: "The first problem, if there is one."}
                lastValidSpec: {type: string, description: "The spec that applies while the current one is invalid, as JSON."}
                observedGeneration: {type: integer, format: int64, description: "The generation that this status describes."}
