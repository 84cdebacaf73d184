"""`troupectl scenario`: runs a load and timed faults against a cluster, and checks the history."""
