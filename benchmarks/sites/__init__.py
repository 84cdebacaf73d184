"""Clusters whose members are in different sites, on links that are long, thin or lossy."""
