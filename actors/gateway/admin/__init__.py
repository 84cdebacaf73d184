"""The gateway's side of the Auth, Cluster and Maintenance services."""
