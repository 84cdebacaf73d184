"""What members and proxies need as daemons: log output, resource limits and sd_notify."""
