apiVersion: v2
name: spire
description: Stands in for SPIRE's chart in from_spire.py. It has the names, socket folder and values that a migration meets.
version: 1.0.0
