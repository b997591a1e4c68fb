apiVersion: v2
name: rowen
description: A GPU scheduler that runs pods, Slurm jobs and inference on the same nodes
type: application
version: 0.7.0
appVersion: 0.7.0
kubeVersion: ">=1.34.0-0"
