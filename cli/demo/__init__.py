"""`trouped demo`: a temporary cluster with a light load, for trying out trouped."""
