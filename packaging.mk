# Packages, images and releases. The Makefile includes this file; `make -f packaging.mk TARGET` works with existing programs in
# CHANCERY_BIN_DIR.

.PHONY: deb image portable release test-parts

# With CHANCERY_BIN_DIR nothing is built.
programs := $(if $(CHANCERY_BIN_DIR),,dist)

deb: $(programs) ## Debian packages into dist/ (OUT=FOLDER, VERSION=V)
	@scripts/deb

image: $(programs) ## container images into dist/, without an engine (OUT=FOLDER, VERSION=V)
	@scripts/image

portable: ## the programs of a release, for glibc 2.28 or later; needs micromamba
	@$(if $(CHANCERY_BIN_DIR),:,scripts/portable amd64)
	@$(if $(CHANCERY_ARM64_BIN_DIR),:,scripts/portable arm64)

release: portable ## Debian packages, RPMs, tar files, images, changes and checksums into dist/VERSION (VERSION=V, OUT=FOLDER)
	@scripts/release

test-parts: $(if $(CHANCERY_BIN_DIR),,build) ## an upgrade from the last release, clusters on each PKCS#11 token, packages on hosts with systemd, labels for SELinux, runbooks in sequence, images in podman, containers of Docker, Keycloak, Vault, Kafka, the chart in Kubernetes, Istio; needs root (PARTS=packages)
	@export CHANCERY_BIN_DIR="$${CHANCERY_BIN_DIR:-$$(scripts/bin-dir)}"; \
		for part in $(or $(PARTS),upgrade tokens packages rpm-and-tar selinux services restarts fleets chart runbooks images docker keycloak platforms vault kafka kubernetes istio); do echo "== $$part"; tests/parts/$$part || exit 1; done
