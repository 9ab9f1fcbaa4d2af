name: Install micromamba
description: Installs micromamba in /usr/local/bin.
runs:
  using: composite
  steps:
    - shell: bash
      working-directory: /tmp
      run: |
        curl -fsSL -o micromamba.tar.bz2 https://conda.anaconda.org/conda-forge/linux-64/micromamba-2.9.0-0.tar.bz2
        echo '8761c382127e6363bd9e0a2451aa3ef90d071a79133f736e2f759a3bf13040dd  micromamba.tar.bz2' | sha256sum --check
        tar -C /usr/local -xf micromamba.tar.bz2 bin/micromamba
