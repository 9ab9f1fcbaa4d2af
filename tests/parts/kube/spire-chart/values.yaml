# Folder on the node with spire-server and spire-agent, and the images that provide their libraries.
programs: ""
images: {server: "", agent: ""}
# The DaemonSet of the SPIFFE CSI driver.
csiDaemonSet: ""

# These have the same names in SPIRE's chart.
spire-server:
  controllerManager: {identities: {clusterSPIFFEIDs: {default: {annotations: {}}}}}
spiffe-csi-driver:
  csiDriverAnnotations: {}
