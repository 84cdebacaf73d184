"""The health, metrics and debug endpoints, and the web page in `web/`."""
