"""The gateway's side of the v2 API."""
